//! Starts, pauses and ends processes.

use std::fmt;

use super::{Descriptor, Kernel};
use crate::disk::Crash;
use crate::ids::{MachineId, ProcessId, ThreadId};

/// The way in which a process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Code(i32),
    /// The process has called `abort`, as after a panic.
    Aborted,
    /// A signal or a power cut has ended the process.
    Killed,
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exited with code {code}"),
            Self::Aborted => write!(f, "aborted"),
            Self::Killed => write!(f, "was killed"),
        }
    }
}

pub struct ProcessState {
    pub machine: MachineId,
    pub descriptors: Vec<Option<Descriptor>>,
    /// Threads that wait on a futex, with its address, oldest first.
    pub futex_waiters: Vec<(usize, ThreadId)>,
    /// Address of the handler of SIGTERM, which is the only signal that a process can handle.
    pub terminate_handler: Option<usize>,
    /// Threads that are due while the process is paused. `None` if it is not paused.
    pub paused_threads: Option<Vec<ThreadId>>,
    /// Everything that the process wrote to stdout and stderr.
    pub output: String,
    /// Length of the part of `output` that is in the trace.
    traced: usize,
    pub exit: Option<Exit>,
}

impl Kernel {
    /// Starts a process, and boots its machine if that is off.
    pub fn spawn_process(&mut self, machine: MachineId, main: Box<dyn FnOnce()>) -> ProcessId {
        if !std::mem::replace(&mut self.machines[machine].is_on, true) {
            self.machines[machine].clock.boot(self.now);
        }
        self.processes.push(ProcessState {
            machine,
            descriptors: vec![Some(Descriptor::Output); 3],
            futex_waiters: Vec::new(),
            terminate_handler: None,
            paused_threads: None,
            output: String::new(),
            traced: 0,
            exit: None,
        });
        let id = self.processes.len() - 1;
        self.spawn_thread(id, main);
        id
    }

    /// Ends all threads of a process and closes its descriptors. The run ends with its first process.
    pub fn end_process(&mut self, id: ProcessId, exit: Exit) {
        if self.processes[id].exit.is_some() {
            return;
        }
        self.processes[id].exit = Some(exit);
        self.is_ended |= id == 0;
        for thread in 0..self.scheduler.threads.len() {
            if self.scheduler.threads[thread].process == id {
                self.end_thread(thread);
            }
        }
        for number in 0..self.processes[id].descriptors.len() {
            // Some numbers are not in use.
            let _ = self.close(id, number);
        }
        self.trace(self.processes[id].machine, &format!("-- the process {exit}"));
    }

    /// Ends the processes of a machine. A power cut also loses its connections and unsynced writes.
    pub fn crash(&mut self, machine: MachineId, crash: Crash) {
        if crash != Crash::Kill {
            self.trace(machine, "-- the power is cut");
            self.machines[machine].is_on = false;
            self.lose_sockets(machine);
            self.machines[machine].disk.cut_power(crash == Crash::TornPowerCut, &mut self.random);
        }
        for id in 0..self.processes.len() {
            if self.processes[id].machine == machine {
                self.end_process(id, Exit::Killed);
            }
        }
    }

    pub fn pause(&mut self, id: ProcessId) {
        self.processes[id].paused_threads.get_or_insert_default();
    }

    pub fn resume(&mut self, id: ProcessId) {
        for thread in self.processes[id].paused_threads.take().unwrap_or_default() {
            self.wake(thread);
        }
    }

    /// Adds to the output of the running process, and its complete lines to the trace.
    pub fn write_output(&mut self, bytes: &[u8]) {
        let process = self.process();
        process.output.push_str(&String::from_utf8_lossy(bytes));
        let new = &process.output[process.traced..];
        let lines = new[..new.rfind('\n').map_or(0, |end| end + 1)].to_owned();
        process.traced += lines.len();
        self.trace(self.machine_id(), &lines);
    }
}
