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

#[test]
fn a_voter_that_fails_reads_is_reported_whatever_its_status_says() {
    let fail = |survey: &mut Survey| answer_of(survey, 1).read = Some(Err("timeout".into()));
    let what = "n2 fails linearizable reads: timeout";
    expect_finding(fail, Severity::Urgent, what, "see the log of n2");

    let behind_firewall = |survey: &mut Survey| {
        fail(survey);
        answer_of(survey, 1).metrics.as_mut().unwrap().unreachable_peers = vec!["n1: why".into()];
    };
    expect_finding(behind_firewall, Severity::Urgent, what, "shows. n2 cannot reach n1: why");

    let without_leader = |survey: &mut Survey| {
        fail(survey);
        answer_of(survey, 1).status.leader = 0;
    };
    let what = "n2 has no leader, while other members have one";
    expect_finding(without_leader, Severity::Urgent, what, "firewall");
}

/// A load balancer has passed the status request to a member that is cut off, and a read to another.
#[test]
fn a_successful_read_outweighs_a_status_without_a_leader() {
    let mut survey = Survey { is_serving: true, ..cluster() };
    make_unreachable(&mut survey, 0, "the connection attempt timed out");
    make_unreachable(&mut survey, 1, "the connection attempt timed out");
    answer_of(&mut survey, 2).status.leader = 0;
    answer_of(&mut survey, 2).read = Some(Err("no leader".into()));

    let findings = survey.findings();
    assert_eq!(findings[0].what, "n3 fails linearizable reads: no leader");
    assert_eq!(survey.state(&findings), State::Warnings);
    let text = format!("{} {findings:?}", survey.headline());
    for wrong in ["is lost", "has no leader", "is no leader", "restore", "kvd recover"] {
        assert!(!text.contains(wrong), "{wrong}: {text}");
    }
}
