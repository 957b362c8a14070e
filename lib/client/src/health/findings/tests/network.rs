//! Tests the rules about addresses and reads.

use super::*;

fn answer_of(survey: &mut Survey, index: usize) -> &mut MemberAnswer {
    survey.members[index].answer.as_mut().unwrap()
}

fn lose_address(survey: &mut Survey) {
    set_up_by_init(survey);
    let answer = answer_of(survey, 2);
    answer.status.leader = 0;
    answer.metrics.as_mut().unwrap().lost_address = Some("10.0.0.3".into());
}

#[test]
fn a_changed_address_is_reported_with_its_command() {
    let what = "n3 no longer has its address 10.0.0.3";
    expect_finding(lose_address, Severity::Urgent, what, "run sudo kvd init on n3");

    let mut survey = cluster();
    lose_address(&mut survey);
    assert!(!survey.findings()[0].fix.contains("--peers"));
    make_unreachable(&mut survey, 0, "no route to host");
    make_unreachable(&mut survey, 1, "no route to host");
    let first = &survey.findings()[0];
    assert!(first.what == what && first.fix.contains("sudo kvd init --peers"), "{first:?}");
}

#[test]
fn a_member_that_may_have_moved_is_not_simply_replaced() {
    let change = |survey: &mut Survey| {
        set_up_by_init(survey);
        make_unreachable(survey, 2, "no route to host");
    };
    let what = "n3 does not answer at http://10.0.0.3:2379: no route to host";
    expect_finding(change, Severity::Urgent, what, "sudo kvd init on n3; if it is lost");
}
