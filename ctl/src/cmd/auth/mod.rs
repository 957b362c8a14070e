//! `auth enable|disable|status`: enables, disables and shows authentication. The functions at the
//! end are shared with the commands for users and roles.

pub(crate) mod role;
pub(crate) mod user;

use clap::{Args, Subcommand};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::ResponseHeader;

use crate::failure::{Failure, Kind};
use crate::format::{Answer, AnswerKind, AuthAnswer, Style};
use crate::operations::delete_confirmation::DryRun;
use crate::operations::dry_run;
use crate::options::GlobalArgs;
use crate::print;
use crate::session::{CallKind, Session};

#[derive(Args, Debug)]
#[command(
    infer_subcommands = true,
    after_help = "Examples:
  kvctl user add root:secret        the user root must exist first
  kvctl auth enable                 also grants it the role root
  kvctl --user root:secret auth status"
)]
pub(crate) struct Auth {
    #[command(subcommand)]
    command: Option<AuthCommand>,
}

#[derive(Subcommand, Debug)]
enum AuthCommand {
    /// Enable authentication: only users have access, as their roles allow
    Enable {
        #[arg(hide = true)]
        args: Vec<String>,
        #[command(flatten)]
        dry_run_args: DryRun,
    },
    /// Disable authentication: all clients have full access
    Disable {
        #[arg(hide = true)]
        args: Vec<String>,
        #[command(flatten)]
        dry_run_args: DryRun,
    },
    /// Show whether authentication is enabled
    Status {
        #[arg(hide = true)]
        args: Vec<String>,
    },
}

impl Auth {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        match self.command {
            None => super::help::group("auth"),
            Some(AuthCommand::Enable { args, dry_run_args }) => {
                expect_no_args("enable", &args)?;
                enable(globals, dry_run_args).await
            }
            Some(AuthCommand::Disable { args, dry_run_args }) => {
                expect_no_args("disable", &args)?;
                disable(globals, dry_run_args).await
            }
            Some(AuthCommand::Status { args }) => {
                expect_no_args("status", &args)?;
                status(globals).await
            }
        }
    }
}

fn expect_no_args(command: &str, args: &[String]) -> Result<(), Failure> {
    if args.is_empty() {
        return Ok(());
    }
    Err(Failure::bad_arguments(format!("auth {command} command does not accept any arguments")))
}

/// Enables authentication. Grants the role root to the user root if it is missing.
async fn enable(globals: &GlobalArgs, dry_run_args: DryRun) -> Result<(), Failure> {
    let mut session = Session::open(globals.resolve()?).await?;
    if dry_run_args.dry_run {
        return dry_run::auth_enable(&mut session).await;
    }
    if let Err(failure) = send_enable(&mut session).await {
        if failure.kind != Kind::NoRootRole {
            return Err(failure);
        }
        let add = || pb::AuthRoleAddRequest { name: "root".into() };
        session.call(CallKind::Write, |to| async move { to.auth().role_add(add()).await }).await?;
        let grant = || pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        let call = session
            .call(CallKind::Write, |to| async move { to.auth().user_grant_role(grant()).await });
        call.await?;
        send_enable(&mut session).await?;
    }
    print::line("Authentication Enabled")
}

async fn send_enable(session: &mut Session) -> Result<(), Failure> {
    let request = pb::AuthEnableRequest {};
    let call =
        session.call(CallKind::Write, |to| async move { to.auth().auth_enable(request).await });
    call.await.map(|_| ())
}

async fn disable(globals: &GlobalArgs, dry_run_args: DryRun) -> Result<(), Failure> {
    let mut session = Session::open(globals.resolve()?).await?;
    if dry_run_args.dry_run {
        return dry_run::auth_disable(&mut session).await;
    }
    let request = pb::AuthDisableRequest {};
    session
        .call(CallKind::Write, |to| async move { to.auth().auth_disable(request).await })
        .await?;
    print::line("Authentication Disabled")
}

async fn status(globals: &GlobalArgs) -> Result<(), Failure> {
    let options = globals.resolve()?;
    let style = options.style;
    style.check(AnswerKind::Users)?;
    let mut session = Session::open(options).await?;
    let request = pb::AuthStatusRequest {};
    let call =
        session.call(CallKind::Read, |to| async move { to.auth().auth_status(request).await });
    print::answer(style, &Answer::Auth(&AuthAnswer::Status(call.await?)))
}

/// Returns the arguments if there are exactly `N`, else an error with the text `needs`.
fn expect_args<const N: usize>(
    args: Vec<String>,
    needs: &'static str,
) -> Result<[String; N], Failure> {
    args.try_into().map_err(|_| Failure::bad_arguments(needs))
}

async fn open(globals: &GlobalArgs, subject: AnswerKind) -> Result<(Style, Session), Failure> {
    let options = globals.resolve()?;
    let style = options.style;
    style.check(subject)?;
    Ok((style, Session::open(options).await?))
}

/// Prints the response to a change. It consists of a header only.
fn print_change(style: Style, what: String, header: Option<ResponseHeader>) -> Result<(), Failure> {
    print::answer(style, &Answer::Auth(&AuthAnswer::Done { what, header }))
}
