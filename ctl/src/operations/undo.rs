//! Finds what an undo has to write, and tells the user how to undo a change.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;

use base::suggest::kvctl;
use proto::KeyValue;
use proto::kvdpb::ChangesRequest;

use super::history::HistoryReader;
use super::pages::Pages;
use super::plan::{Action, Plan, Target, are_same, count, read_present};
use crate::arguments::moment::{When, after_revision};
use crate::arguments::revisions::revision_words;
use crate::failure::Failure;
use crate::format::parse;
use crate::keys::Keys;
use crate::session::Session;
use crate::{print, program};

pub(crate) async fn targets_at(
    reader: &mut HistoryReader<'_>,
    keys: Keys,
    to: When,
) -> Result<Vec<Target>, Failure> {
    let diff = reader.diff(keys, to.at(), None).await?;
    if matches!(to, When::Time(_)) {
        // For a second run, at which a time such as '10m ago' is another moment.
        print::kvctl_note(&format!("that time is the same as --to {}", diff.from));
    }
    diff.keys.iter().map(Target::of).collect()
}

pub(crate) async fn targets_before(
    reader: &mut HistoryReader<'_>,
    keys: &Keys,
    revisions: &[RangeInclusive<i64>],
) -> Result<Vec<Target>, Failure> {
    let mut targets = BTreeMap::<Vec<u8>, Target>::new();
    for range in revisions {
        let (from, to) = (after_revision(range.start() - 1), after_revision(*range.end()));
        for diff in reader.diff(keys.clone(), from, Some(to)).await?.keys {
            let later = Target::of(&diff)?;
            match targets.entry(later.key.clone()) {
                Entry::Vacant(entry) => drop(entry.insert(later)),
                // After a change between the ranges, the key counts as changed since the first one.
                Entry::Occupied(entry) if !are_same(&entry.get().left, &later.wanted) => {}
                Entry::Occupied(mut entry) => entry.get_mut().left = later.left,
            }
        }
    }
    let mut targets: Vec<Target> = targets.into_values().collect();
    read_present(reader.session, &mut targets).await.map(|()| targets)
}

pub(crate) async fn read_all(session: &mut Session, keys: Keys) -> Result<Vec<KeyValue>, Failure> {
    let (mut pages, mut all) = (Pages::with_values(keys), Vec::new());
    while let Some(page) = pages.next(session).await? {
        all.extend(page.kvs.iter().map(parse).collect::<Result<Vec<_>, _>>()?);
    }
    Ok(all)
}

/// Says in a sentence what a plan writes.
pub(crate) fn summary(steps: &[(Action, &Target)]) -> String {
    let number = |wanted: Action| steps.iter().filter(|(action, _)| *action == wanted).count();
    match (number(Action::Put), number(Action::Delete)) {
        (0, 0) if steps.is_empty() => {
            "There is nothing to undo in the keys that were compared.".to_owned()
        }
        (0, 0) => "None of these keys is written.".to_owned(),
        (puts, 0) => format!("This puts back {}.", count(puts)),
        (0, deletions) => format!("This deletes {}.", count(deletions)),
        (puts, deletions) => {
            format!("This puts back {} and deletes {}.", count(puts), count(deletions))
        }
    }
}

/// Returns the targets that make the keys equal to those of a backup.
pub(crate) fn targets_of_backup(
    mut wanted: BTreeMap<Vec<u8>, KeyValue>,
    present: Vec<KeyValue>,
) -> Vec<Target> {
    let existing = |kv: KeyValue| {
        let key = kv.key.to_vec();
        Target { wanted: wanted.remove(&key), key, left: Some(kv.clone()), present: Some(kv) }
    };
    let mut targets: Vec<Target> = present.into_iter().map(existing).collect();
    targets.extend(wanted.into_iter().map(|(key, kv)| Target {
        key,
        wanted: Some(kv),
        left: None,
        present: None,
    }));
    targets.sort_by(|one, other| one.key.cmp(&other.key));
    targets
}

/// Prints the command that undoes a deletion, if a user at a terminal has made it and the history has it.
/// `words` name its keys, because the login may lack the permission to read all.
pub(crate) async fn print_hint(
    session: &Session,
    revision: i64,
    keys: Keys,
    words: Option<String>,
) {
    use std::io::IsTerminal as _;
    if program::is_etcdctl() || !std::io::stdout().is_terminal() || !std::io::stderr().is_terminal()
    {
        return;
    }
    let choices =
        [(Keys::below(b""), Some(String::new())), (keys, words.map(|it| format!(" {it}")))];
    for (keys, words) in choices {
        if let Some(words) = words
            && is_in_history(session, keys, revision).await
        {
            let command = kvctl(format!("undo {revision}{words}"));
            return print::note(&format!("To take this back: {command}"));
        }
    }
}

/// Prints what a plan has written, and the command that undoes it.
pub(crate) fn print_result(plan: &Plan, key_words: Option<String>) {
    let revisions = revision_words(&plan.revisions);
    if !revisions.is_empty() {
        let keys = key_words.map(|words| format!(" {words}")).unwrap_or_default();
        print::note(&format!(
            "Wrote {}. To take this back: {}",
            count(plan.written_keys),
            kvctl(format!("undo {revisions}{keys}"))
        ));
    }
}

/// True if the history has a change of these keys in this revision, and the user may read it.
async fn is_in_history(session: &Session, keys: Keys, revision: i64) -> bool {
    let Keys { key, range_end } = keys;
    let after = Some(after_revision(revision - 1));
    let until = Some(after_revision(revision));
    let request = ChangesRequest { key, range_end, after, until, limit: 1, ..Default::default() };
    let mut client = session.connection().history();
    let page = tokio::time::timeout(session.command_timeout(), client.changes(request)).await;
    matches!(page, Ok(Ok(page)) if !page.get_ref().changes.is_empty())
}
