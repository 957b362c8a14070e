//! Lists and requests the backups that members take.

use std::cmp::Reverse;

use base::suggest::kvctl;
use base::text::{self, printable};
use proto::kvdpb::{BackupTarget, CreateBackupRequest, ForgetBackupsRequest, ListBackupsRequest};
use tonic::{Code, Response, Status};

use crate::failure::{Exit, Failure};
use crate::format::{Cell, Listing, RowStyle};
use crate::options::Options;
use crate::print;
use crate::session::{CallKind, Session};

/// Moves the errors that are about backups into the response, where the session leaves them alone.
fn with_own_errors<T>(
    result: Result<Response<T>, Status>,
) -> Result<Response<Result<T, Status>>, Status> {
    let status = match result {
        Ok(response) => return Ok(response.map(Ok)),
        Err(status) => status,
    };
    match status.code() {
        Code::Unimplemented => Ok(Response::new(Err(Status::unimplemented(format!(
            "the server is an etcd, or a kvd that is too old for this command; '{}' makes a backup \
             with any server",
            kvctl("snapshot save <FILE>")
        ))))),
        Code::FailedPrecondition | Code::Aborted => Ok(Response::new(Err(status))),
        _ => Err(status),
    }
}

fn failure(status: Status) -> Failure {
    Failure::new(Exit::Error, status.message())
}

pub(crate) async fn list(session: &mut Session) -> Result<Vec<BackupTarget>, Failure> {
    let call = session.call(CallKind::Read, |to| async move {
        with_own_errors(to.backups().list(ListBackupsRequest {}).await)
    });
    Ok(call.await?.map_err(failure)?.targets)
}

/// Asks the other members how far the log follows their backups, which only each one itself knows.
pub(crate) async fn add_stretches(session: &mut Session, targets: &mut [BackupTarget]) {
    if targets.iter().all(|target| target.log_until != 0 || target.files.is_empty()) {
        return;
    }
    for mut other in session.open_others().await {
        let reported = list(&mut other).await.unwrap_or_default();
        for own in reported.into_iter().filter(|target| target.log_until != 0) {
            if let Some(target) = targets.iter_mut().find(|it| it.member_name == own.member_name) {
                (target.log_from, target.log_until) = (own.log_from, own.log_until);
            }
        }
    }
}

pub(crate) async fn forget(session: &mut Session) -> Result<(), Failure> {
    let call = session.call(CallKind::Release, |to| async move {
        with_own_errors(to.backups().forget(ForgetBackupsRequest {}).await)
    });
    call.await?.map_err(failure)?;
    let present = list(session).await?.into_iter().map(|target| printable(target.member_name));
    print::note(&match present.collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => "The cluster expects no backups.".to_owned(),
        names => format!(
            "Any alarm about lost writes is dismissed. The cluster still expects backups, because of \
             --backup-to at {names}."
        ),
    });
    Ok(())
}

/// Requests a backup from the member of the session, or else from the first that makes backups and
/// accepts the request.
pub(crate) async fn create_at_any(
    session: &mut Session,
    options: &Options,
) -> Result<BackupTarget, Failure> {
    if let Ok(target) = create(session, options).await? {
        return Ok(target);
    }
    let (targets, members) = (list(session).await?, session.members(false).await?.members);
    let mut reasons = Vec::new();
    for member in members.iter().filter(|it| targets.iter().any(|of| of.member_name == it.name)) {
        let endpoints = member.client_ur_ls.clone();
        let reason = match Session::open(Options { endpoints, ..options.clone() }).await {
            Ok(mut other) => match create(&mut other, options).await? {
                Ok(target) => return Ok(target),
                Err(reason) => reason,
            },
            Err(failure) => failure.text().to_owned(),
        };
        reasons.push(format!("{}: {reason}", member.name));
    }
    let message = match reasons.is_empty() {
        true => format!(
            "no member makes backups; give one the option --backup-to, or run '{}'",
            kvctl("snapshot save <FILE>")
        ),
        false => {
            format!("no member with --backup-to can make a backup now; {}", reasons.join("; "))
        }
    };
    Err(Failure::new(Exit::Error, message))
}

/// The inner error is the reason why this member makes no backup on request, while another one may.
async fn create(
    session: &mut Session,
    options: &Options,
) -> Result<Result<BackupTarget, String>, Failure> {
    let kind = options.command_timeout_set.map_or(CallKind::UnboundedWrite, |_| CallKind::Write);
    let call = session.call(kind, |to| async move {
        with_own_errors(to.backups().create(CreateBackupRequest {}).await)
    });
    match print::while_waiting("waiting for the backup and its check", call).await? {
        Ok(created) => Ok(Ok(created.target.unwrap_or_default())),
        Err(status) if status.code() == Code::Aborted => Err(failure(status)),
        Err(status) => Ok(Err(status.message().to_owned())),
    }
}

pub(crate) fn listing(targets: &[BackupTarget], is_json: bool) -> Listing {
    let mut files: Vec<_> = targets
        .iter()
        .flat_map(|target| target.files.iter().map(move |file| (target, file)))
        .collect();
    // Members that share a directory report the same files.
    files.sort_by_key(|(target, file)| (Reverse(file.time), &file.name, &target.directory));
    files.dedup_by_key(|(target, file)| (&file.name, &target.directory));
    let columns = ["time", "revision", "size", "member", "file", "log_until"];
    let columns = &columns[..columns.len() - usize::from(!is_json)];
    let mut listing = Listing::new(columns);
    for (target, file) in files {
        let (day, second) = (text::day(file.time), file.time.rem_euclid(24 * 3600));
        let time =
            format!("{day} {:02}:{:02}:{:02} UTC", second / 3600, second / 60 % 60, second % 60);
        let is_followed = |it: &&BackupTarget| {
            it.directory == target.directory && it.log_until != 0 && it.log_from <= file.time
        };
        let log_until = targets.iter().filter(is_followed).map(|it| it.log_until).max();
        let mut cells = vec![
            if is_json { Cell::Count(file.time) } else { Cell::Text(time) },
            Cell::Count(file.revision),
            Cell::Bytes(file.bytes),
            Cell::Text(target.member_name.clone()),
            Cell::Text(format!("{}/{}", target.directory, file.name)),
            log_until.map_or(Cell::Missing, Cell::Count),
        ];
        cells.truncate(columns.len());
        listing.push(RowStyle::Plain, cells);
    }
    listing
}
