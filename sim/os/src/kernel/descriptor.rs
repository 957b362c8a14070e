//! The table of file descriptors of a process.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::{Kernel, Source};
use crate::disk::InodeId;
use crate::ids::{CallResult, Errno, ProcessId};
use crate::network::SocketId;

#[derive(Clone, PartialEq)]
pub enum Descriptor {
    /// stdin, stdout or stderr.
    Output,
    File(Rc<OpenFile>),
    Socket(SocketId),
    Epoll(usize),
    EventCounter(usize),
}

/// An open file or directory, which duplicated descriptors share.
#[derive(PartialEq)]
pub struct OpenFile {
    pub inode: InodeId,
    /// The flags of `open`.
    pub flags: i32,
    pub position: Cell<usize>,
    /// Last name of a directory that was listed.
    pub listed: RefCell<String>,
    /// True if it holds the exclusive `flock` of the file.
    pub is_locked: Cell<bool>,
}

impl Descriptor {
    pub fn file(inode: InodeId, flags: i32) -> Self {
        let (position, listed, is_locked) = Default::default();
        Self::File(Rc::new(OpenFile { inode, flags, position, listed, is_locked }))
    }

    /// Returns what epoll watches for this descriptor.
    pub fn source(&self) -> Option<Source> {
        match *self {
            Self::Socket(id) => Some(Source::Socket(id)),
            Self::EventCounter(id) => Some(Source::EventCounter(id)),
            Self::Output | Self::File(_) | Self::Epoll(_) => None,
        }
    }
}

impl Kernel {
    /// Adds a descriptor to the running process. Returns its number, the lowest that is free.
    pub fn add_descriptor(&mut self, descriptor: Descriptor) -> usize {
        let table = &mut self.process().descriptors;
        let number = table.iter().position(Option::is_none).unwrap_or_else(|| {
            table.push(None);
            table.len() - 1
        });
        table[number] = Some(descriptor);
        number
    }

    pub fn descriptor(&mut self, number: usize) -> CallResult<Descriptor> {
        self.process().descriptors.get(number).cloned().flatten().ok_or(Errno(libc::EBADF))
    }

    pub fn open_file(&mut self, number: usize) -> CallResult<Rc<OpenFile>> {
        match self.descriptor(number)? {
            Descriptor::File(file) => Ok(file),
            _ => Err(Errno(libc::ESPIPE)),
        }
    }

    pub fn socket(&mut self, number: usize) -> CallResult<SocketId> {
        match self.descriptor(number)? {
            Descriptor::Socket(id) => Ok(id),
            _ => Err(Errno(libc::ENOTSOCK)),
        }
    }

    pub fn close(&mut self, process: ProcessId, number: usize) -> CallResult {
        let table = &mut self.processes[process].descriptors;
        let closed = table.get_mut(number).and_then(Option::take).ok_or(Errno(libc::EBADF))?;
        let is_last = !table.iter().flatten().any(|other| *other == closed);
        if let Some(source) = closed.source() {
            self.polls.unregister(source, |registration| registration.descriptor == number);
        }
        if let (Descriptor::Socket(id), true) = (closed, is_last) {
            self.close_socket(id);
        }
        Ok(0)
    }

    /// Takes the exclusive `flock` of a file, unless another open file of the machine has it.
    pub fn lock_file(&mut self, file: &OpenFile) -> CallResult {
        let machine = self.machine_id();
        let processes = self.processes.iter().filter(|process| process.machine == machine);
        let is_taken = processes.flat_map(|process| &process.descriptors).any(|other| {
            matches!(other, Some(Descriptor::File(other))
                if other.inode == file.inode && other.is_locked.get())
        });
        if is_taken && !file.is_locked.get() {
            return Err(Errno(libc::EWOULDBLOCK));
        }
        file.is_locked.set(true);
        Ok(0)
    }
}
