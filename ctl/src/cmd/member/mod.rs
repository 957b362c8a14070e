//! `member list|add|remove|update|promote`: manages the members of the cluster.

mod token;

use clap::{Args, Subcommand};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::MemberListResponse;

use self::token::{MemberReplace, MemberToken};
use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind, MemberAdded, MemberChanged, Style};
use crate::operations::delete_confirmation::DryRun;
use crate::operations::dry_run;
use crate::operations::member_name::MemberName;
use crate::options::GlobalArgs;
use crate::print;
use crate::session::{CallKind, Session};

#[derive(Args, Debug)]
#[command(
    infer_subcommands = true,
    after_help = "A member is given by its name or its ID. In a cluster that 'kvd init' has made,
'token create' adds a machine, and 'replace' replaces one. In other clusters a
dead member is replaced in this order: remove it, add the new one, start the new
one with the variables that 'add' prints and an empty data directory.

Examples:
  kvctl member list -w table
  kvctl member replace pi3
  kvctl member add pi4 --peer-urls http://pi4:2380 --learner
  kvctl member promote pi4
  kvctl member remove 8211f1d0f64f3269"
)]
pub(crate) struct Member {
    #[command(subcommand)]
    command: Option<MemberCommand>,
}

#[derive(Subcommand, Debug)]
enum MemberCommand {
    /// Adds a member to the cluster
    ///
    /// With --write-out simple, the environment variables to start the new member with are printed.
    #[command(override_usage = "kvctl member add [OPTIONS] <NAME>")]
    Add {
        #[arg(value_name = "NAME", hide = true)]
        args: Vec<String>,
        /// Peer URLs of the new member, separated by commas
        #[arg(long, value_name = "URLS")]
        peer_urls: Option<String>,
        /// Add a learner, which has no vote until it is promoted
        #[arg(long)]
        learner: bool,
    },
    /// Removes a member permanently
    // As in etcdctl, which has no `replace`.
    #[command(override_usage = "kvctl member remove [OPTIONS] <ID>", aliases = ["r", "re"])]
    Remove {
        #[arg(value_name = "ID", hide = true)]
        args: Vec<String>,
        #[command(flatten)]
        dry_run_args: DryRun,
    },
    /// Updates the peer URLs of a member
    #[command(override_usage = "kvctl member update [OPTIONS] <ID>")]
    Update {
        #[arg(value_name = "ID", hide = true)]
        args: Vec<String>,
        /// New peer URLs of the member, separated by commas
        #[arg(long, value_name = "URLS")]
        peer_urls: Option<String>,
    },
    /// Lists the members of the cluster
    ///
    /// With --write-out simple, a line has these items: ID, status, name, peer addresses, client
    /// addresses, is learner.
    List {
        #[arg(hide = true)]
        args: Vec<String>,
        /// Linearizable (l), or from the local data of one member (s)
        #[arg(long, default_value = "l", hide_default_value = true)]
        consistency: String,
    },
    /// Promotes a learner to a voting member
    #[command(override_usage = "kvctl member promote [OPTIONS] <ID>")]
    Promote {
        #[arg(value_name = "ID", hide = true)]
        args: Vec<String>,
    },
    /// Prints the command with which a new machine takes the place of a member
    Replace(MemberReplace),
    /// Manages the tokens with which machines join the cluster
    Token(MemberToken),
}

impl Member {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        match self.command {
            None => super::help::group("member"),
            Some(MemberCommand::Add { args, peer_urls, learner }) => {
                add(globals, &args, peer_urls, learner).await
            }
            Some(MemberCommand::Remove { args, dry_run_args }) => {
                remove(globals, &args, dry_run_args).await
            }
            Some(MemberCommand::Update { args, peer_urls }) => {
                update(globals, &args, peer_urls).await
            }
            Some(MemberCommand::List { args, consistency }) => {
                super::note_ignored(&args, "all members are listed");
                list(globals, &consistency).await
            }
            Some(MemberCommand::Promote { args }) => promote(globals, &args).await,
            Some(MemberCommand::Replace(replace)) => replace.run(globals).await,
            Some(MemberCommand::Token(token)) => token.run(globals).await,
        }
    }
}

async fn add(
    globals: &GlobalArgs,
    args: &[String],
    peer_urls: Option<String>,
    is_learner: bool,
) -> Result<(), Failure> {
    let name = match args {
        [name] => name.clone(),
        [] => {
            return Err(Failure::bad_arguments(
                "member name not provided; write it as kvctl member add <NAME> --peer-urls <URLS>",
            ));
        }
        _ => {
            let urls = args.iter().filter(|arg| arg.to_lowercase().starts_with("http"));
            let meant: Vec<String> =
                urls.map(|url| format!("did you mean --peer-urls={url}")).collect();
            let advice = meant.first().map_or("pass one name", String::as_str);
            let words = [&["too many arguments".to_owned()], meant.as_slice()].concat().join(", ");
            let message = format!("too many arguments; {advice}");
            return Err(Failure::bad_arguments(message).etcdctl(words));
        }
    };
    let peer_urls = required(peer_urls)?;
    let (style, mut session) = open(globals, AnswerKind::Change, Some(&peer_urls)).await?;
    let request = pb::MemberAddRequest { peer_ur_ls: split(&peer_urls), is_learner };
    let call = session.call(CallKind::Write, |to| {
        let request = request.clone();
        async move { to.cluster().member_add(request).await }
    });
    let response = call.await?;
    print::answer(style, &Answer::MemberAdded(&MemberAdded { name, peer_urls, response }))
}

async fn remove(
    globals: &GlobalArgs,
    args: &[String],
    dry_run_args: DryRun,
) -> Result<(), Failure> {
    let member = member_of(args)?;
    let (style, mut session) = open(globals, AnswerKind::Change, None).await?;
    let id = member.find(&mut session).await?;
    if dry_run_args.dry_run {
        return dry_run::member_remove(&mut session, id).await;
    }
    let request = pb::MemberRemoveRequest { id };
    let call = session
        .call(CallKind::Write, |to| async move { to.cluster().member_remove(request).await });
    let pb::MemberRemoveResponse { header, members } = call.await?;
    print_change(style, id, "removed from", MemberListResponse { header, members })
}

async fn update(
    globals: &GlobalArgs,
    args: &[String],
    peer_urls: Option<String>,
) -> Result<(), Failure> {
    let member = member_of(args)?;
    let peer_urls = required(peer_urls)?;
    let (style, mut session) = open(globals, AnswerKind::Change, Some(&peer_urls)).await?;
    let id = member.find(&mut session).await?;
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: split(&peer_urls) };
    let call = session.call(CallKind::Write, |to| {
        let request = request.clone();
        async move { to.cluster().member_update(request).await }
    });
    let pb::MemberUpdateResponse { header, members } = call.await?;
    print_change(style, id, "updated in", MemberListResponse { header, members })
}

async fn promote(globals: &GlobalArgs, args: &[String]) -> Result<(), Failure> {
    let member = member_of(args)?;
    let (style, mut session) = open(globals, AnswerKind::Change, None).await?;
    let id = member.find(&mut session).await?;
    let request = pb::MemberPromoteRequest { id };
    let call = session
        .call(CallKind::Write, |to| async move { to.cluster().member_promote(request).await });
    let pb::MemberPromoteResponse { header, members } = call.await?;
    print_change(style, id, "promoted in", MemberListResponse { header, members })
}

async fn list(globals: &GlobalArgs, consistency: &str) -> Result<(), Failure> {
    let linearizable = match consistency {
        "l" => true,
        "s" => false,
        other => {
            return Err(Failure::new(
                Exit::BadFeature,
                format!("unknown consistency flag {other:?}; pass --consistency=l or s"),
            )
            // In this error etcdctl prints the value of the same flag of `get`.
            .etcdctl("unknown consistency flag \"l\""));
        }
    };
    let (style, mut session) = open(globals, AnswerKind::Members, None).await?;
    let members = session.members(linearizable).await?;
    print::answer(style, &Answer::Members(&members))
}

/// Checks the remaining arguments in etcdctl's order, then connects.
async fn open(
    globals: &GlobalArgs,
    subject: AnswerKind,
    peer_urls: Option<&str>,
) -> Result<(Style, Session), Failure> {
    let options = globals.resolve()?;
    for url in peer_urls.map(split).unwrap_or_default() {
        check_url(&url)?;
    }
    let style = options.style;
    style.check(subject)?;
    Ok((style, Session::open(options).await?))
}

fn print_change(
    style: Style,
    id: u64,
    what: &'static str,
    members: MemberListResponse,
) -> Result<(), Failure> {
    print::answer(style, &Answer::MemberChanged(&MemberChanged { id, what, members }))
}

fn member_of(args: &[String]) -> Result<MemberName<'_>, Failure> {
    let [id] = args else {
        return Err(Failure::bad_arguments(
            "member ID is not provided; pass one ID as 'kvctl member list' prints it",
        ));
    };
    MemberName::parse(id, |why| {
        Failure::bad_arguments(format!(
            "bad member ID arg ({why}), expecting ID in Hex; \
             pass it as 'kvctl member list' prints it, without 0x"
        ))
        .etcdctl(format!("bad member ID arg (strconv.ParseUint: {why}), expecting ID in Hex"))
    })
}

fn required(peer_urls: Option<String>) -> Result<String, Failure> {
    peer_urls.filter(|urls| !urls.is_empty()).ok_or_else(|| {
        Failure::bad_arguments(
            "member peer urls not provided; pass --peer-urls http://host:2380 (several with commas)",
        )
    })
}

fn split(urls: &str) -> Vec<String> {
    urls.split(',').map(str::to_owned).collect()
}

/// Checks a peer URL like etcd's client does before the request. The server checks it again.
fn check_url(written: &str) -> Result<(), Failure> {
    let url = written.trim();
    let (scheme, rest) = url.split_once(':').unwrap_or_default();
    let (why, words) = match scheme.to_ascii_lowercase().as_str() {
        "unix" | "unixs" => return Ok(()),
        "http" | "https" => {
            let address = rest.strip_prefix("//").unwrap_or_default();
            let end = address.find(['/', '?', '#']).unwrap_or(address.len());
            let (host, path) = address.split_at(end);
            if path.starts_with('/') {
                ("it must not contain a path", "URL must not contain a path")
            } else if host.matches(':').count() > 1 && !host.starts_with('[') {
                (
                    "an IPv6 address needs brackets",
                    r#"URL address does not have the form "host:port""#,
                )
            } else if host.rsplit_once(':').is_none_or(|(_, port)| !is_port(port)) {
                (
                    "it does not have the form host:port",
                    r#"URL address does not have the form "host:port""#,
                )
            } else {
                return Ok(());
            }
        }
        _ => (
            "its scheme must be http, https, unix, or unixs",
            "URL scheme must be http, https, unix, or unixs",
        ),
    };
    let example = match url.matches(':').count() {
        3.. => "http://[::1]:2380, with brackets",
        _ => "http://host:2380",
    };
    let message = format!("cannot use {url:?} as a peer URL: {why}; write it as {example}");
    let words = match has_no_scheme(url) {
        true => format!("parse {url:?}: first path segment in URL cannot contain colon"),
        false => format!("{words}: {url}"),
    };
    Err(Failure::new(Exit::Error, message).etcdctl(words))
}

/// True if the text before the first colon can be neither a scheme nor a path.
fn has_no_scheme(url: &str) -> bool {
    let start = url.split(['/', '?', '#']).next().unwrap_or_default();
    start.contains(':') && start.starts_with(|first: char| first.is_ascii_digit())
}

/// True for a valid port. As in Go, it may be empty.
fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_checked_as_in_etcdctl() {
        let good = [
            "http://a:1",
            " https://a:1",
            "HTTP://[::1]:2380",
            "http://:2380",
            "http://a:",
            "http://a:1?b",
            "unix:///run/a",
            "unixs:a",
        ];
        for url in good {
            assert!(check_url(url).is_ok(), "{url}");
        }
        let bad = [
            "",
            "a",
            "a:1",
            "http:",
            "http:/a:1",
            "http://",
            "http://a",
            "http://[::1]",
            "http://a:b",
            "http://a:1/",
            "http://a:1/b",
            "http://fe80::1:2380",
            "ftp://a:1",
        ];
        for url in bad {
            assert_eq!(check_url(url).unwrap_err().exit, Exit::Error, "{url}");
        }
    }
}
