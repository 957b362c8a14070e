//! Puts into words what a member is waiting for, for its log and for `kvctl status`.

use std::collections::BTreeMap;

use client::health::TakeoverWait;

use super::offer::{Offer, Pending};

const JUST_WAIT: &str = "no action is needed";

const SWITCH_THE_OTHERS: &str = "start kvd there on etcd's data directory. Until a member logs that the \
    data was taken over, you can also go back to etcd. If a member or its data is lost for good, start etcd \
    again on the others, remove it with `etcdctl member remove`, and then switch again. If you have just \
    restored a snapshot with etcd's tools, stop kvd, move the restored directories away, and repeat the \
    restore with `kvutl snapshot restore` and the same flags: a majority can then start without the rest";

const GO_BACK: &str = "nothing has been changed, so start etcd again on all members";

/// `failures` has the reason for each member that has made no offer.
pub fn explain(
    pending: &Pending,
    newest: &Offer,
    failures: &BTreeMap<u64, String>,
) -> TakeoverWait {
    let (reason, advice) = match pending {
        Pending::Missing(ids) => {
            let why = |id: &u64| failures.get(id).map_or("not asked yet", String::as_str);
            let describe = |id: &u64| format!("{} [{}]", newest.title(*id), why(id));
            let missing: Vec<String> = ids.iter().map(describe).collect();
            (format!("waiting for {}", missing.join(" and ")), SWITCH_THE_OTHERS.to_owned())
        }
        Pending::Comparing => ("comparing the members' data".to_owned(), JUST_WAIT.to_owned()),
        Pending::Converting(id) => (
            format!("waiting for {}, which has the newest log, to convert it", newest.title(*id)),
            JUST_WAIT.to_owned(),
        ),
        Pending::NoMajority(ids) => {
            let titles: Vec<String> = ids.iter().map(|id| newest.title(*id)).collect();
            (
                format!(
                    "{} have different data, and no majority shows which copy is sound",
                    titles.join(" and ")
                ),
                format!(
                    "{GO_BACK}, compare their keys, remove the damaged members with `etcdctl member \
                     remove`, and then switch again"
                ),
            )
        }
        Pending::NewestIsDamaged(id) => (
            format!(
                "only {} has the newest log, but its data differs from that of the majority",
                newest.title(*id)
            ),
            format!(
                "{GO_BACK}, run `etcdctl member remove {id:x}`, and then switch the others again"
            ),
        ),
        Pending::NewestIsLearner(id) => (
            format!("the learner {} has a newer log than any voter", newest.title(*id)),
            format!("{GO_BACK}, and then switch again, beginning with the learner"),
        ),
    };
    TakeoverWait { is_damaged: false, damage: None, reason, advice }
}
