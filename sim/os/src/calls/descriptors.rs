//! Calls on any kind of descriptor, and epoll.

use std::time::Duration;

use libc::c_long;

use super::{Arguments, files, unsupported, wait};
use crate::host::{Argument, with_kernel};
use crate::ids::{CallResult, Errno};
use crate::kernel::{Descriptor, Kernel, Source};

pub fn call(number: c_long, [a, mut b, c, d, ..]: Arguments) -> Option<CallResult> {
    let descriptor = a.unsigned();
    Some(match number {
        libc::SYS_read | libc::SYS_recvfrom => read(descriptor, b.slice_mut(c.size())),
        libc::SYS_write | libc::SYS_sendto => write(descriptor, b.slice(c.size())),
        libc::SYS_writev => {
            let mut bytes = Vec::new();
            for (buffer, length) in b.buffers(c.unsigned()) {
                bytes.extend_from_slice(buffer.slice(length));
            }
            write(descriptor, &bytes)
        }
        libc::SYS_close => {
            with_kernel(|kernel| kernel.close(kernel.scheduler.running_process(), descriptor))
        }
        libc::SYS_eventfd2 => with_kernel(|kernel| {
            kernel.polls.event_counters.push(0);
            let id = kernel.polls.event_counters.len() - 1;
            Ok(kernel.add_descriptor(Descriptor::EventCounter(id)))
        }),
        libc::SYS_epoll_create1 => with_kernel(|kernel| {
            kernel.polls.epolls.push(Default::default());
            Ok(kernel.add_descriptor(Descriptor::Epoll(kernel.polls.epolls.len() - 1)))
        }),
        libc::SYS_epoll_ctl => change_epoll(descriptor, b.int(), c.unsigned(), d),
        libc::SYS_epoll_wait => wait_for_events(descriptor, b.slice_mut(c.unsigned()), d.int()),
        _ => return None,
    })
}

fn read(number: usize, buffer: &mut [u8]) -> CallResult {
    match with_kernel(|kernel| kernel.descriptor(number))? {
        Descriptor::Socket(id) => with_kernel(|kernel| kernel.receive(id, buffer)),
        Descriptor::File(file) => files::read(&file, None, buffer),
        Descriptor::Output => Ok(0),
        Descriptor::EventCounter(_) | Descriptor::Epoll(_) => unsupported("a read of an eventfd"),
    }
}

fn write(number: usize, bytes: &[u8]) -> CallResult {
    match with_kernel(|kernel| kernel.descriptor(number))? {
        Descriptor::Socket(id) => with_kernel(|kernel| kernel.send(id, bytes)),
        Descriptor::File(file) => files::write(&file, None, bytes),
        Descriptor::EventCounter(id) => with_kernel(|kernel| {
            kernel.polls.event_counters[id] += 1;
            kernel.notify(Source::EventCounter(id));
            Ok(bytes.len())
        }),
        Descriptor::Output | Descriptor::Epoll(_) => unsupported("this kind of write"),
    }
}

fn epoll(kernel: &mut Kernel, number: usize) -> CallResult {
    match kernel.descriptor(number)? {
        Descriptor::Epoll(id) => Ok(id),
        _ => Err(Errno(libc::EINVAL)),
    }
}

fn change_epoll(number: usize, operation: i32, descriptor: usize, event: Argument) -> CallResult {
    with_kernel(|kernel| {
        let epoll = epoll(kernel, number)?;
        let source = kernel.descriptor(descriptor)?.source().ok_or(Errno(libc::EPERM))?;
        kernel.polls.unregister(source, |it| (it.epoll, it.descriptor) == (epoll, descriptor));
        if operation != libc::EPOLL_CTL_DEL {
            let event = event.read::<libc::epoll_event>().ok_or(Errno(libc::EFAULT))?;
            kernel.register(source, epoll, descriptor, event.u64);
        }
        Ok(0)
    })
}

/// May return no event before the timeout, which tokio takes for a spurious wake-up.
fn wait_for_events(number: usize, events: &mut [libc::epoll_event], millis: i32) -> CallResult {
    let epoll = with_kernel(|kernel| epoll(kernel, number))?;
    let count = with_kernel(|kernel| kernel.take_events(epoll, events));
    if count > 0 || millis == 0 {
        return Ok(count);
    }
    wait(|kernel| {
        kernel.polls.epolls[epoll].waiting = Some(kernel.scheduler.running);
        let (now, timeout) = (kernel.now, Duration::from_millis(millis.try_into().ok()?));
        Some(kernel.machine().clock.after(now, timeout))
    });
    with_kernel(|kernel| {
        kernel.polls.epolls[epoll].waiting = None;
        Ok(kernel.take_events(epoll, events))
    })
}
