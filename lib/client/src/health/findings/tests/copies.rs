//! Tests which copy of the data a remedy keeps.

use super::*;
use crate::health::{Damage, Extent, Stranger, Successor};

#[derive(Clone, Copy, Debug)]
enum Data {
    /// With the term and index of its last entry.
    Intact(u64, u64),
    Damaged(u64, u64),
    /// Damaged, and from a cluster that was recovered later.
    DamagedAndRebuilt,
    /// Running as that cluster.
    Rebuilt,
    OfOlderRelease,
    Down,
}

fn without_leader(copies: [Data; 3]) -> Survey {
    const REBUILT_REVISION: i64 = 1_000_000_700;
    let mut survey = cluster();
    set_up_by_init(&mut survey);
    each(&mut survey, |_, answer| answer.status.leader = 0);

    let damaged = |revision, term, index| {
        let readable = Extent { revision, term, index };
        let damage =
            Damage { readable, recover_command: "kvd recover".into(), ..Damage::default() };
        Diagnosis { damage: Some(Box::new(damage)), ..Diagnosis::new("it waits", "") }
    };
    for (member, copy) in survey.members.iter_mut().zip(copies) {
        let last_entry = &mut member.answer.as_mut().unwrap().metrics.as_mut().unwrap().last_entry;
        *last_entry = if let Data::Intact(term, index) = copy { Some((term, index)) } else { None };
        let cause = match copy {
            Data::Intact(..) | Data::OfOlderRelease => continue,
            Data::Damaged(term, index) => damaged(700, term, index),
            Data::DamagedAndRebuilt => damaged(REBUILT_REVISION, 1, 5),
            Data::Rebuilt => Diagnosis::other_cluster(&ResponseHeader {
                revision: REBUILT_REVISION,
                ..Default::default()
            }),
            Data::Down => Diagnosis::new("connection refused", ""),
        };
        member.answer = Err(UnreachableEndpoint { endpoint: "somewhere".into(), cause });
    }
    survey
}

fn machines_to_recover(findings: &[Finding]) -> Vec<&str> {
    let steps = findings.iter().flat_map(|it| &it.remedies).flat_map(|it| &it.commands);
    steps
        .filter(|step| step.command == "kvd recover")
        .filter_map(|step| step.machine.as_deref())
        .collect()
}

#[test]
fn only_the_best_copy_is_recovered() {
    use Data::*;
    for (copies, best, words) in [
        ([Damaged(2, 90), Damaged(2, 99), Intact(2, 99)], Some("n3"), "none has newer data"),
        ([Damaged(2, 90), Damaged(2, 99), Intact(2, 80)], Some("n2"), "none has newer data"),
        ([Damaged(3, 70), Damaged(2, 99), Damaged(2, 80)], Some("n1"), "none has newer data"),
        ([Intact(9, 99), DamagedAndRebuilt, Damaged(9, 99)], Some("n2"), "none has newer data"),
        ([Damaged(2, 90), Intact(2, 99), Down], Some("n2"), "n3 could not be compared"),
        ([OfOlderRelease, Down, Down], Some("n1"), "n2 and n3 could not be compared"),
        ([OfOlderRelease, Damaged(2, 90), Down], None, "cannot be compared from here"),
        ([Intact(2, 99), Damaged(2, 90), Rebuilt], None, "do not recover again"),
    ] {
        let findings = without_leader(copies).findings();
        assert_eq!(machines_to_recover(&findings), Vec::from_iter(best), "{copies:?}");
        assert!(findings[0].fix.contains(words), "{copies:?}: {}", findings[0].fix);
    }
}

#[test]
fn of_two_versions_of_the_data_the_one_with_more_writes_comes_first() {
    for (revision, first) in
        [(701, "the data of n3"), (-1, "the data of n3"), (699, "the cluster's data")]
    {
        let mut survey = cluster();
        make_unreachable(&mut survey, 2, "connection refused");
        each(&mut survey, |_, answer| {
            answer.metrics.as_mut().unwrap().diverged_peers = vec![(3, revision)]
        });

        let findings = survey.findings();
        assert_eq!(findings.len(), 1, "{findings:#?}");
        assert_eq!(machines_to_recover(&findings), ["n3"]);
        assert!(findings[0].fix.starts_with(&format!("To keep {first}")), "{}", findings[0].fix);
    }
}

#[test]
fn a_member_that_the_cluster_has_forgotten_is_not_simply_replaced() {
    let mut survey = cluster();
    make_unreachable(&mut survey, 2, "another member answers there");
    let cause = &mut survey.members[2].answer.as_mut().unwrap_err().cause;
    cause.stranger = Some(Stranger::Unlisted { revision: 701 });

    let [finding] = survey.findings().try_into().unwrap();
    assert!(finding.fix.starts_with("To keep the data of n3"), "{}", finding.fix);
    let first_step_of_replacement = &finding.remedies[1].commands[0];
    assert!(first_step_of_replacement.command.starts_with("systemctl stop"), "{}", finding.fix);
    assert_eq!(first_step_of_replacement.machine.as_deref(), Some("n3"));
}

#[test]
fn a_machine_that_dies_in_its_repair_keeps_its_name_and_its_notification() {
    let mut survey = cluster();
    set_up_by_init(&mut survey);
    make_unreachable(&mut survey, 2, "connection refused");
    let before = survey.findings().remove(0);

    let old = survey.members.remove(2);
    survey.members.push(Member { id: 0xd, name: String::new(), is_learner: true, ..old });
    let successor = Successor { id: 0xd, old_id: 3, name: "n3".into(), is_voter: true };
    each(&mut survey, |_, answer| {
        answer.metrics.as_mut().unwrap().successors = vec![successor.clone()]
    });
    survey.name_successors();

    let [after] = survey.findings().try_into().unwrap();
    assert_eq!((after.severity, &after.topic), (Severity::Urgent, &before.topic));
    assert!(after.what.starts_with("n3 ") && after.fix.contains("member replace d,"), "{after:#?}");
}
