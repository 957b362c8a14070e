//! Calls that create and connect sockets: TCP over IPv4, and pairs within a machine.

use std::net::SocketAddrV4;

use libc::c_long;

use super::Arguments;
use crate::host::{Argument, with_kernel};
use crate::ids::{CallResult, Errno};
use crate::kernel::{Descriptor, Kernel};
use crate::network::SocketId;

pub fn call(number: c_long, [a, b, c, d, e, _]: Arguments) -> Option<CallResult> {
    let on_socket = |call: &dyn Fn(&mut Kernel, SocketId) -> CallResult| {
        with_kernel(|kernel| kernel.socket(a.unsigned()).and_then(|id| call(kernel, id)))
    };
    Some(match number {
        libc::SYS_socket if a.int() != libc::AF_INET => Err(Errno(libc::EAFNOSUPPORT)),
        libc::SYS_socket => with_kernel(|kernel| {
            let id = kernel.network.add_socket(kernel.machine_id());
            Ok(kernel.add_descriptor(Descriptor::Socket(id)))
        }),
        libc::SYS_socketpair => with_kernel(|kernel| {
            let pair = kernel.network.add_socket_pair(kernel.machine_id());
            d.write(pair.map(|id| kernel.add_descriptor(Descriptor::Socket(id)) as i32));
            Ok(0)
        }),
        libc::SYS_bind => on_socket(&|kernel, id| kernel.network.bind(id, read_address(b)?.port())),
        libc::SYS_listen => on_socket(&|kernel, id| {
            kernel.network.listen(id);
            Ok(0)
        }),
        libc::SYS_accept4 => on_socket(&|kernel, id| {
            let accepted = kernel.network.accept(id)?;
            write_address(kernel.remote_address(accepted), b, c)?;
            Ok(kernel.add_descriptor(Descriptor::Socket(accepted)))
        }),
        libc::SYS_connect => on_socket(&|kernel, id| kernel.connect(id, read_address(b)?)),
        libc::SYS_shutdown => on_socket(&|kernel, id| {
            kernel.shut_down(id);
            Ok(0)
        }),
        libc::SYS_getsockname => {
            on_socket(&|kernel, id| write_address(kernel.local_address(id), b, c))
        }
        libc::SYS_getpeername => {
            on_socket(&|kernel, id| write_address(kernel.remote_address(id), b, c))
        }
        libc::SYS_getsockopt if (b.int(), c.int()) == (libc::SOL_SOCKET, libc::SO_ERROR) => {
            on_socket(&|kernel, id| {
                d.write(kernel.network.error(id));
                e.write(size_of::<i32>() as u32);
                Ok(0)
            })
        }
        _ => return None,
    })
}

fn read_address(address: Argument) -> CallResult<SocketAddrV4> {
    let address = address.read::<libc::sockaddr_in>().ok_or(Errno(libc::EFAULT))?;
    let ip = u32::from_be(address.sin_addr.s_addr).into();
    Ok(SocketAddrV4::new(ip, u16::from_be(address.sin_port)))
}

fn write_address(address: SocketAddrV4, to: Argument, length: Argument) -> CallResult {
    let bytes = size_of::<libc::sockaddr_in>() as u32;
    if length.read::<u32>().is_some_and(|room| room < bytes) {
        return Err(Errno(libc::EINVAL));
    }
    to.write(libc::sockaddr_in {
        sin_family: libc::AF_INET as u16,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr: address.ip().to_bits().to_be() },
        sin_zero: [0; 8],
    });
    length.write(bytes);
    Ok(0)
}
