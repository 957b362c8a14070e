//! Cluster that data directories are made for, as given by etcdutl's flags, and the paths of the
//! directories.

use std::path::{Component, Path, PathBuf};

use base::addresses::resolve_alike;
use clap::Args;
use store::cluster::{InitialMember, InitialMembers, Url, join_urls, targets};
use store::mvcc::Member;

use crate::failure::{Exit, Failure};
use crate::print;
use crate::program::ProgramName;

const DEFAULT_NAME: &str = "default";
const DEFAULT_URL: &str = "http://localhost:2380";

#[derive(Args, Debug)]
pub(crate) struct ClusterArgs {
    /// Directory to create; if it exists, it must be empty [default: NAME.kvd]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Human-readable name for this member
    #[arg(long)]
    name: Option<String>,
    /// All members of the new cluster, the same for each of them
    #[arg(long, value_name = "NAME=URL,...")]
    initial_cluster: Option<String>,
    /// Token of the new cluster, the same for all members
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// This member's peer URLs [default: as in --initial-cluster, else http://localhost:2380]
    #[arg(long, value_name = "URL,...")]
    initial_advertise_peer_urls: Option<String>,
}

/// The new cluster, and the members that get a data directory here.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) initial_members: InitialMembers,
    pub(crate) new_members: Vec<NewMember>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NewMember {
    pub(crate) member_id: u64,
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    /// Directory for the log, if it is not in the data directory.
    pub(crate) wal_dir: Option<PathBuf>,
}

impl ClusterArgs {
    /// Returns the cluster for one member, which is called `default` if it has no name.
    pub(crate) fn single_member(&self) -> Result<Cluster, Failure> {
        let name = self.name.as_deref().unwrap_or(DEFAULT_NAME);
        self.cluster(self.list(name, &[])?, Some(name))
    }

    /// Returns the cluster for the member with the given name, or else for all. `known` are the
    /// members of the source.
    pub(crate) fn all_members(&self, known: &[Member]) -> Result<Cluster, Failure> {
        let list = self.list(self.name.as_deref().unwrap_or(DEFAULT_NAME), known)?;
        self.cluster(list, self.name.as_deref())
    }

    fn list(&self, name: &str, known: &[Member]) -> Result<Vec<InitialMember>, Failure> {
        if let Some(list) = &self.initial_cluster {
            return InitialMember::parse_list(list).map_err(|why| initial_cluster_error(&why));
        }
        if !known.is_empty() && self.initial_advertise_peer_urls.is_none() {
            let voters = known.iter().filter(|member| !member.is_learner);
            return voters.map(to_initial_member).collect();
        }
        let peer_urls = match self.own_urls()? {
            Some(urls) => urls,
            None => vec![Url::parse(DEFAULT_URL).expect("the default is a URL")],
        };
        Ok(vec![InitialMember { name: name.to_owned(), peer_urls }])
    }

    fn cluster(&self, list: Vec<InitialMember>, name: Option<&str>) -> Result<Cluster, Failure> {
        let first = list.first().map_or(DEFAULT_NAME, |member| &member.name);
        let own_name = name.unwrap_or(first);
        let own = InitialMember::find(&list, own_name).map_err(|why| {
            let message = format!(
                "couldn't find local name {own_name:?} in the initial cluster configuration"
            );
            initial_cluster_error(&why).with_etcdutl_message(message)
        })?;
        let is_single_member = name.is_some() || list.len() == 1;
        match self.own_urls()? {
            Some(urls) if is_single_member => {
                let are_alike = || resolve_alike(&targets(&own.peer_urls), &targets(&urls));
                if let Some(why) = own.check_urls(&urls).err().filter(|_| !are_alike()) {
                    return Err(initial_cluster_error(&why));
                }
            }
            Some(_) => {
                let message =
                    "--initial-advertise-peer-urls applies to one member; select it with --name";
                return Err(Failure::new(Exit::BadArguments, message));
            }
            None => list.iter().for_each(note_several_urls),
        }
        let initial_members = InitialMembers::new(&list, &self.initial_cluster_token);
        let is_own = |member: &&InitialMember| !is_single_member || member.name == own.name;
        let new_member = |member: &InitialMember| {
            let mut ids = initial_members.members.iter();
            let (id, _) =
                ids.find(|(_, it)| *it == member).expect("the member is in the initial cluster");
            let data_dir = self.data_dir_of(&member.name, is_single_member)?;
            Ok(NewMember { member_id: *id, name: member.name.clone(), data_dir, wal_dir: None })
        };
        let new_members =
            list.iter().filter(is_own).map(new_member).collect::<Result<_, Failure>>()?;
        Ok(Cluster { initial_members, new_members })
    }

    /// Returns the data directory of a member: the given one, or a folder in it if there are
    /// several members.
    fn data_dir_of(&self, name: &str, is_single_member: bool) -> Result<PathBuf, Failure> {
        let mut parts = Path::new(name).components();
        let is_plain = matches!((parts.next(), parts.next()), (Some(Component::Normal(_)), None));
        match &self.data_dir {
            Some(dir) if is_single_member => Ok(dir.clone()),
            _ if !is_plain => {
                let message = format!(
                    "the name {name:?} cannot be used as a directory name; create one member at \
                     a time, with --name and --data-dir"
                );
                Err(Failure::new(Exit::BadArguments, message))
            }
            Some(dir) => Ok(dir.join(name)),
            None => Ok(PathBuf::from(match ProgramName::current() {
                ProgramName::Kvutl => format!("{name}.kvd"),
                ProgramName::Etcdutl => format!("{name}.etcd"),
            })),
        }
    }

    fn own_urls(&self) -> Result<Option<Vec<Url>>, Failure> {
        let Some(text) = &self.initial_advertise_peer_urls else { return Ok(None) };
        let items = text.split(',').map(str::trim).filter(|word| !word.is_empty());
        let mut urls = items.map(Url::parse).collect::<Result<Vec<_>, _>>().map_err(|why| {
            let message = format!("--initial-advertise-peer-urls: {text:?} cannot be used: {why}");
            Failure::new(Exit::Error, message)
        })?;
        urls.sort();
        Ok((!urls.is_empty()).then_some(urls))
    }
}

/// Converts a member of the source's cluster to one of the new cluster.
fn to_initial_member(member: &Member) -> Result<InitialMember, Failure> {
    let unusable = |what: String| {
        let message = format!(
            "member {:x} of the old cluster {what}; list all members of the new one with \
             --initial-cluster",
            member.id
        );
        Failure::new(Exit::Error, message)
    };
    if member.name.is_empty() || member.peer_urls.is_empty() {
        return Err(unusable("has never started, so it has no name yet".into()));
    }
    let url =
        |url: &String| Url::parse(url).map_err(|why| unusable(format!("is at {url:?}: {why}")));
    let mut peer_urls = member.peer_urls.iter().map(url).collect::<Result<Vec<_>, _>>()?;
    peer_urls.sort();
    Ok(InitialMember { name: member.name.clone(), peer_urls })
}

/// Two machines with cloned SD cards have the same host name, and their entries become one member.
fn note_several_urls(member: &InitialMember) {
    if member.peer_urls.len() > 1 {
        print::note(&format!(
            "note: \"{}\" is one member, at {}; if these are different members, give each a unique \
             name in --initial-cluster",
            member.name,
            join_urls(&member.peer_urls)
        ));
    }
}

fn initial_cluster_error(why: &str) -> Failure {
    Failure::new(Exit::Error, format!("--initial-cluster: {why}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        cluster: ClusterArgs,
    }

    fn args(flags: &[&str]) -> ClusterArgs {
        Cli::parse_from([&["kvutl"], flags].concat()).cluster
    }

    fn dirs(cluster: &Result<Cluster, Failure>) -> Vec<String> {
        let new_members = &cluster.as_ref().unwrap().new_members;
        new_members.iter().map(|new_member| new_member.data_dir.display().to_string()).collect()
    }

    #[test]
    fn without_flags_the_ids_equal_those_of_etcd() {
        let cluster = args(&[]).single_member().unwrap();
        assert_eq!(format!("{:x}", cluster.initial_members.cluster_id), "cdf818194e3a8c32");
        let [new_member] = &cluster.new_members[..] else { panic!("one member") };
        assert_eq!(format!("{:x}", new_member.member_id), "8e9e05c52164694d");
        assert_eq!(new_member.data_dir, Path::new("default.kvd"));
    }

    #[test]
    fn one_directory_is_created_for_each_known_or_listed_member() {
        let list = "a=http://a:1,b=http://b:1,c=http://c:1";
        let member = |name: &str| Member {
            id: 0xa1,
            name: name.into(),
            peer_urls: vec![format!("http://{name}:1")],
            ..Member::default()
        };
        let known = ["a", "b", "c"].map(member);
        assert_eq!(dirs(&args(&[]).all_members(&known)), ["a.kvd", "b.kvd", "c.kvd"]);
        let in_dir = args(&["--data-dir=x", "--initial-cluster", list]);
        assert_eq!(dirs(&in_dir.all_members(&[])), ["x/a", "x/b", "x/c"]);
        assert_eq!(dirs(&args(&["--data-dir=x", "--name=b"]).all_members(&known)), ["x"]);
        assert_eq!(dirs(&args(&["--data-dir=x"]).all_members(&known[..1])), ["x"]);
        assert_eq!(dirs(&args(&["--name=n"]).all_members(&[])), ["n.kvd"]);

        let unstarted = Member { name: String::new(), ..member("b") };
        let known = [member("a"), unstarted.clone()];
        let message = args(&[]).all_members(&known).unwrap_err().message;
        assert!(
            message.contains("member a1 ") && message.contains("--initial-cluster"),
            "{message}"
        );
        assert_eq!(dirs(&args(&["--initial-cluster", list]).all_members(&known)).len(), 3);
        let known = [member("a"), Member { is_learner: true, ..unstarted }];
        assert_eq!(dirs(&args(&[]).all_members(&known)), ["a.kvd"]);
    }

    #[test]
    fn contradictory_flags_are_refused() {
        let list = "--initial-cluster=a=http://a:1,b=http://b:1";
        let cases: [(&[&str], &str); 5] = [
            (&["--name=n", list], "--initial-cluster: it does not list this member, \"n\""),
            (&["--initial-cluster=a"], "--initial-cluster: \"a\" must have the form"),
            (
                &["--name=a", list, "--initial-advertise-peer-urls=http://b:1"],
                "--initial-cluster: it gives \"a\" the URLs http://a:1, but",
            ),
            (
                &[list, "--initial-advertise-peer-urls=http://b:1"],
                "--initial-advertise-peer-urls applies",
            ),
            (&["--initial-cluster=../a=http://a:1"], "the name \"../a\" cannot be used as a dir"),
        ];
        for (flags, expected) in cases {
            let message = args(flags).all_members(&[]).unwrap_err().message;
            assert!(message.starts_with(expected), "{flags:?}: {message}");
        }
    }
}
