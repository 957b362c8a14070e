//! The state of a run: machines, processes, threads, and the events that are due.

mod clock;
mod descriptor;
mod poll;
mod process;
mod scheduler;

use std::net::Ipv4Addr;

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::disk::Disk;
use crate::ids::{MachineId, Time};
use crate::network::Network;

pub use clock::Clock;
pub use descriptor::{Descriptor, OpenFile};
pub use poll::{Polls, Source};
pub use process::{Exit, ProcessState};
pub use scheduler::{Event, Scheduler};

pub struct MachineState {
    pub name: String,
    pub address: Ipv4Addr,
    pub clock: Clock,
    pub disk: Disk,
    /// False from a power cut until the next process starts.
    pub is_on: bool,
}

pub struct Kernel {
    pub now: Time,
    pub random: StdRng,
    pub machines: Vec<MachineState>,
    pub processes: Vec<ProcessState>,
    pub scheduler: Scheduler,
    pub polls: Polls,
    pub network: Network,
    /// See [`Report::hash`](crate::Report::hash).
    pub hash: u64,
    /// Lines that the host has not printed yet. `None` if there is no trace.
    pub trace: Option<String>,
    pub is_ended: bool,
    /// Reason why the run could not continue.
    pub error: Option<String>,
}

impl Kernel {
    pub fn new(seed: u64, has_trace: bool) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        Self {
            now: Time::ZERO,
            machines: Vec::new(),
            processes: Vec::new(),
            scheduler: Scheduler::new(&mut random),
            polls: Polls::default(),
            network: Network::new(&mut random),
            random,
            hash: 0,
            trace: has_trace.then(String::new),
            is_ended: false,
            error: None,
        }
    }

    /// Adds a machine with an empty disk. Machine 1 has the address 10.0.0.1, and so on.
    pub fn add_machine(&mut self, name: &str) -> MachineId {
        let id = self.machines.len();
        let last = u8::try_from(id).expect("a run has at most 255 machines");
        self.machines.push(MachineState {
            name: name.to_owned(),
            address: Ipv4Addr::new(10, 0, 0, last),
            clock: Clock::default(),
            disk: Disk::default(),
            is_on: true,
        });
        id
    }

    /// Returns the process of the running thread.
    pub fn process(&mut self) -> &mut ProcessState {
        &mut self.processes[self.scheduler.running_process()]
    }

    pub fn machine_id(&self) -> MachineId {
        self.processes[self.scheduler.running_process()].machine
    }

    /// Returns the machine of the running thread.
    pub fn machine(&mut self) -> &mut MachineState {
        let id = self.machine_id();
        &mut self.machines[id]
    }

    pub fn add_to_hash(&mut self, value: u64) {
        self.hash = (self.hash.rotate_left(23) ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    pub fn add_bytes_to_hash(&mut self, bytes: &[u8]) {
        self.add_to_hash(crc32fast::hash(bytes).into());
    }

    /// Adds the lines of a text to the trace, with the time and the name of the machine.
    pub fn trace(&mut self, machine: MachineId, text: &str) {
        let Some(trace) = &mut self.trace else { return };
        let (seconds, name) = (self.now.as_secs_f64(), &self.machines[machine].name);
        trace.extend(text.lines().map(|line| format!("{seconds:10.6} {name:5} {line}\n")));
    }

    /// Ends the run, because it cannot continue.
    pub fn fail(&mut self, error: String) {
        self.error.get_or_insert(error);
        self.is_ended = true;
    }
}
