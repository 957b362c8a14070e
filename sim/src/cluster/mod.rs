//! The machines of a run, and the member on each of them.

mod end;
mod process;
mod supervisor;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use harness::Members;
use os::{Crash, DiskImage, Machine, Process};

use crate::ledger::Ledger;
use crate::plan::{MachinePlan, Plan};
pub use end::End;
pub use process::{BACKUP_DIR, DATA_DIR};
use process::{CLIENT_PORT, MemberOptions, PEER_PORT};

/// Shortest sync.
const SYNC_TIME_MIN: Duration = Duration::from_micros(100);

/// A handle: clones refer to the same cluster.
#[derive(Clone)]
pub struct Cluster {
    pub nodes: Rc<[Node]>,
    pub ledger: Ledger,
    /// Name and password of the clients, once authentication is enabled.
    user: Rc<RefCell<Option<(String, String)>>>,
}

/// A machine with its member.
pub struct Node {
    pub name: String,
    pub machine: Machine,
    pub membership: Cell<Membership>,
    pub damage: Cell<Damage>,
    pub is_paused: Cell<bool>,
    /// Number of processes that have ended because they had lost data.
    pub noticed_losses: Cell<u32>,
    plan: MachinePlan,
    options: RefCell<MemberOptions>,
    /// All processes so far. Only the last one may run.
    processes: RefCell<Vec<Process>>,
    /// The last process that has received SIGTERM.
    terminated: Cell<Option<Process>>,
    /// Number of the processes whose end the supervisor has checked.
    checked: Cell<usize>,
    /// Number of [`DownGuard`]s.
    held_down: Cell<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// Not added yet, or removed.
    Outside,
    /// Added, and has not caught up yet.
    Joining,
    Member,
    /// The member is being removed.
    Leaving,
    /// The member has stopped because it has lost data, and waits for its replacement.
    Failed,
}

/// The worst that has happened to the data of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    None,
    /// The engine is damaged, which the member can rebuild.
    Engine,
    /// Acknowledged data may be lost.
    LostData,
}

/// The supervisor does not start the member while this lives.
pub struct DownGuard<'a>(&'a Node);

impl Drop for DownGuard<'_> {
    fn drop(&mut self) {
        self.0.held_down.update(|count| count - 1);
    }
}

impl Cluster {
    /// Creates the machines. [`Self::supervise`] starts the members.
    pub fn new(plan: &Plan, ledger: Ledger, is_verbose: bool) -> Self {
        let node = |(member, machine): (usize, &MachinePlan)| {
            let name = format!("n{}", member + 1);
            let options =
                MemberOptions::new(&name, plan.settings, machine.leader_priority, is_verbose);
            let node = Node::new(name, *machine, options);
            node.membership.set(match member < plan.founders {
                true => Membership::Member,
                false => Membership::Outside,
            });
            node
        };
        let nodes = plan.machines.iter().enumerate().map(node).collect();
        let cluster = Self { nodes, ledger, user: Rc::default() };
        (0..plan.founders).for_each(|member| cluster.configure(member, false));
        cluster
    }

    /// Returns the indices of the members that the cluster has.
    pub fn present_members(&self) -> Vec<usize> {
        let is_present =
            |member: &usize| self.nodes[*member].membership.get() != Membership::Outside;
        self.member_indices().filter(is_present).collect()
    }

    /// Returns the newest term that had a leader, and the index of that leader.
    pub fn last_leader(&self) -> Option<(u64, usize)> {
        let (term, name) = self.ledger.leader()?;
        Some((term, self.nodes.iter().position(|node| node.name == name)?))
    }

    /// Lets a member that was added start on its empty disk.
    pub fn start_added(&self, member: usize) {
        self.nodes[member].membership.set(Membership::Joining);
        self.configure(member, true);
    }

    fn configure(&self, member: usize, joins: bool) {
        let entry =
            |member: usize| format!("{}={}", self.nodes[member].name, self.peer_url(member));
        let members: Vec<String> = self.present_members().into_iter().map(entry).collect();
        let (client_url, peer_url) = (self.endpoint(member), self.peer_url(member));
        self.nodes[member].options.borrow_mut().set_cluster(
            &client_url,
            &peer_url,
            &members,
            joins,
        );
    }

    /// Returns a new machine with a copy of the disk and the settings of a member.
    pub fn copy(&self, member: usize, image: DiskImage) -> Node {
        let original = &self.nodes[member];
        let copy = Node::new("copy".to_owned(), original.plan, original.options.borrow().clone());
        copy.machine.restore_disk(image);
        copy
    }
}

impl Node {
    fn new(name: String, plan: MachinePlan, options: MemberOptions) -> Self {
        let node = Self {
            machine: Machine::new(&name, plan.clock_speed),
            name,
            membership: Cell::new(Membership::Outside),
            damage: Cell::new(Damage::None),
            is_paused: Cell::new(false),
            noticed_losses: Cell::new(0),
            plan,
            options: RefCell::new(options),
            processes: RefCell::default(),
            terminated: Cell::new(None),
            checked: Cell::new(0),
            held_down: Cell::new(0),
        };
        node.reset_sync_time();
        if plan.starts_in_1970 {
            node.machine.set_wall_clock(Duration::ZERO);
        }
        node
    }

    pub fn start(&self, ledger: &Ledger) -> Process {
        // After a power cut, a client learns of its lost connection only by a keepalive.
        Machine::own().reset_connections(self.machine);
        let main = self.options.borrow().main(ledger, &self.name);
        let process = self.machine.spawn(main);
        self.processes.borrow_mut().push(process);
        self.is_paused.set(false);
        process
    }

    /// Returns the process that runs.
    pub fn process(&self) -> Option<Process> {
        self.processes.borrow().last().copied().filter(|process| process.exit().is_none())
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        if let Some(process) = self.process() {
            self.terminated.set(Some(process));
            process.terminate();
        }
    }

    pub fn has_self_repair(&self) -> bool {
        self.options.borrow().has_self_repair()
    }

    pub fn hold_down(&self) -> DownGuard<'_> {
        self.held_down.update(|count| count + 1);
        DownGuard(self)
    }

    pub fn add_damage(&self, damage: Damage) {
        self.damage.update(|before| before.max(damage));
    }

    pub fn reset_sync_time(&self) {
        self.machine.set_sync_time(SYNC_TIME_MIN..=self.plan.sync_time);
    }

    /// Kills the process of a member that was removed, and empties its disk.
    pub fn wipe(&self) {
        self.machine.crash(Crash::Kill);
        self.machine.restore_disk(DiskImage::default());
        self.checked.set(self.processes.borrow().len());
        self.damage.set(Damage::None);
    }
}

impl Members for Cluster {
    fn member_indices(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    fn is_responsive(&self, member: usize) -> bool {
        let node = &self.nodes[member];
        node.process().is_some()
            && !node.is_paused.get()
            && node.membership.get() != Membership::Outside
    }

    fn endpoint(&self, member: usize) -> String {
        format!("http://{}:{CLIENT_PORT}", self.nodes[member].machine.address())
    }

    fn peer_url(&self, member: usize) -> String {
        format!("http://{}:{PEER_PORT}", self.nodes[member].machine.address())
    }

    fn log(&self, member: usize) -> String {
        self.nodes[member].processes.borrow().iter().map(|process| process.output()).collect()
    }

    /// The trace has the logs.
    fn log_tails(&self) -> String {
        String::new()
    }

    fn user(&self) -> Option<(String, String)> {
        self.user.borrow().clone()
    }

    fn log_in(&mut self, name: &str, password: &str) {
        self.user.replace(Some((name.to_owned(), password.to_owned())));
    }
}
