//! `exec-watch`: runs a program for each event, with the environment variables of etcdctl's v2 API.

use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;

use clap::Args;
use proto::etcdserverpb::WatchCreateRequest;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use crate::cmd::int;
use crate::failure::{Exit, Failure};
use crate::format::{parse, printable};
use crate::keys::{Keys, bytes};
use crate::operations::key_tree::directory;
use crate::operations::watch_stream::{WatchUpdate, Watches};
use crate::options::GlobalArgs;
use crate::print;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl exec-watch [OPTIONS] <KEY> <COMMAND> [ARGS]...",
    after_help = "COMMAND gets ETCD_WATCH_ACTION (set or delete), ETCD_WATCH_KEY, ETCD_WATCH_VALUE
and ETCD_WATCH_MODIFIED_INDEX in its environment, without quotes. If COMMAND
fails, the watch continues; 'kvctl watch KEY -- COMMAND' ends instead.

Example:
  kvctl exec-watch -r /app -- sh -c 'echo \"$ETCD_WATCH_KEY=$ETCD_WATCH_VALUE\"'"
)]
pub(crate) struct ExecWatch {
    /// Begin with the events after this revision
    #[arg(long, value_name = "REV", default_value = "0", value_parser = int, hide_default_value = true)]
    after_index: i64,
    /// Watch all keys below this one, too
    #[arg(short, long)]
    recursive: bool,
    #[arg(value_name = "KEY", hide = true)]
    name: OsString,
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "COMMAND",
        hide = true
    )]
    command: Vec<OsString>,
}

impl ExecWatch {
    pub(crate) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let command = match self.command.as_slice() {
            [first, rest @ ..] if first == "--" => rest,
            all => all,
        };
        let Some((program, args)) = command.split_first() else {
            let message = "the command is missing; pass it after the key";
            return Err(Failure::bad_arguments(message));
        };
        let mut watches = Watches::new(Session::open(globals.resolve()?).await?);
        let key = bytes(&self.name);
        let start_revision = if self.after_index > 0 { self.after_index + 1 } else { 0 };
        let mut watch = |Keys { key, range_end }| {
            watches.add(WatchCreateRequest {
                key,
                range_end,
                start_revision,
                ..Default::default()
            });
        };
        // Two watches, because other keys sort between `a` and `a/`, such as `a-`.
        if !self.recursive || directory(key) != key {
            watch(Keys { key: key.to_vec(), range_end: Vec::new() });
        }
        if self.recursive {
            watch(Keys::below(&directory(key)));
        }
        while !watches.is_empty() {
            for update in watches.next().await? {
                match update {
                    WatchUpdate::Events(_, batch) => {
                        for event in batch.events.iter().flatten() {
                            run(program, args, event).await?;
                        }
                    }
                    WatchUpdate::Progress(_) => {}
                    WatchUpdate::Canceled(_, _, reason) => {
                        print::note(&format!("watch was canceled ({reason})"));
                    }
                }
            }
        }
        Err(Failure::server_error(Exit::Interrupted, "watch is canceled by the server"))
    }
}

async fn run(program: &OsStr, args: &[OsString], event: &Event) -> Result<(), Failure> {
    let kv = event.kv.as_ref().map(parse).transpose()?.unwrap_or_default();
    let action = match event.r#type() {
        EventType::Put => "set",
        EventType::Delete => "delete",
    };
    let mut command = tokio::process::Command::new(program);
    command
        .args(args)
        .stdin(Stdio::null())
        .env("ETCD_WATCH_ACTION", action)
        .env("ETCD_WATCH_MODIFIED_INDEX", kv.mod_revision.to_string())
        // An environment variable cannot contain a NUL.
        .env("ETCD_WATCH_KEY", OsStr::from_bytes(until_nul(&kv.key)))
        .env("ETCD_WATCH_VALUE", OsStr::from_bytes(until_nul(&kv.value)));
    let mut status_result = command.status().await;
    if status_result.as_ref().is_err_and(|error| error.kind() == ErrorKind::ArgumentListTooLong) {
        // Linux limits a variable to 128 KiB.
        let (key, bytes) = (printable(&kv.key), kv.value.len());
        let what = format!("the value of {key} is too long for a variable ({bytes} bytes)");
        print::kvctl_note(&format!("{what}: ETCD_WATCH_VALUE is not set; 'kvctl get' shows it"));
        status_result = command.env_remove("ETCD_WATCH_VALUE").status().await;
    }
    status_result.map(drop).map_err(|error| {
        let program = program.to_string_lossy();
        let why = crate::failure::root_cause(&error);
        let message = format!("cannot run {program}: {why}; check the command after the key");
        Failure::new(Exit::Error, message)
    })
}

fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}
