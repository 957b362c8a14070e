//! Tests when old copies are to be deleted, and when kept.

use super::*;
use crate::health::{LostWrites, OldCopy};

fn third(survey: &mut Survey) -> &mut MemberMetrics {
    survey.members[2].answer.as_mut().unwrap().metrics.as_mut().unwrap()
}

fn add_copy(survey: &mut Survey) {
    let copy = OldCopy { path: "/old".into(), bytes: 500, command: "rm -r /old".into() };
    third(survey).old_copies.push(copy);
}

fn remedy_for_low_disk(survey: &mut Survey) -> String {
    third(survey).disk.as_mut().unwrap().free = 3e8;
    survey.findings().into_iter().find(|it| it.what.contains("nearly full")).unwrap().fix
}

#[test]
fn old_copies_are_listed_and_come_first_when_space_is_short() {
    let what = "n3 has old copies of its files: /old (500 B)";
    expect_finding(add_copy, Severity::Advice, what, "run rm -r /old on n3");

    let mut survey = cluster();
    add_copy(&mut survey);
    let fix = remedy_for_low_disk(&mut survey);
    assert!(
        fix.starts_with("old copies") && fix.contains("missing, run rm -r /old on n3"),
        "{fix}"
    );
}

#[test]
fn a_copy_that_may_have_the_best_data_is_kept() {
    let doubts: [fn(&mut Survey); 5] = [
        |survey| survey.members[2].is_learner = true,
        |survey| make_unreachable(survey, 1, "connection refused"),
        |survey| each(survey, |index, answer| answer.is_lagging = index == 2),
        |survey| each(survey, |_, answer| answer.status.leader = 0),
        |survey| third(survey).backups.lost_writes.push(LostWrites::default()),
    ];
    for doubt in doubts {
        let mut survey = cluster();
        add_copy(&mut survey);
        doubt(&mut survey);
        assert!(survey.findings().pop().unwrap().fix.starts_with("keep them"));
        assert!(remedy_for_low_disk(&mut survey).contains("save them to another disk"));
    }
}
