//! kvd and the real etcd must give the same answers to the same requests. This is the short run;
//! the long one is `cargo run -p kvd-tests --bin differential`.

use harness::differential::{Plan, run};
use harness::{Target, has_etcd};

/// Returns a plan with a fixed seed, because only long runs use other ones. `None` without a real
/// etcd.
fn plan(right: Target) -> Option<Plan> {
    has_etcd().then(|| Plan {
        left: Target::Etcd,
        right,
        right_args: Vec::new(),
        seed: 1,
        steps: 2000,
        shrink_runs_max: 20,
        progress: |_| {},
    })
}

#[test]
#[ignore = "slow"]
fn kvd_and_etcd_answer_random_requests_equally() {
    let Some(plan) = plan(Target::Kvd) else { return };
    match run(&plan).unwrap() {
        Ok(compared) => {
            for kind in [
                "put",
                "range",
                "del",
                "txn",
                "compact",
                "hashkv",
                "watch events",
                "lock",
                "campaign",
                "alarm",
                "members",
                "json",
            ] {
                assert!(compared.contains_key(kind), "no {kind} among {compared:?}");
            }
        }
        Err(difference) => panic!("seed {}: {difference}", plan.seed),
    }
}

/// Tests the comparison itself: an etcd with one other limit must be detected, and the difference
/// must be reduced to a few steps.
#[test]
fn a_server_with_another_limit_is_detected() {
    let Some(mut plan) = plan(Target::Etcd) else { return };
    plan.right_args = vec!["--max-txn-ops=6".to_owned()];
    let difference = run(&plan).unwrap().unwrap_err();
    assert!(difference.what.contains("too many operations"), "{difference}");
    assert!(difference.steps.len() <= 5, "{difference}");
}
