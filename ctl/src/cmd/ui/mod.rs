//! `ui`: serves a web console on this machine, with kvctl's own credentials.
//!
//! ```text
//!  browser -> server -> guard -> pages -> visit -> the cluster, or a snapshot file
//!                                  |
//!                    layout, value, chart: HTML      query: the parameters in a URL
//! ```
//! A page is a function of its URL, and keeps nothing between requests. Only the forms in `pages::edit` and
//! `pages::undo` write.

mod chart;
mod guard;
mod layout;
mod pages;
mod query;
mod server;
mod value;
mod visit;

use std::cell::{Cell, RefCell};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::rc::Rc;

use base::suggest;
use base::text;
use clap::Args;
use tokio::net::TcpListener;
use tokio::task::LocalSet;

use self::guard::Guard;
use self::visit::{Console, Source};
use crate::failure::{Exit, Failure};
use crate::keys::Keys;
use crate::operations::backup_file;
use crate::operations::kube::store::StorageArgs;
use crate::options::{GlobalArgs, Shell};
use crate::print;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(
    after_help = "The console listens on 127.0.0.1 only, and opens only with the link that this
command prints. It has the permissions of your certificate or user. It also
works with etcd, which has no history.

Examples:
  kvctl ui
  kvctl ui --allow-writes
  kvctl ui --from-backup backup.db"
)]
pub(crate) struct Ui {
    /// Port to listen on (0: any free one)
    #[arg(long, default_value = "2390", value_parser = text::parse_integer::<u16>)]
    port: u16,
    /// Allow undoing changes, and creating, editing and deleting keys
    #[arg(long)]
    allow_writes: bool,
    /// Show a snapshot file of kvd or etcd instead of the cluster
    #[arg(long, value_name = "FILE", conflicts_with = "allow_writes")]
    from_backup: Option<PathBuf>,
    #[command(flatten)]
    storage: StorageArgs,
}

impl Ui {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let decoder = self.storage.decoder()?;
        suggest::set_storage_flags(self.storage.words());
        let unusable = |error: std::io::Error| {
            let (port, why) = (self.port, text::without_errno(&error));
            Failure::new(
                Exit::Error,
                format!("cannot listen on port {port}: {why}; choose another with --port"),
            )
        };
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, self.port)).await.map_err(unusable)?;
        let port = listener.local_addr().map_err(unusable)?.port();
        let source = match self.from_backup {
            Some(path) => {
                Source::Backup { keys: backup_file::read_keys(&path, &Keys::below(b""))?, path }
            }
            None => {
                let options = globals.resolve_for(Shell::Other)?;
                // A wrong endpoint or password is reported in the terminal. Later failures are in the page.
                let session = Session::open(options.clone()).await?;
                let options = Box::new(options);
                Source::Cluster { options, idle: RefCell::new(vec![session]) }
            }
        };
        let guard = Guard::new(port);
        print::line(&format!("Open http://127.0.0.1:{port}/?token={}", guard.token()))?;
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        print::line(&format!(
            "From another machine: ssh -L {port}:127.0.0.1:{port} {}",
            text::shell_word(machine)
        ))?;
        let console = Console {
            source,
            decoder,
            allows_writes: self.allow_writes,
            has_objects: Cell::new(false),
        };
        LocalSet::new().run_until(server::serve(listener, Rc::new(guard), Rc::new(console))).await;
        Ok(())
    }
}
