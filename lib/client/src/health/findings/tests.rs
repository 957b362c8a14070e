//! Tests each rule on a cluster with one problem, and all of them on one without.

mod copies;
mod network;
mod old_copies;

use proto::etcdserverpb::{ResponseHeader, StatusResponse};

use super::{Finding, Severity, State};
use crate::health::{
    ClockOffset, Diagnosis, Disk, Member, MemberAnswer, MemberMetrics, Survey, UnreachableEndpoint,
    Wear,
};
use crate::transport::Certificate;

const DAY: i64 = 24 * 3600;
const NOW: i64 = 1_800_000_000;

/// Three members of kvd without problems, on a network of their own.
fn cluster() -> Survey {
    let members = (1..=3).map(|id| Member {
        id,
        name: format!("n{id}"),
        is_learner: false,
        peer_urls: vec![format!("http://10.0.0.{id}:2380")],
        answer: Ok(answer(id)),
    });
    Survey { members: members.collect(), now: NOW, ..Survey::default() }
}

fn answer(member_id: u64) -> MemberAnswer {
    let metrics = MemberMetrics {
        repairs: Default::default(),
        old_copies: Vec::new(),
        unreachable_peers: Vec::new(),
        leader_priority: 0.0,
        sightings: Vec::new(),
        standbys: Vec::new(),
        backups: Default::default(),
        wear: Some(Wear { written: 1e11, per_day: Some(4e8), endurance: Some(1e13) }),
        notify_error: None,
        certificate_lifetime: None,
        revocation_list_error: None,
        has_force_new_cluster: false,
        is_log_on_btrfs: false,
        is_kvd: true,
        kvd_version: None,
        fsync_p99: Some(0.004),
        fsync_p999: Some(0.03),
        stall: 0.0,
        election_timeout: Some(1.0),
        elections: 1.0,
        uptime: 36_000.0,
        recent_elections: None,
        connected_peers: Vec::new(),
        lost_data: None,
        diverged_peers: Vec::new(),
        last_entry: Some((2, 1000)),
        successors: Vec::new(),
        awaited: Vec::new(),
        lost_address: None,
        history_bytes: Some(20 << 20),
        history_reach: None,
        is_history_full: false,
        disk: Some(Disk { free: 9e9, size: 32e9, reserve: 256e6 }),
    };
    MemberAnswer {
        endpoint: format!("http://10.0.0.{member_id}:2379"),
        header: ResponseHeader { cluster_id: 9, member_id, revision: 700, raft_term: 2 },
        status: StatusResponse {
            version: "3.6.16".into(),
            db_size: 90 << 20,
            db_size_in_use: 80 << 20,
            db_size_quota: 2 << 30,
            leader: 1,
            raft_index: 1000,
            raft_applied_index: 1000,
            ..StatusResponse::default()
        },
        is_lagging: false,
        read: None,
        certificate: None,
        peer_certificate: None,
        clock: Some(ClockOffset { min_offset: -1, max_offset: 1 }),
        metrics: Ok(metrics),
    }
}

fn make_unreachable(survey: &mut Survey, index: usize, reason: &str) {
    let endpoint = format!("http://10.0.0.{}:2379", index + 1);
    survey.members[index].answer = Err(UnreachableEndpoint {
        endpoint,
        cause: Diagnosis::new(reason, "start kvd there, or pass other --endpoints"),
    });
}

fn each(survey: &mut Survey, change: impl Fn(usize, &mut MemberAnswer)) {
    for (index, member) in survey.members.iter_mut().enumerate() {
        if let Ok(answer) = &mut member.answer {
            change(index, answer);
        }
    }
}

/// Checks that a change causes this finding only, and that its fix contains a text.
#[track_caller]
fn expect_finding(change: impl Fn(&mut Survey), severity: Severity, what: &str, fix: &str) {
    let mut survey = cluster();
    change(&mut survey);
    let findings = survey.findings();
    let [finding] = findings.as_slice() else { panic!("not one finding: {findings:#?}") };
    assert_eq!((finding.severity, finding.what.as_str()), (severity, what));
    assert!(finding.fix.contains(fix), "no {fix:?} in {finding:#?}");
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    let survey = cluster();
    assert_eq!(survey.findings(), []);
    assert_eq!(survey.state(&[]), State::Good);
    assert_eq!(Survey::default().state(&[]), State::Down);
}

#[test]
fn unreachable_members_are_reported() {
    let (urgent, warning) = (Severity::Urgent, Severity::Warning);
    expect_finding(
        |survey| make_unreachable(survey, 2, "connection refused"),
        urgent,
        "n3 does not answer at http://10.0.0.3:2379: connection refused",
        "systemctl start kvd on n3; if it stops by itself, read its log first, because it may have the best \
         data; if it is lost permanently: kvctl member remove 3, then kvctl member \
         add n3 --peer-urls http://10.0.0.3:2380",
    );
    expect_finding(
        |survey| {
            make_unreachable(survey, 2, "connection refused");
            each(survey, |_, answer| answer.metrics.as_mut().unwrap().lost_data = Some(3));
        },
        urgent,
        "n3 has stopped: its disk has lost acknowledged writes",
        "kvctl member remove 3, then kvctl member add n3 --peer-urls http://10.0.0.3:2380",
    );
    expect_finding(
        |survey| each(survey, |index, answer| answer.status.leader *= u64::from(index != 1)),
        urgent,
        "n2 has no leader, while other members have one",
        "check that it reaches n1",
    );
    expect_finding(
        |survey| each(survey, |_, answer| answer.status.leader = 0),
        urgent,
        "the cluster has no leader",
        "kvctl member list",
    );
    expect_finding(
        |survey| {
            each(survey, |index, answer| {
                answer.is_lagging = index == 2;
                answer.status.raft_applied_index -= 400 * u64::from(index == 2);
            });
        },
        warning,
        "n3 has been 400 log entries behind for more than a second",
        "kvctl status",
    );
}

#[test]
fn without_a_quorum_the_fix_is_to_start_the_members() {
    let mut survey = cluster();
    make_unreachable(&mut survey, 1, "connection refused");
    make_unreachable(&mut survey, 2, "connection refused");
    each(&mut survey, |_, answer| answer.status.leader = 0);
    let findings = survey.findings();
    assert_eq!(survey.state(&findings), State::Down);
    assert_eq!(findings[0].what, "the cluster has no leader");
    assert!(findings[0].fix.starts_with("run systemctl start kvd on n2 and n3; "), "{findings:#?}");
    assert_eq!(findings.len(), 3, "{findings:#?}");
}

#[test]
fn abnormal_members_are_reported() {
    expect_finding(
        |survey| {
            survey.members[0].name.clear();
            each(survey, |_, answer| answer.status.leader = 2);
            make_unreachable(survey, 0, "it has not published a client URL");
        },
        Severity::Warning,
        "the member 1 at http://10.0.0.1:2380 was added and has never started",
        "kvctl member remove 1",
    );
    expect_finding(
        |survey| {
            each(survey, |index, answer| answer.status.version = format!("3.{}.9", 6 + 2 * index))
        },
        Severity::Warning,
        "not all members run 3.10.9: n1 (3.6.9) and n2 (3.8.9)",
        "one after the other",
    );
    let mut survey = cluster();
    survey.members[2].is_learner = true;
    let findings = survey.findings();
    let found: Vec<_> = findings.iter().map(|f| (f.severity, f.what.as_str())).collect();
    assert_eq!(
        found,
        [
            (Severity::Warning, "n3 has caught up with the leader and is still a learner"),
            (Severity::Advice, "an even number of voting members: 2")
        ]
    );
    assert_eq!(findings[0].fix, "kvctl member promote 3");
    // Advice does not affect the state.
    assert_eq!(survey.state(&findings[1..]), State::Good);
}

#[test]
fn a_promotion_is_advised_only_if_the_leader_would_accept_it() {
    for (applied, is_advised) in [(899, false), (900, true)] {
        let mut survey = cluster();
        survey.members[2].is_learner = true;
        survey.members[2].answer.as_mut().unwrap().status.raft_applied_index = applied;
        let fixes: Vec<_> = survey.findings().into_iter().map(|finding| finding.fix).collect();
        assert_eq!(fixes.contains(&"kvctl member promote 3".into()), is_advised, "{fixes:?}");
    }
}

#[test]
fn exceeded_quotas_are_reported() {
    let alarmed = |survey: &mut Survey| {
        each(survey, |_, answer| answer.status.errors = vec!["memberID:2 alarm:NOSPACE ".into()]);
    };
    let what = "NOSPACE: n2 has reached its quota";
    expect_finding(alarmed, Severity::Urgent, what, "kvctl compaction 700; if that is not enough");
    // No request shows whether a member uses etcd's rule for the quota.
    expect_finding(
        alarmed,
        Severity::Urgent,
        what,
        "with --strict-etcd-quota, end it with kvctl alarm disarm",
    );
    let restored = |survey: &mut Survey| {
        each(survey, |_, answer| answer.status.errors = vec!["memberID:7 alarm:NOSPACE ".into()]);
    };
    let of_no_member = "NOSPACE: the alarm is for 7, which is not a member";
    expect_finding(restored, Severity::Urgent, of_no_member, "kvctl alarm disarm");
    let etcd = |survey: &mut Survey| {
        each(survey, |_, answer| answer.metrics.as_mut().unwrap().is_kvd = false);
    };
    let both = |survey: &mut Survey| {
        alarmed(survey);
        etcd(survey);
    };
    let fix = "kvctl compaction 700 && kvctl defrag --cluster && kvctl alarm disarm";
    expect_finding(both, Severity::Urgent, what, fix);

    // kvd's file is a cache, whose size does not count.
    let grown = |survey: &mut Survey| each(survey, |_, answer| answer.status.db_size = 1900 << 20);
    let mut survey = cluster();
    grown(&mut survey);
    assert_eq!(survey.findings(), []);
    etcd(&mut survey);
    let found = survey.findings();
    assert_eq!(found[0].what, "92 % of the quota is used: 2.0 GB of 2.1 GB at n3");
    assert!(found[0].fix.starts_with("kvctl defrag --cluster; "), "{found:#?}");
    assert_eq!(found[1].what, "n1 uses only 84 MB of its database file of 2.0 GB");
    assert!(
        found[1].fix.starts_with("kvctl --endpoints=http://10.0.0.1:2379 defrag"),
        "{found:#?}"
    );
}

#[test]
fn an_uncompacted_history_is_reported() {
    let history = |bytes: i64| {
        move |survey: &mut Survey| {
            each(survey, |index, answer| {
                let metrics = answer.metrics.as_mut().unwrap();
                metrics.history_bytes = Some(bytes + index as i64);
            });
        }
    };
    let what = "old versions of keys take 25 % of the quota: 537 MB at n3";
    let fix = "kvctl compaction 700; Kubernetes compacts by itself";
    expect_finding(history(512 << 20), Severity::Warning, what, fix);
    let without_quota = |survey: &mut Survey| {
        history(512 << 20)(survey);
        each(survey, |_, answer| answer.status.db_size_quota = 0);
    };
    expect_finding(without_quota, Severity::Warning, what, "--auto-compaction-retention=1h");
    let mut survey = cluster();
    history(500 << 20)(&mut survey);
    assert_eq!(survey.findings(), []);
}

#[test]
fn nearly_full_disks_are_reported() {
    let free = |free: f64| {
        move |survey: &mut Survey| {
            each(survey, |index, answer| {
                let disk = answer.metrics.as_mut().unwrap().disk.as_mut().unwrap();
                disk.free = if index == 1 { free } else { disk.free };
            });
        }
    };
    let low = "the disk of n2 is nearly full: 300 MB are free";
    expect_finding(free(300e6), Severity::Warning, low, "journalctl --vacuum-size");
    let full = |survey: &mut Survey| {
        free(200e6)(survey);
        let error = "etcdserver: disk is nearly full, writes are refused";
        each(survey, |index, answer| {
            answer.status.errors =
                Some(error.to_owned()).filter(|_| index == 1).into_iter().collect();
        });
    };
    let what = "the disk of n2 is full: 200 MB are free";
    expect_finding(full, Severity::Urgent, what, "kvctl compaction 700, or delete keys");
    // Without metrics, the status shows that the disk is full.
    let mut survey = cluster();
    full(&mut survey);
    each(&mut survey, |_, answer| answer.metrics = Err("no answer".into()));
    assert_eq!(survey.findings()[0].what, "the disk of n2 is full");
    assert_eq!(survey.alarms(), Vec::<&str>::new());
}

#[test]
fn slow_disks_and_frequent_elections_are_reported() {
    let slow = |survey: &mut Survey| {
        each(survey, |index, answer| {
            answer.metrics.as_mut().unwrap().fsync_p99 = Some(0.08 * index as f64);
        });
    };
    let what = "slow disk: high 99th percentile of the log's fsync time at n3 (160 ms)";
    expect_finding(slow, Severity::Warning, what, "kvutl disk-test");
    let slowest = |survey: &mut Survey| {
        each(survey, |index, answer| {
            answer.metrics.as_mut().unwrap().fsync_p999 = Some(0.25 * index as f64);
        });
    };
    let what = "the slowest fsyncs of n3 take 500 ms, and its election timeout is 1000 ms";
    expect_finding(slowest, Severity::Warning, what, "--election-timeout=1300 ");
    let frequent_elections = |survey: &mut Survey| {
        each(survey, |index, answer| {
            answer.metrics.as_mut().unwrap().elections = 20.0 * (1 + index) as f64;
        });
    };
    let what = "n3 has seen 60 new leaders in 10 hours";
    expect_finding(frequent_elections, Severity::Warning, what, "--election-timeout");
}

fn certificate(days: i64) -> Certificate {
    Certificate {
        subject: "CN=x".into(),
        issuer: "CN=ca".into(),
        begins: NOW - DAY,
        ends: NOW + days * DAY,
    }
}

#[test]
fn expiring_certificates_are_reported() {
    let of_one = |days: i64| {
        move |survey: &mut Survey| {
            each(survey, |index, answer| {
                answer.certificate = Some(certificate(if index == 1 { days } else { 300 }));
            });
        }
    };
    let soon = "the certificate of n2 expires in 20 days (2027-02-04)";
    expect_finding(of_one(20), Severity::Warning, soon, "kubeadm certs renew");
    let very_soon = "the certificate of n2 expires in 3 days (2027-01-18)";
    expect_finding(of_one(3), Severity::Urgent, very_soon, "--cert-file");
    let own = |survey: &mut Survey| survey.client_certificate = Some(certificate(-1));
    let what = "the certificate of --cert, CN=x, expired on 2027-01-14";
    expect_finding(own, Severity::Urgent, what, "issue a new one");
    // An authority may expire if another one remains valid.
    let mut survey = cluster();
    survey.authorities = vec![certificate(2), certificate(2000)];
    assert_eq!(survey.findings(), []);
    survey.authorities.pop();
    assert_eq!(survey.findings()[0].severity, Severity::Urgent);
}

#[test]
fn clock_differences_are_reported() {
    let apart = |survey: &mut Survey| {
        each(survey, |index, answer| {
            let ahead = if index == 0 { 600 } else { 0 };
            answer.clock = Some(ClockOffset { min_offset: ahead - 1, max_offset: ahead + 1 });
        });
    };
    let what = "the clock of n1 is 10 minutes ahead of that of n2";
    expect_finding(apart, Severity::Warning, what, "timedatectl");
    // Without TLS, this machine's clock does not matter.
    let mut survey = cluster();
    each(&mut survey, |_, answer| {
        answer.clock = Some(ClockOffset { min_offset: 99, max_offset: 101 })
    });
    assert_eq!(survey.findings(), []);
    each(&mut survey, |_, answer| answer.certificate = Some(certificate(300)));
    let found: Vec<Finding> = survey.findings();
    assert_eq!(found[0].what, "the clock of n3 is 99 seconds ahead of that of this machine");
}

#[test]
fn unprotected_endpoints_are_reported() {
    let open = |survey: &mut Survey| survey.auth_enabled = Some(false);
    let what = "every client can read and change all keys at http://10.0.0.1:2379, \
                http://10.0.0.2:2379 and http://10.0.0.3:2379";
    expect_finding(open, Severity::Warning, what, "--client-cert-auth");
    let local = ["http://127.0.0.1:2379", "https://[::1]:2379", "localhost:2379"];
    let open_locally = |survey: &mut Survey| {
        open(survey);
        each(survey, |index, answer| answer.endpoint = local[index].into());
    };
    let what = format!("any web page can reach {}, {} and {}", local[0], local[1], local[2]);
    expect_finding(open_locally, Severity::Advice, &what, "kvctl auth enable");
    for change in [
        |survey: &mut Survey| survey.auth_enabled = Some(true),
        |survey: &mut Survey| survey.auth_enabled = None,
        |survey: &mut Survey| survey.client_certificate = Some(certificate(300)),
        |survey: &mut Survey| each(survey, |_, answer| answer.endpoint = "unix://kvd.sock".into()),
    ] {
        let mut survey = cluster();
        open(&mut survey);
        change(&mut survey);
        assert_eq!(survey.findings(), []);
    }
}

#[test]
fn a_card_is_worn_by_its_total_or_by_its_rate() {
    for (written, per_day, text) in [
        (
            8e12,
            4e8,
            "8.0 TB written, 400 MB a day; 80 % of 10 TB are used, the rest lasts 14 years",
        ),
        (
            2e12,
            1e11,
            "2.0 TB written, 100 GB a day; 20 % of 10 TB are used, the rest lasts 80 days",
        ),
    ] {
        let wear = Wear { written, per_day: Some(per_day), endurance: Some(1e13) };
        let worn = |survey: &mut Survey| {
            let answer = survey.members[1].answer.as_mut().unwrap();
            answer.metrics.as_mut().unwrap().wear = Some(wear);
        };
        let what = format!("the card of n2 is wearing out: {text}");
        expect_finding(worn, Severity::Warning, &what, "kvctl member remove 2");
    }
}

#[test]
fn a_log_on_btrfs_gets_advice() {
    let on_btrfs = |survey: &mut Survey| {
        let answer = survey.members[1].answer.as_mut().unwrap();
        answer.metrics.as_mut().unwrap().is_log_on_btrfs = true;
    };
    expect_finding(on_btrfs, Severity::Advice, "the log of n2 is on btrfs", "--wal-dir");
}

#[test]
fn a_member_without_a_report_counts_as_running() {
    let mut survey = cluster();
    make_unreachable(&mut survey, 1, "it sends no report");
    make_unreachable(&mut survey, 2, "it sends no report");
    survey.without_report = vec![2, 3];
    assert_eq!(survey.findings(), []);
    assert!(survey.headline().contains("3 of 3 members answer"));
}

#[test]
fn peer_certificates_count_and_those_that_renew_themselves_only_when_late() {
    let ending = |days| Certificate {
        subject: String::new(),
        issuer: String::new(),
        begins: 0,
        ends: NOW + days * DAY,
    };
    let change = |survey: &mut Survey, lifetime_days: Option<f64>| {
        let answer = survey.members[0].answer.as_mut().unwrap();
        (answer.certificate, answer.peer_certificate) = (Some(ending(300)), Some(ending(10)));
        answer.metrics.as_mut().unwrap().certificate_lifetime =
            lifetime_days.map(|days| days * DAY as f64);
    };
    let what = "the peer certificate of n1 expires in 10 days (2027-01-25)";
    expect_finding(|survey| change(survey, None), Severity::Warning, what, "--peer-cert-file");
    expect_finding(
        |survey| change(survey, Some(365.0)),
        Severity::Warning,
        what,
        "has not renewed",
    );
    let mut survey = cluster();
    change(&mut survey, Some(30.0));
    assert_eq!(survey.findings(), []);
}

#[test]
fn versions_of_kvd_are_compared() {
    let change = |survey: &mut Survey| {
        each(survey, |index, answer| {
            let version = if index == 0 { "0.9.0" } else { "0.10.0" };
            answer.metrics.as_mut().unwrap().kvd_version = Some(version.into());
        });
    };
    expect_finding(
        change,
        Severity::Warning,
        "not all members run 0.10.0: n1 (0.9.0)",
        "upgrade n1",
    );
}

#[test]
fn a_corrupt_alarm_of_the_whole_cluster_is_explained() {
    let change = |survey: &mut Survey| {
        each(survey, |_, answer| answer.status.errors = vec!["alarm:CORRUPT".into()]);
    };
    let what = "CORRUPT: the members' data differ, and no majority agrees";
    expect_finding(change, Severity::Urgent, what, "restore the cluster");
}

/// Only members that `kvd init` or `kvd join` has set up report this metric.
fn set_up_by_init(survey: &mut Survey) {
    each(survey, |_, answer| {
        answer.metrics.as_mut().unwrap().certificate_lifetime = Some(365.0 * DAY as f64);
    });
}

#[test]
fn the_fix_for_a_corrupt_member_depends_on_the_cluster() {
    for (id, is_from_init, title, fix) in [
        (2, false, "n2", "kvctl member remove 2, then kvctl member add n2 "),
        (2, true, "n2", "kvctl member replace n2, then the line that it prints"),
        (7, false, "a member", "equal hashes: kvctl alarm disarm"),
    ] {
        let change = |survey: &mut Survey| {
            let alarm = format!("memberID:{id} alarm:CORRUPT");
            each(survey, |_, answer| answer.status.errors = vec![alarm.clone()]);
            if is_from_init {
                set_up_by_init(survey);
            }
        };
        let what = format!("CORRUPT: the data of {title} differ from the others'");
        expect_finding(change, Severity::Urgent, &what, fix);
    }
}

#[test]
fn a_worn_card_is_copied_if_the_others_have_no_quorum() {
    for count in [1, 2] {
        let mut survey = cluster();
        survey.members.truncate(count);
        let answer = survey.members[0].answer.as_mut().unwrap();
        answer.metrics.as_mut().unwrap().wear =
            Some(Wear { written: 9e12, per_day: None, endurance: Some(1e13) });
        let fix = survey.findings().remove(0).fix;
        assert!(fix.contains("to the new card (cp -a)") && !fix.contains("kvctl member"), "{fix}");
    }
}

#[test]
fn one_of_two_voters_is_replaced_after_a_recovery() {
    for (is_from_init, add) in
        [(false, "which prints the next steps"), (true, "then the line that it prints")]
    {
        let mut survey = cluster();
        survey.members.truncate(2);
        make_unreachable(&mut survey, 1, "connection refused");
        each(&mut survey, |_, answer| answer.metrics.as_mut().unwrap().lost_data = Some(2));
        each(&mut survey, |_, answer| answer.status.leader = 0);
        if is_from_init {
            set_up_by_init(&mut survey);
        }
        let fix = survey.findings().remove(0).fix;
        assert!(fix.contains(&format!("kvd recover on n1, {add}")), "{fix}");
    }
}

#[test]
fn missing_backups_are_reported_only_if_all_running_members_say_so() {
    let with = |is_enabled: [Option<bool>; 3], is_expected| {
        let mut survey = cluster();
        each(&mut survey, |index, answer| {
            let backups = &mut answer.metrics.as_mut().unwrap().backups;
            (backups.is_enabled, backups.is_expected) = (is_enabled[index], is_expected);
        });
        survey
            .findings()
            .into_iter()
            .map(|it| (it.severity, it.topic.is_some()))
            .collect::<Vec<_>>()
    };
    assert_eq!(with([Some(false); 3], false), [(Severity::Advice, false)]);
    assert_eq!(with([Some(false); 3], true), [(Severity::Warning, true)]);
    assert_eq!(with([Some(false), Some(false), Some(true)], true), []);
    assert_eq!(with([Some(false), Some(false), None], true), [], "an older kvd may make them");
}

/// Each letter is a member: it answers with a `l`eader or with `n`one, `t`LS with it fails, or it is `d`own.
#[test]
fn the_quorum_is_not_called_lost_while_members_that_refuse_tls_may_have_it() {
    for (members, is_lost, is_separated) in [
        ("ntt", false, true),
        ("ltt", false, true),
        ("ltd", false, true),
        ("llt", false, false),
        ("ntd", true, false),
        ("ndd", true, false),
        ("nt", true, false),
    ] {
        let mut survey = cluster();
        survey.members.truncate(members.len());
        for (index, state) in members.chars().enumerate() {
            if "td".contains(state) {
                make_unreachable(&mut survey, index, "a reason");
            }
            match &mut survey.members[index].answer {
                Ok(answer) => answer.status.leader = u64::from(state == 'l'),
                Err(unreachable) => unreachable.cause.is_tls_failure = state == 't',
            }
        }
        let text = format!("{:?}", survey.findings());
        assert_eq!(text.contains("the quorum is lost: "), is_lost, "{members}: {text}");
        assert_eq!(text.contains("the cluster has no leader"), is_lost, "{members}: {text}");
        assert_eq!(text.contains("check the clock of n1"), is_separated, "{members}: {text}");
        let leader = crate::health::Topic { name: "leader".into(), member: None };
        assert_eq!(survey.has_data_for(&leader), members != "ntt", "{members}");
    }
}

#[test]
fn a_cluster_that_serves_reads_is_never_called_lost() {
    for (out_of_reach, expected) in
        [(vec![2, 3], "n2 runs, but this machine cannot reach it"), (vec![], "n2 does not answer")]
    {
        let mut survey = Survey { is_serving: true, out_of_reach, ..cluster() };
        make_unreachable(&mut survey, 1, "connection refused");
        make_unreachable(&mut survey, 2, "the connection attempt timed out");
        let findings = survey.findings();
        assert!(findings[0].what.starts_with(expected), "{findings:#?}");
        assert!(findings.iter().all(|it| it.severity == Severity::Warning), "{findings:#?}");
        let text = format!("{findings:?}");
        for harmful in ["is lost", "restore", "new cluster", "member remove", "kvd recover"] {
            assert!(!text.contains(harmful), "{harmful}: {text}");
        }
    }
}

#[test]
fn every_remedy_for_a_lost_quorum_first_asks_for_a_look_from_another_machine() {
    let mut survey = cluster();
    make_unreachable(&mut survey, 1, "the connection attempt timed out");
    make_unreachable(&mut survey, 2, "the connection attempt timed out");
    each(&mut survey, |_, answer| answer.status.leader = 0);
    let fixes: String = survey.findings().into_iter().map(|Finding { fix, .. }| fix).collect();
    for last_resort in ["kvd recover", "kvd restore"] {
        assert!(
            fixes.find("may be cut off").unwrap() < fixes.find(last_resort).unwrap(),
            "{fixes}"
        );
    }
}

#[test]
fn elections_of_kvd_are_judged_by_the_last_minutes() {
    let set = |survey: &mut Survey, recent| {
        each(survey, |_, answer| {
            let metrics = answer.metrics.as_mut().unwrap();
            (metrics.elections, metrics.recent_elections) = (500.0, Some(recent));
        });
    };
    let mut calm = cluster();
    set(&mut calm, 5.0);
    assert_eq!(calm.findings(), []);
    let what = "n3 has seen 6 new leaders in 15 minutes";
    expect_finding(|it| set(it, 6.0), Severity::Warning, what, "--election-timeout");
}

#[test]
fn remedies_name_settings_as_the_users_of_kvd_init_write_them() {
    let change = |survey: &mut Survey| {
        set_up_by_init(survey);
        each(survey, |_, answer| answer.metrics.as_mut().unwrap().fsync_p999 = Some(0.5));
    };
    let what = "the slowest fsyncs of n3 take 500 ms, and its election timeout is 1000 ms";
    expect_finding(
        change,
        Severity::Warning,
        what,
        "set \"election-timeout: 1300\" on all members",
    );
    expect_finding(change, Severity::Warning, what, "/etc/kvd/kvd.yaml");
}
