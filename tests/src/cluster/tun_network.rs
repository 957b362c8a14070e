//! The network between members at the level of packets.
//!
//! Each member runs in its own network namespace. Its only link is a TUN device, whose other end is
//! open in this process, which forwards, drops, duplicates, delays or changes the packets. TCP
//! reacts as in a real network: with retransmissions, unanswered connection attempts and lost
//! acknowledgements. A cut of one direction therefore soon stops the other one too.
//!
//! All this happens in namespaces of this process ([`enter_namespace`]). The host's network stays
//! unchanged.

use std::collections::HashMap;
use std::env;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etherparse::{Ipv4HeaderSlice, PacketBuilder, SlicedPacket, TransportSlice};
use tun_rs::{AsyncDevice, DeviceBuilder, Layer};

use super::links::{NetworkFault, NetworkPaths};

/// Environment variable that is set in a process that runs in its own namespaces.
const NAMESPACE_VARIABLE: &str = "KVJEPSEN_MOVED_OUT";
/// Flags of `unshare`. When the process in these namespaces ends, its children and mounts are
/// removed.
const NAMESPACES: [&str; 6] =
    ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
/// Shell commands that run first. They hide the names of the new network namespaces from the host,
/// and make unmounts in this process visible to the members.
const NAMESPACE_SETUP: &str = "mount --make-rshared / && mkdir -p /run/netns && \
    mount -t tmpfs netns /run/netns && ip link set lo up && exec \"$@\"";
const MTU: u16 = 1500;
/// Address of the clients in this process.
const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// Last byte of the first member's address.
const FIRST_MEMBER: u8 = 2;

/// Restarts this program with the same arguments in its own network namespace. Returns if the
/// program already runs in one, or if that is impossible: without root, `unshare`, `ip` or
/// `/dev/net/tun`.
///
/// # Errors
/// If the program cannot be restarted.
pub fn enter_namespace() -> Result<()> {
    if is_in_namespace() || !can_enter_namespace() {
        return Ok(());
    }
    let error = Command::new("unshare")
        .args(NAMESPACES)
        .args(["sh", "-c", NAMESPACE_SETUP, "sh"])
        .arg(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env(NAMESPACE_VARIABLE, "1")
        .exec();
    Err(error).context("start this program in a network of its own")
}

pub(super) fn is_in_namespace() -> bool {
    env::var_os(NAMESPACE_VARIABLE).is_some()
}

fn can_enter_namespace() -> bool {
    let succeeds = |program: &str, arguments: &[&str]| {
        Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
    };
    Path::new("/dev/net/tun").exists()
        && succeeds("ip", &["-Version"])
        && succeeds("unshare", &[&NAMESPACES[..], &["true"]].concat())
}

pub(super) struct TunNetwork {
    paths: Arc<NetworkPaths>,
    /// This process's ends of the TUN devices, by the address at the other end.
    devices: Mutex<HashMap<Ipv4Addr, Arc<AsyncDevice>>>,
}

/// Network namespace of a member.
pub(super) struct MemberNamespace {
    pub(super) address: Ipv4Addr,
    /// Command in front of a program that runs the program in the namespace.
    pub(super) command_prefix: Vec<String>,
}

impl TunNetwork {
    /// Creates the network with a device for this process's clients. Like all functions here, call
    /// it inside of a runtime.
    pub(super) fn new(paths: Arc<NetworkPaths>) -> Result<Arc<Self>> {
        let network = Arc::new(Self { paths, devices: Mutex::default() });
        network.create_device("clients", CLIENTS)?;
        ip("", &format!("addr add {CLIENTS}/24 dev clients"))?;
        ip("", "link set clients up")?;
        Ok(network)
    }

    /// Creates a namespace with a device for a member.
    pub(super) fn add_member(self: &Arc<Self>, member: usize) -> Result<MemberNamespace> {
        let number = u8::try_from(member).ok().and_then(|member| member.checked_add(FIRST_MEMBER));
        let [a, b, c, _] = CLIENTS.octets();
        let address = Ipv4Addr::new(a, b, c, number.context("there are 250 addresses")?);
        let name = format!("n{}", member + 1);
        ip("", &format!("netns add {name}"))?;
        self.create_device(&name, address)?;
        ip("", &format!("link set {name} netns {name}"))?;
        ip(&name, &format!("addr add {address}/24 dev {name}"))?;
        ip(&name, &format!("link set {name} up"))?;
        ip(&name, "link set lo up")?;
        let command_prefix = ["ip", "netns", "exec", &name].map(str::to_owned).to_vec();
        Ok(MemberNamespace { address, command_prefix })
    }

    fn create_device(self: &Arc<Self>, name: &str, address: Ipv4Addr) -> Result<()> {
        let device = DeviceBuilder::new().name(name).layer(Layer::L3).mtu(MTU).enable(false);
        let device = Arc::new(device.build_async().with_context(|| format!("the device {name}"))?);
        self.lock_devices().insert(address, device.clone());
        tokio::spawn(self.clone().forward_packets(device));
        Ok(())
    }

    async fn forward_packets(self: Arc<Self>, device: Arc<AsyncDevice>) {
        let mut packet = vec![0; MTU.into()];
        while let Ok(bytes) = device.recv(&mut packet).await {
            // Packets to unknown addresses and packets that cannot be sent are lost.
            let _ = self.forward(&mut packet[..bytes]).await;
        }
    }

    /// Forwards a packet to its destination, with the faults of that direction.
    async fn forward(&self, packet: &mut [u8]) -> Option<()> {
        let header = Ipv4HeaderSlice::from_slice(packet).ok()?;
        let (from, to) = (header.source_addr(), header.destination_addr());
        let device = self.lock_devices().get(&to)?.clone();
        let Some(direction) = member_at(from).zip(member_at(to)) else {
            return device.send(packet).await.ok().map(|_| ());
        };
        self.paths.count_bytes(direction, packet.len());
        if self.paths.is_link_cut(direction) {
            return None;
        }
        if self.paths.was_reset(direction) {
            return device.send(&reset(packet)?).await.ok().map(|_| ());
        }
        let happens = |per_mille| rand::random_ratio(per_mille, 1000);
        let (mut total_delay, mut copies) = (Duration::ZERO, 1);
        for fault in self.paths.faults_of(direction) {
            match fault {
                NetworkFault::Delay(delay) => total_delay += delay,
                NetworkFault::Reordering(most) => total_delay += most.mul_f64(rand::random()),
                NetworkFault::Loss(per_mille) if happens(per_mille) => return None,
                NetworkFault::Corruption(per_mille) if happens(per_mille) => swap_words(packet),
                NetworkFault::Duplication(per_mille) if happens(per_mille) => copies += 1,
                _ => {}
            }
        }
        for _ in 0..copies {
            match total_delay.is_zero() {
                true => drop(device.send(packet).await.ok()?),
                false => send_delayed(device.clone(), packet, total_delay),
            }
        }
        Some(())
    }

    fn lock_devices(&self) -> MutexGuard<'_, HashMap<Ipv4Addr, Arc<AsyncDevice>>> {
        self.devices.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Index of the member with an address.
fn member_at(address: Ipv4Addr) -> Option<usize> {
    address.octets()[3].checked_sub(FIRST_MEMBER).map(usize::from)
}

fn send_delayed(device: Arc<AsyncDevice>, packet: &[u8], delay: Duration) {
    let packet = packet.to_vec();
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        // The packet is lost if it cannot be sent.
        let _ = device.send(&packet).await;
    });
}

/// Makes a TCP reset for the connection of a packet.
fn reset(packet: &[u8]) -> Option<Vec<u8>> {
    let header = Ipv4HeaderSlice::from_slice(packet).ok()?;
    let Some(TransportSlice::Tcp(tcp)) = SlicedPacket::from_ip(packet).ok()?.transport else {
        return None;
    };
    let reset = PacketBuilder::ipv4(header.source(), header.destination(), header.ttl())
        .tcp(tcp.source_port(), tcp.destination_port(), tcp.sequence_number(), 0)
        .rst();
    let mut packet = Vec::with_capacity(reset.size(0));
    reset.write(&mut packet, &[]).ok()?;
    Some(packet)
}

/// Swaps two 16-bit words of a packet's payload, which leaves the TCP checksum valid.
fn swap_words(packet: &mut [u8]) {
    let carried = payload_bytes(packet).unwrap_or(0);
    let (begin, words) = (packet.len() - carried, carried / 2);
    if words > 0 {
        let [one, other] = [(); 2].map(|()| begin + 2 * rand::random_range(0..words));
        packet.swap(one, other);
        packet.swap(one + 1, other + 1);
    }
}

fn payload_bytes(packet: &[u8]) -> Option<usize> {
    match SlicedPacket::from_ip(packet).ok()?.transport? {
        TransportSlice::Tcp(tcp) => Some(tcp.payload().len()),
        _ => None,
    }
}

/// Runs `ip` with these arguments, in the given namespace or, if the name is empty, in this
/// process's.
fn ip(namespace: &str, words: &str) -> Result<()> {
    let mut command = Command::new("ip");
    if !namespace.is_empty() {
        command.args(["-n", namespace]);
    }
    let Output { status, stderr, .. } = command.args(words.split(' ')).output().context("ip")?;
    ensure!(status.success(), "ip {words}: {}", String::from_utf8_lossy(&stderr).trim());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(payload: &[u8]) -> Vec<u8> {
        let builder = PacketBuilder::ipv4([10, 77, 0, 2], [10, 77, 0, 3], 64).tcp(5, 6, 7, 8);
        let mut packet = Vec::new();
        builder.write(&mut packet, payload).unwrap();
        packet
    }

    fn checksum(packet: &[u8]) -> u16 {
        let header = Ipv4HeaderSlice::from_slice(packet).unwrap();
        let sliced = SlicedPacket::from_ip(packet).unwrap();
        let Some(TransportSlice::Tcp(tcp)) = sliced.transport else { panic!("it is TCP") };
        let computed = tcp.to_header().calc_checksum_ipv4_raw(
            header.source(),
            header.destination(),
            tcp.payload(),
        );
        assert_eq!(tcp.checksum(), computed.unwrap());
        tcp.checksum()
    }

    #[test]
    fn corrupted_packets_keep_their_checksum() {
        let payload: Vec<u8> = (0..101).collect();
        let whole = packet(&payload);
        let changed = (0..20).filter(|_| {
            let mut corrupted = whole.clone();
            swap_words(&mut corrupted);
            assert_eq!(checksum(&corrupted), checksum(&whole));
            corrupted != whole
        });
        assert!(changed.count() > 10);
    }

    #[test]
    fn reset_packets_match_their_connection() {
        let reset = reset(&packet(b"hello")).unwrap();
        checksum(&reset);
        let sliced = SlicedPacket::from_ip(&reset).unwrap();
        let Some(TransportSlice::Tcp(tcp)) = sliced.transport else { panic!("it is TCP") };
        assert!(tcp.rst() && tcp.payload().is_empty());
        assert_eq!((tcp.source_port(), tcp.destination_port(), tcp.sequence_number()), (5, 6, 7));
    }
}
