//! The initial members of a cluster, as in `--initial-cluster`, and the ids computed from them.
//!
//! As in etcd, a member's id is a hash over its peer URLs and the cluster token, and the cluster's
//! id is a hash over the ids of its members. So all members, and `kvutl` when it creates a data
//! directory, compute the same ids without communication.

pub mod ids;
mod url;

use std::collections::{BTreeMap, BTreeSet};

use proto::internal;

pub use url::Url;

/// A member in `--initial-cluster`: all its `name=url` pairs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    pub name: String,
    /// Sorted as text, as etcd does before it hashes them.
    pub peer_urls: Vec<Url>,
}

impl InitialMember {
    /// Parses `name=url,name=url`. The members are sorted by name, and the URLs of each name are
    /// collected and sorted.
    ///
    /// # Errors
    /// A part of a sentence that says what would be right.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let mut members: Vec<Self> = Vec::new();
        for word in text.split(',').map(str::trim).filter(|word| !word.is_empty()) {
            if word.contains('@')
                && word.contains("http")
                && Url::parse(word.split_once('=').map_or(word, |it| it.1)).is_err()
            {
                return Err("has a user or a password in a URL; leave them out".to_owned());
            }
            let (name, url) = word
                .split_once('=')
                .filter(|(name, _)| !name.is_empty())
                .ok_or_else(|| format!("\"{word}\" must have the form name=http://host:port"))?;
            let url = Url::parse(url).map_err(|why| format!("\"{url}\" cannot be used: {why}"))?;
            match members.iter_mut().find(|member| member.name == name) {
                Some(member) => member.peer_urls.push(url),
                None => members.push(Self { name: name.into(), peer_urls: vec![url] }),
            }
        }
        members.sort_by(|one, other| one.name.cmp(&other.name));
        for member in &mut members {
            member.peer_urls.sort();
        }
        Ok(members)
    }

    /// Checks that the list gives this member the URLs that `--initial-advertise-peer-urls` has.
    ///
    /// # Errors
    /// A part of a sentence that says what differs, and what to do.
    pub fn check_urls(&self, advertised: &[Url]) -> Result<(), String> {
        let others: Vec<Url> =
            self.peer_urls.iter().filter(|url| !advertised.contains(url)).cloned().collect();
        if !others.is_empty() && others.len() < self.peer_urls.len() {
            return Err(format!(
                "it has the name \"{}\" for this member and for {}; if that is another member, \
                 give each a unique --name (machines with cloned SD cards have the same host name), \
                 else add that URL to --initial-advertise-peer-urls",
                self.name,
                join_urls(&others),
            ));
        }
        let has_more = advertised.iter().any(|url| !self.peer_urls.contains(url));
        if others.is_empty() && !has_more {
            return Ok(());
        }
        Err(format!(
            "it gives \"{}\" the URLs {}, but --initial-advertise-peer-urls says {}; give both \
             the same URLs",
            self.name,
            join_urls(&self.peer_urls),
            join_urls(advertised),
        ))
    }

    /// Returns the member with this name. Also checks that the list is not empty and has each URL
    /// only once.
    ///
    /// # Errors
    /// A part of a sentence that says what is wrong with the list, and what to do.
    pub fn find<'a>(list: &'a [Self], name: &str) -> Result<&'a Self, String> {
        if list.is_empty() {
            return Err(
                "it lists no members; write name=http://host:port for each, or omit it for a \
                 one-member cluster"
                    .into(),
            );
        }
        let mut seen: BTreeMap<&Url, &str> = BTreeMap::new();
        for member in list {
            for url in &member.peer_urls {
                if let Some(other) = seen.insert(url, &member.name) {
                    return Err(format!(
                        "it has {url} twice, for \"{other}\" and for \"{}\"; give each member \
                         its own URLs",
                        member.name
                    ));
                }
            }
        }
        list.iter().find(|member| member.name == name).ok_or_else(|| {
            let names: Vec<&str> = list.iter().map(|member| member.name.as_str()).collect();
            format!(
                "it does not list this member, \"{name}\", only {}; set --name to one of them, \
                 or add this member",
                names.join(", ")
            )
        })
    }
}

/// Returns URLs as a list for messages.
#[must_use]
pub fn join_urls(urls: &[Url]) -> String {
    urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",")
}

/// Returns what [`base::addresses::resolve_alike`] compares.
#[must_use]
pub fn targets(urls: &[Url]) -> Vec<base::addresses::Target<'_>> {
    urls.iter().map(|url| (url.host(), url.port(), url.is_tls())).collect()
}

/// The members of a new cluster with their ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMembers {
    pub cluster_id: u64,
    pub members: BTreeMap<u64, InitialMember>,
    /// Those of the members that do not vote.
    pub learners: BTreeSet<u64>,
}

impl InitialMembers {
    pub fn new(list: &[InitialMember], token: &str) -> Self {
        let id = |member: &InitialMember| ids::member_id(&member.peer_urls, token);
        let members: BTreeMap<u64, InitialMember> =
            list.iter().map(|member| (id(member), member.clone())).collect();
        let cluster_id = ids::cluster_id(members.keys().copied());
        Self { cluster_id, members, learners: BTreeSet::new() }
    }

    pub fn membership(&self) -> internal::Membership {
        let node = |(id, member): (&u64, &InitialMember)| internal::MemberNode {
            id: *id,
            peer_urls: member.peer_urls.iter().map(Url::to_string).collect(),
            name: member.name.clone(),
            to_vote: false,
        };
        let ids = self.members.keys().copied().filter(|id| !self.learners.contains(id)).collect();
        internal::Membership {
            configs: vec![internal::VoterSet { ids }],
            nodes: self.members.iter().map(node).collect(),
        }
    }
}
