//! `member token create|list|revoke` and `member replace`: the tokens of `kvd join`.

use std::time::{Duration, SystemTime};

use base::text;
use clap::{Args, Subcommand};
use proto::kvdpb::{
    CreateTokenRequest, CreateTokenResponse, JoinToken, ListTokensRequest, RevokeTokenRequest,
};

use crate::failure::Failure;
use crate::format::{Cell, Listing, RowStyle};
use crate::operations::history_checks;
use crate::operations::member_name::MemberName;
use crate::options::GlobalArgs;
use crate::print;
use crate::session::{CallKind, Session};

#[derive(Args, Debug)]
#[command(after_help = "A machine that has a token gets the key of the cluster's CA, and all data.

Examples:
  kvctl member token create --ttl 1h
  kvctl member token list
  kvctl member token revoke 3f2a9c01")]
pub(super) struct MemberToken {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Subcommand, Debug)]
enum TokenCommand {
    /// Prints the command with which a machine joins the cluster
    Create {
        #[command(flatten)]
        lifetime: Lifetime,
        /// Number of machines that may join with the token
        #[arg(long, default_value_t = 1, value_name = "N", value_parser = text::parse_integer::<u32>)]
        uses: u32,
    },
    /// Lists the tokens, without their secrets
    List,
    /// Makes a token invalid; the members that have joined with it stay
    Revoke {
        /// ID from 'kvctl member token list', or the token itself
        token: String,
    },
}

#[derive(Args, Debug)]
struct Lifetime {
    /// Time after which the token expires
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = text::parse_duration)]
    ttl: Duration,
}

#[derive(Args, Debug)]
#[command(
    after_help = "The old member is removed when the new one has caught up, or before that if
both have the same address. It may run or be dead. The new machine may have its
name. The command changes nothing until the new machine joins.

Examples:
  kvctl member replace pi3"
)]
pub(super) struct MemberReplace {
    /// Name or ID of the member that is replaced
    #[arg(value_name = "ID")]
    old: String,
    #[command(flatten)]
    lifetime: Lifetime,
}

/// Connects. Also returns true if the output is JSON.
async fn open(globals: &GlobalArgs) -> Result<(Session, bool), Failure> {
    let options = globals.resolve()?;
    let is_json = options.style.is_json()?;
    Ok((Session::open(options).await?, is_json))
}

impl MemberToken {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let (mut session, is_json) = open(globals).await?;
        match self.command {
            TokenCommand::Create { lifetime, uses } => {
                let request = CreateTokenRequest { ttl: lifetime.ttl.as_secs(), uses, replaces: 0 };
                create(&mut session, request, is_json).await
            }
            TokenCommand::List => {
                let call = session.call(CallKind::Read, |to| async move {
                    to.join_tokens().list(ListTokensRequest {}).await
                });
                print::listing(globals.style()?, &listing(&call.await?.tokens, is_json))
            }
            TokenCommand::Revoke { token } => {
                let call = session.call(CallKind::Release, |to| {
                    let request = RevokeTokenRequest { id: token.clone() };
                    async move { to.join_tokens().revoke(request).await }
                });
                let revoked = call.await?.info.unwrap_or_default();
                match is_json {
                    true => print::listing(globals.style()?, &listing(&[revoked], true)),
                    false => print::line(&format!("Token {} revoked", revoked.id)),
                }
            }
        }
    }
}

impl MemberReplace {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let (mut session, is_json) = open(globals).await?;
        let replaces = MemberName::new(&self.old).find(&mut session).await?;
        history_checks::warn_of_last_copy(&mut session, replaces).await;
        let request = CreateTokenRequest { ttl: self.lifetime.ttl.as_secs(), uses: 1, replaces };
        create(&mut session, request, is_json).await
    }
}

/// Prints the command alone to stdout, so that a script can run it.
async fn create(
    session: &mut Session,
    request: CreateTokenRequest,
    is_json: bool,
) -> Result<(), Failure> {
    let call =
        session.call(CallKind::Write, |to| async move { to.join_tokens().create(request).await });
    let CreateTokenResponse { token, address, info, .. } = call.await?;
    let JoinToken { id, expires, .. } = info.unwrap_or_default();
    if is_json {
        let json =
            serde_json::json!({ "id": id, "token": token, "address": address, "expires": expires });
        return print::line(&json.to_string());
    }
    let machines = match request.uses {
        1 => "the new machine".to_owned(),
        uses => format!("up to {uses} new machines"),
    };
    print::note(&format!(
        "Run this on {machines} within {}:",
        text::humanize_duration(request.ttl)
    ));
    let [address, token] = [address, token].map(text::shell_word);
    print::line(&format!("sudo kvd join {address} --token {token}"))
}

fn listing(tokens: &[JoinToken], is_json: bool) -> Listing {
    let now = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs() as i64);
    let mut listing = Listing::new(&["id", "state", "expires", "uses_left", "replaces", "used_by"]);
    for token in tokens {
        let distance = text::humanize_duration(token.expires.abs_diff(now));
        let expires = match token.expires {
            expires if is_json => Cell::Count(expires),
            expires if expires > now => Cell::Text(format!("in {distance}")),
            _ => Cell::Text(format!("{distance} ago")),
        };
        let text_if =
            |is_there: bool, text| if is_there { Cell::Text(text) } else { Cell::Missing };
        let cells = vec![
            Cell::Text(token.id.clone()),
            Cell::Text(token.state().as_str_name().to_lowercase()),
            expires,
            Cell::Count(token.uses_left.into()),
            text_if(token.replaces != 0, format!("{:x}", token.replaces)),
            text_if(!token.used_by.is_empty(), token.used_by.join(",")),
        ];
        listing.push(RowStyle::Plain, cells);
    }
    listing
}
