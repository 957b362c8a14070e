//! Connections between two machines, with faults.

use std::net::SocketAddrV4;

use super::*;
use crate::disk::Crash;
use crate::ids::{CallResult, Errno};
use crate::kernel::Kernel;

const CLIENT: MachineId = 0;
const SERVER: MachineId = 1;
const SECOND: Duration = Duration::from_secs(1);

/// Lets time pass: handles events until the turn of a thread that sleeps for that long.
fn pass(kernel: &mut Kernel, time: Duration) {
    kernel.wait_until(Some(kernel.now + time));
    assert_eq!(kernel.next_thread(), Some(0));
}

fn connect(kernel: &mut Kernel, port: u16) -> SocketId {
    let socket = kernel.network.add_socket(CLIENT);
    let to = SocketAddrV4::new(kernel.machines[SERVER].address, port);
    assert_eq!(kernel.connect(socket, to), Err(Errno(libc::EINPROGRESS)));
    pass(kernel, SECOND);
    socket
}

/// Returns a kernel with the two ends of a connection.
fn connected() -> (Kernel, SocketId, SocketId) {
    let mut kernel = Kernel::new(1, false);
    assert_eq!(["client", "server"].map(|name| kernel.add_machine(name)), [CLIENT, SERVER]);
    kernel.spawn_process(CLIENT, Box::new(|| {}));
    let listener = kernel.network.add_socket(SERVER);
    kernel.network.bind(listener, 80).unwrap();
    kernel.network.listen(listener);
    let client = connect(&mut kernel, 80);
    let server = kernel.network.accept(listener).unwrap();
    (kernel, client, server)
}

fn receive(kernel: &mut Kernel, socket: SocketId) -> CallResult<Vec<u8>> {
    let mut buffer = vec![0; 1000];
    kernel.receive(socket, &mut buffer).map(|count| buffer[..count].to_vec())
}

#[test]
fn a_closed_port_refuses_connections() {
    let (mut kernel, ..) = connected();
    let refused = connect(&mut kernel, 81);
    assert_eq!(kernel.network.error(refused), libc::ECONNREFUSED);
}

#[test]
fn bytes_arrive_once_and_in_order_with_loss_and_delay() {
    let (mut kernel, client, server) = connected();
    kernel.network.add_fault(CLIENT, SERVER, LinkFault::Loss(20));
    kernel.network.add_fault(CLIENT, SERVER, LinkFault::Delay(SECOND));
    let bytes: Vec<u8> = (0..100).collect();
    bytes.iter().for_each(|byte| assert_eq!(kernel.send(client, &[*byte]), Ok(1)));
    kernel.close_socket(client);
    pass(&mut kernel, 100 * SECOND);
    assert_eq!(receive(&mut kernel, server), Ok(bytes));
    assert_eq!(receive(&mut kernel, server), Ok(Vec::new()));
}

#[test]
fn a_cut_holds_one_direction_until_it_ends() {
    let (mut kernel, client, server) = connected();
    let cut = kernel.network.add_fault(CLIENT, SERVER, LinkFault::Cut);
    kernel.send(client, b"held").unwrap();
    kernel.send(server, b"passes").unwrap();
    pass(&mut kernel, SECOND);
    assert_eq!(receive(&mut kernel, server), Err(Errno(libc::EAGAIN)));
    assert_eq!(receive(&mut kernel, client).unwrap(), b"passes");
    kernel.network.remove_fault(cut);
    pass(&mut kernel, SECOND);
    assert_eq!(receive(&mut kernel, server).unwrap(), b"held");
}

#[test]
fn a_firewall_blocks_only_new_connections_in_one_direction() {
    let (mut kernel, client, server) = connected();
    let is_connected = |kernel: &Kernel, id| kernel.network.readiness(id) == libc::EPOLLOUT;
    kernel.network.add_fault(SERVER, CLIENT, LinkFault::BlockConnections);
    let other_direction = connect(&mut kernel, 80);
    assert!(is_connected(&kernel, other_direction));

    let firewall = kernel.network.add_fault(CLIENT, SERVER, LinkFault::BlockConnections);
    kernel.send(client, b"established").unwrap();
    let blocked = connect(&mut kernel, 80);
    assert!(!is_connected(&kernel, blocked));
    assert_eq!(receive(&mut kernel, server).unwrap(), b"established");

    kernel.network.remove_fault(firewall);
    pass(&mut kernel, 2 * SECOND);
    assert!(is_connected(&kernel, blocked));
}

#[test]
fn bytes_may_arrive_after_their_sender_has_seen_a_reset() {
    let (mut kernel, client, server) = connected();
    kernel.send(client, b"late").unwrap();
    kernel.reset_connections(CLIENT, SERVER);
    assert_eq!(kernel.send(client, b"more"), Err(Errno(libc::ECONNRESET)));
    pass(&mut kernel, SECOND);
    assert_eq!(receive(&mut kernel, server).unwrap(), b"late");
    assert_eq!(receive(&mut kernel, server), Err(Errno(libc::ECONNRESET)));
}

#[test]
fn a_peer_notices_a_power_cut_only_after_the_next_boot() {
    let (mut kernel, client, _) = connected();
    kernel.crash(SERVER, Crash::PowerCut);
    kernel.send(client, b"request").unwrap();
    pass(&mut kernel, SECOND);
    assert_eq!(kernel.network.error(client), 0);
    kernel.machines[SERVER].is_on = true;
    pass(&mut kernel, SECOND);
    assert_eq!(kernel.network.error(client), libc::ECONNRESET);
}

#[test]
fn a_sender_waits_for_the_reader_when_the_window_is_full() {
    let (mut kernel, client, server) = connected();
    let window = kernel.network.window;
    assert_eq!(kernel.send(client, &vec![0; window + 1]), Ok(window));
    pass(&mut kernel, SECOND);
    assert_eq!(kernel.send(client, &[0]), Err(Errno(libc::EAGAIN)));
    receive(&mut kernel, server).unwrap();
    assert_eq!(kernel.send(client, &[0; 2000]), Ok(1000));
}
