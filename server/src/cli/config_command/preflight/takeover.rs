//! Checks whether a start could take over the data of etcd, which may still be running.

use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use base::text;
use etcd_data::Error;
use http::Request;

use super::{PreflightContext, check_directory};
use crate::config::{Config, Url};
use crate::http::client_runtime::runtime;
use crate::net::peer_request::{self, JOIN_TIMEOUT};
use crate::net::tls::Connector;
use crate::process::bootstrap;
use crate::process::takeover::{EtcdMember, check_space, takeover_error};

pub(super) fn check(context: &mut PreflightContext<'_>) {
    let (config, path) = (context.config, context.config.data_dir.as_path());
    check_directory(context, "data-dir", path);
    let voters = match EtcdMember::find(config) {
        Ok(member) => Ok(member.map_or(1, |member| member.voters())),
        Err(Error::InUse(_)) => check_running(context),
        Err(error) => Err(error),
    };
    match voters {
        Ok(voters) => {
            let when = match voters {
                0 | 1 => String::new(),
                _ => format!(" once it has replaced etcd on all {voters} voting members"),
            };
            context.note(
                "data-dir",
                format_args!("{} has the data of etcd, which kvd converts{when}", path.display()),
            );
        }
        Err(error) => {
            let text = takeover_error(path, &error).to_string();
            let (why, remedy) = text.split_once(": ").unwrap_or((&text, "choose another one"));
            context.problem("data-dir", why, remedy);
        }
    }
}

/// The database of a running etcd cannot be read, so this asks the members. Returns the number of voters.
fn check_running(context: &mut PreflightContext<'_>) -> Result<usize, Error> {
    let config = context.config;
    let own_urls: Vec<String> =
        config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
    let members = match ask(config, &own_urls, async |url, connector| {
        bootstrap::members(url, connector, None).await
    }) {
        Ok(answer) => answer.members,
        Err(error) => {
            let what = format!(
                "cannot ask the running etcd for its members ({error:#}), so they were not checked"
            );
            context.warning("initial-advertise-peer-urls", what);
            return Ok(0);
        }
    };
    let voters: Vec<_> = members.iter().filter(|member| !member.is_learner).collect();
    let database = std::fs::metadata(config.data_dir.join("member/snap/db"));
    check_space(&config.data_dir, database.map_or(0, |it| it.len()), voters.len())?;
    // Any response will do: the member may run kvd already.
    let knock = async |url: Url, connector: Arc<Connector>| {
        peer_request::fetch(&connector, &url, Request::get("/version")).await
    };
    for voter in &voters {
        if let Err(error) = ask(config, &voter.peer_urls, knock) {
            let why = format!(
                "kvd would wait for the member {:?} ({error:#})",
                text::printable(&voter.name)
            );
            let remedy =
                format!("start it, or remove it with `etcdctl member remove {:x}`", voter.id);
            context.problem("data-dir", why, remedy);
        }
    }
    Ok(voters.len())
}

/// Asks at each of a member's URLs in turn, with the TLS settings that kvd would use.
fn ask<T>(
    config: &Config,
    urls: &[String],
    request: impl AsyncFn(Url, Arc<Connector>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let connector = Arc::new(Connector::new(&config.peer_tls)?.with_local_ip(config.peer_local_ip));
    let ask = async |url: &String| {
        let parsed = Url::parse(url).map_err(|why| anyhow!("{why}"))?;
        tokio::time::timeout(JOIN_TIMEOUT, request(parsed, connector.clone()))
            .await
            .context("no answer")?
    };
    let mut result = Err(anyhow!("it has no peer URL"));
    for url in urls {
        result = runtime()?.block_on(ask(url)).with_context(|| url.clone());
        if result.is_ok() {
            break;
        }
    }
    result
}
