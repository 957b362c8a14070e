//! The names for which an authority may issue certificates (RFC 5280, 4.2.1.10).
//!
//! Each kind of name is limited on its own: an authority that permits only the host `lan` may issue any
//! e-mail address. Only alternative names are limited, and the common name is not.

use std::net::IpAddr;

use x509_parser::asn1_rs::Tag;

use crate::der::{self, GeneralName};
use crate::names::{CertificateNames, address, is_domain};

#[derive(Default)]
pub(crate) struct NameConstraints<'a> {
    permitted: Subtrees<'a>,
    excluded: Subtrees<'a>,
}

#[derive(Default)]
struct Subtrees<'a> {
    hosts: Vec<&'a str>,
    /// Mailboxes and domains.
    emails: Vec<&'a str>,
    uri_hosts: Vec<&'a str>,
    networks: Vec<Network>,
    has_other_kinds: bool,
}

struct Network {
    address: IpAddr,
    mask: u128,
}

impl<'a> NameConstraints<'a> {
    /// Reads the value of the extension. None if it is malformed or empty.
    pub(crate) fn read(value: &'a [u8]) -> Option<Self> {
        let mut constraints = Self::default();
        let lists = der::sequence(value)?;
        for list in &lists {
            let subtrees = match list.tag() {
                Tag(0) => &mut constraints.permitted,
                Tag(1) => &mut constraints.excluded,
                _ => return None,
            };
            for subtree in der::elements(list.data)? {
                subtrees.add(GeneralName::read(der::elements(subtree.data)?.first()?)?)?;
            }
        }
        lists.iter().any(|list| !list.data.is_empty()).then_some(constraints)
    }

    /// True if there are constraints that are not checked here, such as those on the subject.
    pub(crate) fn has_other_kinds(&self) -> bool {
        self.permitted.has_other_kinds || self.excluded.has_other_kinds
    }

    /// Returns a name that the authority may not issue. A name that cannot be compared is one.
    pub(crate) fn forbidden(&self, names: &CertificateNames) -> Option<String> {
        let Self { permitted, excluded } = self;
        let address = names.addresses.iter().find(|address| {
            !allows(&permitted.networks, &excluded.networks, |network| network.contains(**address))
        });
        let host = names.hosts.iter().find(|host| {
            !is_domain(host)
                || !allows(&permitted.hosts, &excluded.hosts, |domain| is_within(host, domain))
                || excluded.hosts.iter().any(|excluded| is_wildcard_for(host, excluded))
        });
        let uri = names.uri_hosts.iter().find(|host| {
            let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
            (host.is_empty() || is_address || !is_domain(host))
                || !allows(&permitted.uri_hosts, &excluded.uri_hosts, |it| is_within(host, it))
        });
        let email = names.emails.iter().find(|email| {
            let Some((user, domain)) = mailbox(email) else { return true };
            !allows(&permitted.emails, &excluded.emails, |constraint| match mailbox(constraint) {
                Some((only, at)) => only == user && at.eq_ignore_ascii_case(domain),
                None => is_within(domain, constraint),
            })
        });
        let uri = uri.map(|host| format!("a URI with the host \"{host}\""));
        address.map(ToString::to_string).or(host.or(email).cloned()).or(uri)
    }
}

impl<'a> Subtrees<'a> {
    /// None if the constraint is malformed.
    fn add(&mut self, base: GeneralName<'a>) -> Option<()> {
        let domain = |name: &'a str| {
            (name != "." && is_domain(name.strip_prefix('.').unwrap_or(name))).then_some(name)
        };
        match base {
            GeneralName::Host(host) => self.hosts.push(domain(host)?),
            GeneralName::Email(email) if email.contains('@') => {
                self.emails.push(mailbox(email).and(Some(email))?);
            }
            GeneralName::Email(email) => self.emails.push(domain(email)?),
            GeneralName::Uri(host) if host.parse::<IpAddr>().is_ok() => return None,
            GeneralName::Uri(host) => self.uri_hosts.push(domain(host)?),
            GeneralName::Address(bytes) => self.networks.push(Network::read(bytes)?),
            GeneralName::Other => self.has_other_kinds = true,
        }
        Some(())
    }
}

impl Network {
    /// Reads an address and its mask. None unless the mask is ones, and then zeros.
    fn read(bytes: &[u8]) -> Option<Self> {
        let (first, mask) = bytes.split_at(bytes.len() / 2);
        let (address, mask) = (address(first)?, bits(address(mask)?));
        let is_prefix = mask.leading_ones() + mask.trailing_zeros() == u128::BITS;
        is_prefix.then_some(Self { address, mask })
    }

    fn contains(&self, address: IpAddr) -> bool {
        address.is_ipv4() == self.address.is_ipv4()
            && (bits(address) ^ bits(self.address)) & self.mask == 0
    }
}

/// Returns the bits of an address, with its first bit as the highest.
fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn allows<T>(permitted: &[T], excluded: &[T], covers: impl Fn(&T) -> bool) -> bool {
    (permitted.is_empty() || permitted.iter().any(&covers)) && !excluded.iter().any(&covers)
}

/// The constraint `lan` covers `lan` and `a.lan`, `.lan` covers only the latter, and an empty one covers
/// all names.
fn is_within(name: &str, constraint: &str) -> bool {
    let Some(start) = name.len().checked_sub(constraint.len()) else { return false };
    let (before, end) = name.split_at(start);
    let is_at_label = before.is_empty() || before.ends_with('.') || end.starts_with('.');
    constraint.is_empty() || is_at_label && end.eq_ignore_ascii_case(constraint)
}

/// True for `*.lan` and `a.lan`: the wildcard would be valid for that host.
fn is_wildcard_for(name: &str, host: &str) -> bool {
    let domains = name.split_once('.').zip(host.split_once('.'));
    name.starts_with('*') && domains.is_some_and(|((_, a), (_, b))| a.eq_ignore_ascii_case(b))
}

/// Returns the user and the domain of an e-mail address. None if it is malformed.
fn mailbox(email: &str) -> Option<(&str, &str)> {
    let (user, domain) = email.split_once('@')?;
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"\"(),:;<>[\\]".contains(&byte);
    let is_plain = user.split('.').all(|word| !word.is_empty() && word.bytes().all(is_allowed));
    let user = if is_plain { user } else { user.strip_prefix('"')?.strip_suffix('"')? };
    (is_domain(domain) && !user.contains(['"', '\\'])).then_some((user, domain))
}
