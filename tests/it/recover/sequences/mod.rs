//! Recoveries in random order on four machines, so that each meets what the earlier ones have left behind:
//! old data, old members, and the backups of several clusters. `SEED=N` repeats the order of a run.

mod advice;
mod writer;

use std::collections::BTreeSet;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use self::writer::{Write, Writer};
use super::certificates::{gets_in, issue};
use super::*;
use crate::join::free_address;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Clone, Copy, Debug)]
enum Step {
    /// All members die, and a voter is recovered.
    Recover,
    /// All members die, and a standby is recovered.
    FailOver,
    /// All members die, and any machine restores an earlier revision from the backups.
    Restore,
    /// A machine with the data of an earlier cluster joins.
    Rejoin,
    /// All machines with the data of an earlier cluster run for a while.
    OldMembersReturn,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Voter,
    Standby,
    /// Stopped, with the data of an earlier cluster.
    Former,
}

struct Machine {
    name: &'static str,
    member: Member,
    role: Role,
}

struct World {
    writer: Writer,
    machines: Vec<Machine>,
    work_dir: WorkDir,
    random: StdRng,
    /// From the first cluster to the current one.
    cluster_ids: Vec<u64>,
    /// The keys of acknowledged writes that a recovery was allowed to drop.
    given_up: BTreeSet<String>,
    /// `phone-N` is valid, and those with lower numbers are revoked.
    phones: usize,
    /// The `kvd join` line of the last recovery, until a machine has used it.
    printed_join: Option<String>,
}

#[test]
#[ignore = "slow"]
fn recoveries_in_any_order_keep_data_access_and_revocations() {
    let given = std::env::var("SEED").ok().map(|seed| seed.parse().expect("SEED is a number"));
    let mut world = World::new(given.unwrap_or_else(harness::random_seed));

    let mut steps =
        [Step::Recover, Step::FailOver, Step::Restore, Step::Rejoin, Step::OldMembersReturn]
            .repeat(2);
    steps.shuffle(&mut world.random);
    while let Some(position) = steps.iter().position(|step| world.allows(*step)) {
        world.take(steps.remove(position));
        world.check_keys();
        world.check_certificates();
    }
}

impl World {
    /// Starts three voters and a standby, which share a backup target.
    fn new(seed: u64) -> Self {
        let work_dir = WorkDir::new();
        fs::create_dir(work_dir.path().join("backups")).unwrap();
        let first = work_dir.start(NAMES[0], "init --backup-to backups");
        let cluster_id = header(&first)["cluster_id"].as_u64().unwrap();
        issue(&work_dir, &first, "writer", "writer");
        issue(&work_dir, &first, "phone-0", "phone-0");

        let authority = work_dir.path().join("ca.crt");
        fs::copy(first.data_dir.join("pki/ca.crt"), &authority).unwrap();
        let certificate = work_dir.path().join("writer/writer");
        let mut world = Self {
            writer: Writer::start(&first.address, &authority, &certificate),
            machines: vec![Machine { name: NAMES[0], member: first, role: Role::Voter }],
            work_dir,
            random: StdRng::seed_from_u64(seed),
            cluster_ids: vec![cluster_id],
            given_up: BTreeSet::new(),
            phones: 0,
            printed_join: None,
        };
        for (name, role) in NAMES[1..].iter().zip([Role::Voter, Role::Voter, Role::Standby]) {
            let member = world.join(name, &free_address(), role);
            world.machines.push(Machine { name, member, role });
        }
        world
    }

    fn with_role(&self, role: Role) -> Vec<usize> {
        (0..self.machines.len()).filter(|&index| self.machines[index].role == role).collect()
    }

    fn draw(&mut self, role: Role) -> usize {
        *self.with_role(role).choose(&mut self.random).expect("the step is allowed")
    }

    fn voter(&self) -> &Member {
        &self.machines[self.with_role(Role::Voter)[0]].member
    }

    fn cluster_id(&self) -> u64 {
        *self.cluster_ids.last().unwrap()
    }

    fn allows(&self, step: Step) -> bool {
        let has = |role| !self.with_role(role).is_empty();
        match step {
            Step::Recover | Step::Restore => true,
            Step::FailOver => has(Role::Standby) || has(Role::Former),
            Step::Rejoin | Step::OldMembersReturn => has(Role::Former),
        }
    }

    #[expect(clippy::print_stderr, reason = "the steps belong to the output of the test")]
    fn take(&mut self, step: Step) {
        eprintln!("{step:?}");
        match step {
            Step::Recover => self.recover(Role::Voter),
            Step::FailOver => {
                if self.with_role(Role::Standby).is_empty() {
                    self.rejoin(Role::Standby);
                }
                self.recover(Role::Standby);
            }
            Step::Restore => self.restore(),
            Step::Rejoin => self.rejoin(Role::Voter),
            Step::OldMembersReturn => self.let_old_members_return(),
        }
    }

    fn recover(&mut self, role: Role) {
        let index = self.draw(role);
        let refusal = check(&self.work_dir, self.machines[index].name).unwrap_err();
        assert!(refusal.contains("still has a quorum"), "{refusal}");

        // Everything up to this write must survive. Later ones may not have reached the survivor.
        self.replace_phone();
        self.writer.next_write(self.cluster_id());
        let replicated = self.writer.next_write(self.cluster_id());
        self.wait_for_key(&self.machines[index].member, &replicated);

        let output = self.rebuild_on(index, "recover --yes");
        let revision = output.lines().find_map(|line| line.strip_prefix("  Revision "));
        let revision: i64 = revision.expect(&output).trim().parse().unwrap();
        assert!(revision >= replicated.revision, "{replicated:?}\n{output}");
        self.give_up_writes_after(replicated.cluster_id, revision);
    }

    fn restore(&mut self) {
        self.voter().kvctl("backups now");
        self.writer.next_write(self.cluster_id());
        let goal = self.writer.next_write(self.cluster_id());

        // The revocation comes after the revision that is restored.
        self.replace_phone();
        self.voter().kvctl("backups now");
        let restore =
            format!("restore backups --cluster {:x} --revision {}", goal.cluster_id, goal.revision);
        let probe = format!("{restore} --output probe-{}.db", goal.revision);
        wait("the WAL is archived", || run_kvd(self.work_dir.path(), &probe).ok());

        let index = rand::Rng::random_range(&mut self.random, 0..self.machines.len());
        self.rebuild_on(index, &restore);
        self.give_up_writes_after(goal.cluster_id, goal.revision);
    }

    /// Kills all members, and runs a command that makes one machine a new cluster. Returns its output.
    fn rebuild_on(&mut self, index: usize, command: &str) -> String {
        for machine in &mut self.machines {
            machine.member.kill();
            machine.role = Role::Former;
        }
        let machine = &mut self.machines[index];
        let output = rebuild(&self.work_dir, machine.name, &mut machine.member, command);
        machine.role = Role::Voter;
        self.writer.point_at(&machine.member.address);

        let cluster_id = header(&machine.member)["cluster_id"].as_u64().unwrap();
        assert!(!self.cluster_ids.contains(&cluster_id), "{output}");
        self.cluster_ids.push(cluster_id);

        let first = self.writer.next_write(cluster_id);
        let writes = self.writer.acknowledged();
        let earlier = writes.iter().filter(|write| write.cluster_id != cluster_id);
        assert!(earlier.map(|write| write.revision).max().unwrap() < first.revision, "{output}");

        let valid = format!("remain valid: phone-{}, writer.", self.phones);
        assert!(output.contains(&valid), "{output}");
        let join = output.lines().find_map(|line| line.split_once("kvd join "));
        self.printed_join = Some(format!("join {}", join.expect(&output).1));
        output
    }

    fn give_up_writes_after(&mut self, cluster_id: u64, revision: i64) {
        let writes = self.writer.acknowledged().into_iter();
        let later = writes.filter(|it| it.cluster_id == cluster_id && it.revision > revision);
        self.given_up.extend(later.map(|write| write.key));
    }

    fn rejoin(&mut self, role: Role) {
        let index = self.draw(Role::Former);
        let address = self.machines[index].member.address.clone();
        self.machines[index].member = self.join(self.machines[index].name, &address, role);
        self.machines[index].role = role;
    }

    fn join(&mut self, name: &'static str, address: &str, role: Role) -> Member {
        let printed = self.printed_join.take();
        let join = printed.unwrap_or_else(|| self.voter().join_command("member token create"));
        let is_standby = role == Role::Standby;
        let command = format!("{join} --yes --standby={is_standby} --backup-to backups");
        let member = self.work_dir.set_up(name, name, address, &command);

        self.wait_for_key(&member, &self.writer.next_write(self.cluster_id()));
        if role == Role::Voter {
            // A learner refuses this read.
            header(&member);
        }
        member
    }

    fn let_old_members_return(&mut self) {
        let former = self.with_role(Role::Former);
        for &index in &former {
            let Machine { name, member, .. } = &mut self.machines[index];
            let line = format!("--config-file {name}/kvd.yaml");
            *member = self.work_dir.spawn(name, name, &member.address, &line);
        }

        let doctor_says = |member: &Member, words: &str| {
            wait(&format!("doctor at {} says {words:?}", member.address), || {
                let report = String::from_utf8(member.try_kvctl("doctor").stdout).unwrap();
                let unwrapped = report.split_whitespace().collect::<Vec<_>>().join(" ");
                unwrapped.contains(words).then_some(())
            });
        };
        doctor_says(self.voter(), "is newer than cluster");
        for &index in &former {
            let older = format!("is older than cluster {:x}", self.cluster_id());
            doctor_says(&self.machines[index].member, &older);
        }

        // The new cluster goes on meanwhile.
        self.writer.next_write(self.cluster_id());
        for index in former {
            self.machines[index].member.kill();
        }
    }

    /// Issues the next certificate, and revokes the one before.
    fn replace_phone(&mut self) {
        let next = format!("phone-{}", self.phones + 1);
        issue(&self.work_dir, self.voter(), &next, &next);
        self.voter().kvctl(&format!("cert revoke phone-{}", self.phones));
        self.phones += 1;
    }

    fn wait_for_key(&self, member: &Member, write: &Write) {
        let get = format!("get {} --consistency s --keys-only", write.key);
        wait("the write is replicated", || (member.kvctl(&get) == write.key).then_some(()));
    }

    /// Every acknowledged write is there, except for exactly those that were given up.
    fn check_keys(&self) {
        let writes = self.writer.acknowledged();
        let listing = self.voter().kvctl(&format!("get {} --prefix --keys-only", writer::PREFIX));
        let present: BTreeSet<&str> = listing.lines().collect();
        for write in writes {
            let is_expected = !self.given_up.contains(&write.key);
            assert_eq!(present.contains(&*write.key), is_expected, "{write:?}");
        }
    }

    fn check_certificates(&self) {
        for index in self.with_role(Role::Voter) {
            for number in 0..=self.phones {
                let files = format!("phone-{number}/phone-{number}");
                let is_let_in = gets_in(&self.work_dir, &self.machines[index].member, &files);
                assert_eq!(is_let_in, number == self.phones, "{files}");
            }
        }
    }
}
