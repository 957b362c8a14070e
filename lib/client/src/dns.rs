//! Looks up SRV records, which list the members of a cluster or their clients' endpoints, and the names
//! of an address.

use std::fmt;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use base::text;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

const NO_SUCH_HOST: &str = "no such host";
/// File that lists the DNS servers.
const RESOLVER_FILE: &str = "/etc/resolv.conf";
const HOSTS_FILE: &str = "/etc/hosts";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 2;
/// Maximum size of a response over UDP. Longer ones are requested over TCP.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// Target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Host name without a dot at the end.
    pub host: String,
    pub port: u16,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Returns the name of the SRV records of a service at a domain. A suffix distinguishes the clusters
/// of one domain; it may be empty.
#[must_use]
pub fn record_name(service: &str, suffix: &str, domain: &str) -> String {
    let dash = if suffix.is_empty() { "" } else { "-" };
    format!("_{service}{dash}{suffix}._tcp.{}", domain.trim_end_matches('.'))
}

/// Returns the targets of the SRV records with this name, sorted by priority and weight. Uses the DNS
/// servers of this machine.
///
/// # Errors
/// The lookup and the reason why it failed, in the form of Go's errors.
pub fn lookup(name: &str) -> Result<Vec<Target>, String> {
    let file = std::fs::read_to_string(RESOLVER_FILE).unwrap_or_default();
    search(&servers(&file), &search_domains(&file), name)
}

/// Returns the names of an address, without a dot at the end: all in the hosts file, or else those of
/// its PTR records. The resolver of the system would return one name only.
#[must_use]
pub fn names_of(address: IpAddr) -> Vec<String> {
    let read =
        |path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
    let listed = names_in_hosts_file(&read(HOSTS_FILE), address);
    if listed.is_empty() { pointers(&servers(&read(RESOLVER_FILE)), address) } else { listed }
}

fn names_in_hosts_file(file: &str, address: IpAddr) -> Vec<String> {
    let lines = file.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        (words.next()?.parse() == Ok(address)).then_some(words)
    });
    lines.flatten().map(|name| name.trim_end_matches('.').to_owned()).collect()
}

/// A lookup that fails finds no name.
fn pointers(servers: &[SocketAddr], address: IpAddr) -> Vec<String> {
    let name = match address {
        IpAddr::V4(v4) => format!("{}.in-addr.arpa", Ipv4Addr::from(v4.to_bits().swap_bytes())),
        IpAddr::V6(v6) => {
            let digits = format!("{:032x}", v6.to_bits());
            digits.chars().rev().flat_map(|digit| [digit, '.']).collect::<String>() + "ip6.arpa"
        }
    };
    let records = records(servers, &name, TYPE::PTR).unwrap_or_default();
    let host = |record: &RData<'_>| match record {
        RData::PTR(pointer) => Some(host_of(&pointer.0)),
        _ => None,
    };
    records.iter().filter_map(host).collect()
}

/// Tries the name itself, and then the name below each search domain. The error is that of the name itself.
fn search(servers: &[SocketAddr], domains: &[&str], name: &str) -> Result<Vec<Target>, String> {
    lookup_on(servers, name).or_else(|error| {
        // A server that does not answer would delay each further name.
        let domains = domains.iter().filter(|_| error.ends_with(NO_SUCH_HOST));
        let mut found = domains.map(|domain| lookup_on(servers, &format!("{name}.{domain}")));
        found.find_map(Result::ok).ok_or(error.clone())
    })
}

/// Returns the domains of the last line `search` or `domain`.
fn search_domains(file: &str) -> Vec<&str> {
    let mut lines = file.lines().rev().map(str::split_whitespace);
    let domains = lines
        .find_map(|mut words| matches!(words.next(), Some("search" | "domain")).then_some(words));
    domains
        .into_iter()
        .flatten()
        .map(|it| it.trim_end_matches('.'))
        .filter(|it| !it.is_empty())
        .collect()
}

fn servers(file: &str) -> Vec<SocketAddr> {
    let address = |line: &str| -> Option<SocketAddr> {
        let mut words = line.split_whitespace();
        let address = words.next().filter(|word| *word == "nameserver").and(words.next())?;
        Some((address.parse::<IpAddr>().ok()?, 53).into())
    };
    let found: Vec<SocketAddr> = file.lines().filter_map(address).collect();
    // The default of resolvers if the file names no server.
    if found.is_empty() { vec![([127, 0, 0, 1], 53).into()] } else { found }
}

fn lookup_on(servers: &[SocketAddr], name: &str) -> Result<Vec<Target>, String> {
    let ranked = |record: &RData<'_>| match record {
        RData::SRV(srv) => {
            Some((srv.priority, u16::MAX - srv.weight, host_of(&srv.target), srv.port))
        }
        _ => None,
    };
    let mut targets: Vec<_> =
        records(servers, name, TYPE::SRV)?.iter().filter_map(ranked).collect();
    targets.sort();
    Ok(targets.into_iter().map(|(.., host, port)| Target { host, port }).collect())
}

fn host_of(name: &Name<'_>) -> String {
    name.to_string().trim_end_matches('.').to_owned()
}

/// Returns at least one record of this type, from the first server that answers.
fn records(servers: &[SocketAddr], name: &str, kind: TYPE) -> Result<Vec<RData<'static>>, String> {
    let mut last_error = "no name server configured".to_owned();
    for server in servers.iter().cycle().take(servers.len() * ATTEMPTS) {
        last_error = match query_server(*server, name, kind) {
            Ok(records) if !records.is_empty() => return Ok(records),
            Ok(_) => return Err(format!("lookup {name} on {server}: {NO_SUCH_HOST}")),
            Err(reason) => format!("lookup {name} on {server}: {reason}"),
        };
    }
    Err(last_error)
}

/// Returns no records if the name does not exist, or has none of this type.
fn query_server(server: SocketAddr, name: &str, kind: TYPE) -> Result<Vec<RData<'static>>, String> {
    let id = rand::random();
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let invalid_name = |_| "invalid domain name".to_owned();
    let question =
        Question::new(Name::new(name).map_err(invalid_name)?, kind.into(), CLASS::IN.into(), false);
    query.questions.push(question);
    let query = query.build_bytes_vec().map_err(invalid_name)?;
    let io_error = |error: io::Error| match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        _ => text::without_errno(&error),
    };
    let mut bytes = exchange_udp(server, &query).map_err(io_error)?;
    let parse_error = |_| "its response cannot be parsed".to_owned();
    if Packet::parse(&bytes).map_err(parse_error)?.has_flags(PacketFlag::TRUNCATION) {
        bytes = exchange_tcp(server, &query).map_err(io_error)?;
    }
    let answer = Packet::parse(&bytes).map_err(parse_error)?;
    if answer.id() != id {
        return Err("its response does not match the query".to_owned());
    }
    match answer.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Vec::new()),
        _ => return Err("server misbehaving".to_owned()),
    }
    let records = answer.answers.into_iter().map(|record| record.rdata.into_owned());
    Ok(records.filter(|record| record.type_code() == kind).collect())
}

fn exchange_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let local: IpAddr = if server.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    let socket = UdpSocket::bind((local, 0))?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    // From here on, only datagrams from this server are received.
    socket.connect(server)?;
    socket.send(query)?;
    let mut answer = vec![0; DATAGRAM_BYTES_MAX];
    let length = socket.recv(&mut answer)?;
    answer.truncate(length);
    Ok(answer)
}

/// Over TCP, each message follows its length.
fn exchange_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut answer = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{PTR, SRV};

    use super::*;

    /// Response of a DNS server for a domain with two members.
    fn answer(query: &[u8], is_truncated: bool) -> Vec<u8> {
        let query = Packet::parse(query).unwrap();
        let mut reply = Packet::new_reply(query.id());
        let name = query.questions[0].qname.clone();
        let targets: &[(u16, &str)] = match name.to_string().as_str() {
            "_etcd-server-blue._tcp.example.com" => &[(20, "b.example.com"), (10, "a.example.com")],
            _ => &[],
        };
        if ["2.1.0.10.in-addr.arpa", &format!("b.a.{}d.f.ip6.arpa", "0.".repeat(28))]
            .contains(&name.to_string().as_str())
        {
            let pointer = RData::PTR(PTR(Name::new_unchecked("north.lan")));
            reply.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, 60, pointer));
        } else if targets.is_empty() {
            *reply.rcode_mut() = RCODE::NameError;
        }
        if is_truncated {
            reply.set_flags(PacketFlag::TRUNCATION);
            return reply.build_bytes_vec().unwrap();
        }
        for (priority, target) in targets {
            let target = Name::new_unchecked(target);
            let srv = SRV { priority: *priority, weight: 0, port: 2380, target };
            let record = ResourceRecord::new(name.clone(), CLASS::IN, 60, RData::SRV(srv));
            reply.answers.push(record);
        }
        reply.build_bytes_vec().unwrap()
    }

    /// Starts a DNS server on UDP. If its responses are truncated, it sends them whole over TCP at
    /// the same port.
    fn server(is_truncated: bool) -> SocketAddr {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = tcp.local_addr().unwrap();
        let udp = UdpSocket::bind(address).unwrap();
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((length, client)) = udp.recv_from(&mut query) {
                udp.send_to(&answer(&query[..length], is_truncated), client).unwrap();
                if is_truncated {
                    let (mut stream, _) = tcp.accept().unwrap();
                    let mut head = [0; 2];
                    stream.read_exact(&mut head).unwrap();
                    let mut query = vec![0; u16::from_be_bytes(head).into()];
                    stream.read_exact(&mut query).unwrap();
                    let answer = answer(&query, false);
                    let length = u16::try_from(answer.len()).unwrap().to_be_bytes();
                    stream.write_all(&[&length, answer.as_slice()].concat()).unwrap();
                }
            }
        });
        address
    }

    #[test]
    fn srv_records_are_found_by_name() {
        for is_truncated in [false, true] {
            let servers = [server(is_truncated)];
            let name = record_name("etcd-server", "blue", "example.com.");
            let found = lookup_on(&servers, &name).unwrap();
            let found: Vec<String> = found.iter().map(ToString::to_string).collect();
            assert_eq!(found, ["a.example.com:2380", "b.example.com:2380"]);
            let none = lookup_on(&servers, &record_name("etcd-server", "", "example.com"));
            let server = servers[0];
            let message = format!("lookup _etcd-server._tcp.example.com on {server}: no such host");
            assert_eq!(none, Err(message));
        }
    }

    #[test]
    fn an_address_has_the_names_of_the_hosts_file_or_of_its_pointers() {
        let (servers, address) = ([server(false)], |text: &str| text.parse().unwrap());
        assert_eq!(pointers(&servers, address("10.0.1.2")), ["north.lan"]);
        assert_eq!(pointers(&servers, address("fd00::ab")), ["north.lan"]);
        assert!(pointers(&servers, address("10.0.2.1")).is_empty());
        let file = "10.0.1.2 a a.lan. # b\n# 10.0.1.2 c\n10.0.1.20 d\n10.0.1.2\te\r\n";
        assert_eq!(names_in_hosts_file(file, address("10.0.1.2")), ["a", "a.lan", "e"]);
    }

    #[test]
    fn a_short_name_is_found_below_a_search_domain() {
        let domains = search_domains("search old\nnameserver ::1\nsearch lan com.\n");
        assert_eq!(domains, ["lan", "com"]);
        let found =
            search(&[server(false)], &domains, &record_name("etcd-server", "blue", "example"));
        assert_eq!(found.map(|targets| targets.len()), Ok(2));
    }

    #[test]
    fn name_servers_are_read_from_resolv_conf() {
        let file = "# nameserver 9.9.9.9\nsearch lan\nnameserver 10.0.0.1\nnameserver  fd00::1\n";
        let found: Vec<String> = servers(file).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["10.0.0.1:53", "[fd00::1]:53"]);
        assert_eq!(servers("").len(), 1);
    }
}
