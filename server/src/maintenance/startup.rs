//! Tasks of a member after its start, once there is a leader: it publishes its name and client URLs,
//! and sets root's new password if there is one.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;
use std::time::Duration;

use base::text;
use proto::internal::command::Op;
use proto::internal::{Caller, MemberAttributes, NewPassword};
use store::Refusal;
use store::mvcc::ROOT;

use crate::auth::PasswordError;
use crate::consensus::Unavailable;
use crate::net::connection::Origin;
use crate::replica::Replica;

/// Time between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Publishes the name and the client URLs of this member to the cluster once there is a leader. Returns
/// once the member list has these attributes, or when consensus has stopped.
///
/// After that the member has applied all writes that were acknowledged before its start, and serves clients.
/// If it was killed and is the only member, its newest entries are only sure to be committed once it leads
/// again. After [`READY_TIMEOUT`](crate::limits::READY_TIMEOUT) it serves clients with the data it has.
pub async fn publish(replica: Replica, attributes: MemberAttributes) {
    replica.wait_for_leader().await;
    while let Err(why) = propose_attributes(&replica, &attributes).await {
        if why == Unavailable::Stopped {
            return;
        }
        tracing::debug!(?why, "cannot publish this member's name yet; retrying");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn propose_attributes(
    replica: &Replica,
    attributes: &MemberAttributes,
) -> Result<(), Unavailable> {
    replica.catch_up().await?;
    if !is_published(replica, attributes) {
        drop(replica.propose(Op::MemberAttributes(attributes.clone())).await?);
    }
    Ok(())
}

fn is_published(replica: &Replica, attributes: &MemberAttributes) -> bool {
    replica.store().members().iter().any(|member| {
        member.id == attributes.id
            && member.name == attributes.name
            && member.client_urls == attributes.client_urls
            && member.log == attributes.log
    })
}

/// File in the data directory. Its first line is the new password.
const PASSWORD_FILE: &str = "ROOT-PASSWORD";
/// Maximum number of bytes that are read from it, more than any password has.
const PASSWORD_FILE_BYTES_MAX: u64 = 4096;
/// Resets root's password if it is lost: sets it to the one in a file in the data directory, if there is
/// one, and removes the file. A process that can write there could replace all data anyway. To be called
/// once this member has caught up with the leader.
pub async fn reset_root_password(replica: &Replica, data_dir: &Path) {
    let path = data_dir.join(PASSWORD_FILE);
    let file = path.display();
    let password = match read_password(&path) {
        Ok(password) => password,
        Err(error) if error.kind() == ErrorKind::NotFound => return,
        Err(error) => {
            tracing::error!(%error, "cannot read {file}; the password of root is unchanged");
            return;
        }
    };
    match change_password(replica, password).await {
        Ok(()) => tracing::warn!("the password of root was set from {file}; the file is removed"),
        Err(why) => tracing::error!(
            "{file}: {why}; the password of root is unchanged, and the file is removed"
        ),
    }
    if let Err(error) = std::fs::remove_file(&path) {
        tracing::error!(%error, "cannot remove {file}; remove it, or each start applies it again");
    }
}

fn read_password(path: &Path) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(PASSWORD_FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = text::into_string(bytes)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// Proposes the new password. The error is the reason why root keeps the old one.
async fn change_password(replica: &Replica, password: String) -> Result<(), String> {
    if password.is_empty() {
        return Err("its first line is empty".to_owned());
    }
    let password_hash = hash_password(replica, password).await?;
    loop {
        let auth = replica.store().auth();
        let root = auth.user(ROOT).ok_or("there is no user root")?;
        if root.options.as_ref().is_some_and(|options| options.no_password) {
            return Err("root has no password and authenticates with a certificate".into());
        }
        let caller = Caller { user: ROOT.to_owned(), auth_revision: auth.revision() };
        let (name, password_hash) = (ROOT.to_owned(), password_hash.clone());
        let op = Op::UserChangePassword(NewPassword { name, password_hash });
        match replica.propose_as(Some(caller), &Origin::default(), op).await {
            Ok(Ok(_)) => return Ok(()),
            // Users or roles have changed meanwhile.
            Ok(Err(Refusal::OldAuthRevision)) => {}
            Ok(Err(refusal)) => return Err(refusal.to_string()),
            // The process ends, and the next start finds the file.
            Err(Unavailable::Stopped) => std::future::pending().await,
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

async fn hash_password(replica: &Replica, password: String) -> Result<Vec<u8>, String> {
    loop {
        match replica.authorizer().passwords.hash(password.clone()).await {
            Ok(hash) => return Ok(hash),
            Err(PasswordError::TooLong) => {
                return Err("the password is longer than 72 bytes".into());
            }
            Err(PasswordError::Busy) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
