//! A disk in memory that records what is durable. It can fail single calls, and simulate a power
//! cut, after which a seeded choice of the unsynced sectors and names is left.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Disk, DiskFile};
use disk_state::{
    DiskState, Node, Random, SECTOR, apply_name_change, content_after_power_cut, short_write_bytes,
};

mod disk_state;

/// Calls that can be made to fail. Each kind is counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    Create,
    Write,
    Sync,
    Rename,
    Remove,
    SyncDir,
}

/// Effect of a failing call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Errno, for example 5 (EIO) or 28 (ENOSPC). Nothing is written.
    Error(i32),
    /// Half of the sectors are written, and the call returns their size.
    Short,
    /// Half of the sectors are written, then the call returns this error.
    ShortThenError(i32),
}

/// A change of the disk. Events replayed in order on another disk give the state at any moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Write {
        node: u64,
        offset: u64,
        bytes: Vec<u8>,
    },
    Sync {
        node: u64,
    },
    Create {
        path: PathBuf,
        node: u64,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    Remove {
        path: PathBuf,
    },
    SyncDir,
    /// Set by a test to record what was acknowledged at this moment.
    Mark(u64),
}

#[derive(Clone, Default)]
pub struct SimulatedDisk {
    state: Arc<Mutex<DiskState>>,
}

impl SimulatedDisk {
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes the `nth` call of this kind fail, once. 0 is the next call.
    pub fn fail(&self, call: Call, nth: u64, failure: Failure) {
        let mut state = self.state();
        let at = state.counts.get(&call).copied().unwrap_or(0) + nth;
        state.failures.push((call, at, failure));
    }

    /// Returns the number of calls of this kind.
    pub fn count(&self, call: Call) -> u64 {
        self.state().counts.get(&call).copied().unwrap_or(0)
    }

    /// Limits the total size of all files in bytes. Growing beyond it fails with ENOSPC.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity_bytes = bytes;
    }

    /// Records all events from this call on. The disk must be empty.
    pub fn record_events(&self) {
        let mut state = self.state();
        assert!(state.nodes.is_empty(), "events are recorded from an empty disk on");
        state.events = Some(Vec::new());
    }

    pub fn mark(&self, mark: u64) {
        self.state().apply(Event::Mark(mark));
    }

    pub fn events(&self) -> Vec<Event> {
        self.state().events.clone().unwrap_or_default()
    }

    /// Applies an event of another disk to this one.
    pub fn replay(&self, event: &Event) {
        self.state().apply(event.clone());
    }

    /// Returns the disk after a power cut at this moment. The seed decides which unsynced writes
    /// each sector keeps, and how many of the unsynced name changes, in their order. This disk is
    /// not changed.
    pub fn power_cut(&self, seed: u64) -> Self {
        let mut random = Random(seed ^ 0x9E37_79B9_7F4A_7C15);
        let state = self.state();
        // Some cuts keep nearly everything or nearly nothing, to test both extremes.
        let keep = [1, 8, 32, 56, 63][(random.next() % 5) as usize];
        let mut names = state.durable_names.clone();
        let kept = random.next() as usize % (state.unsynced_name_changes.len() + 1);
        for name_change in &state.unsynced_name_changes[..kept] {
            apply_name_change(&mut names, name_change);
        }
        let mut nodes = BTreeMap::new();
        for id in names.values() {
            let content = content_after_power_cut(&state.nodes[id], keep, &mut random);
            let node = Node { durable: content.clone(), content, pending: Vec::new() };
            nodes.insert(*id, node);
        }
        Self::from_parts(nodes, names, state.next_node)
    }

    /// Returns the disk after a kill of the process: everything written is there, but what was not
    /// synced is still not durable.
    pub fn process_killed(&self) -> Self {
        let state = self.state();
        let other = Self::from_parts(state.nodes.clone(), state.names.clone(), state.next_node);
        other.state().durable_names = state.durable_names.clone();
        other.state().unsynced_name_changes = state.unsynced_name_changes.clone();
        other
    }

    pub fn file(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state();
        Some(state.nodes[state.names.get(path)?].content.clone())
    }

    /// Replaces a file's contents durably, without an event.
    pub fn set_file(&self, path: &Path, content: Vec<u8>) {
        let mut state = self.state();
        let id = state.names.get(path).copied().unwrap_or(state.next_node);
        state.next_node = state.next_node.max(id + 1);
        state.names.insert(path.to_owned(), id);
        state.durable_names.insert(path.to_owned(), id);
        state.nodes.insert(id, Node { durable: content.clone(), content, pending: Vec::new() });
    }

    pub fn delete_file(&self, path: &Path) {
        let mut state = self.state();
        state.names.remove(path);
        state.durable_names.remove(path);
    }

    /// Returns an independent disk with the same durable and visible contents.
    pub fn copy(&self) -> Self {
        self.process_killed()
    }

    fn from_parts(
        nodes: BTreeMap<u64, Node>,
        names: BTreeMap<PathBuf, u64>,
        next_node: u64,
    ) -> Self {
        let durable_names = names.clone();
        let state = DiskState { nodes, next_node, names, durable_names, ..DiskState::default() };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().expect("the simulated disk never panics while it is locked")
    }
}

impl Disk for SimulatedDisk {
    fn create_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        let inside = state.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state();
        state.check_call(Call::Create)?;
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let node = state.next_node;
        state.apply(Event::Create { path: path.to_owned(), node });
        Ok(Arc::new(SimulatedFile { state: Arc::clone(&self.state), node }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let node = *self.state().names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(SimulatedFile { state: Arc::clone(&self.state), node }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.check_call(Call::Rename)?;
        if !state.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.apply(Event::Rename { from: from.to_owned(), to: to.to_owned() });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.check_call(Call::Remove)?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.apply(Event::Remove { path: path.to_owned() });
        Ok(())
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.check_call(Call::SyncDir)?;
        state.apply(Event::SyncDir);
        Ok(())
    }
}

struct SimulatedFile {
    state: Arc<Mutex<DiskState>>,
    node: u64,
}

impl SimulatedFile {
    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().expect("the simulated disk never panics while it is locked")
    }
}

impl DiskFile for SimulatedFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.state().nodes[&self.node].content.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.state();
        let content = &state.nodes[&self.node].content;
        let rest = content.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn read_from_memory_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        self.read_at(buffer, offset).is_ok_and(|read| read == buffer.len())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut state = self.state();
        let failure = state.count_call(Call::Write);
        if let Some(Failure::Error(errno)) = failure {
            return Err(io::Error::from_raw_os_error(errno));
        }
        let bytes = match failure {
            // A write of no bytes would be an error of its own, so a single sector is written in
            // full.
            Some(Failure::Short) if bytes.len() <= SECTOR => bytes,
            Some(_) => &bytes[..short_write_bytes(bytes.len())],
            None => bytes,
        };
        let size = state.nodes[&self.node].content.len() as u64;
        let growth = (offset + bytes.len() as u64).saturating_sub(size);
        state.grow(growth)?;
        state.apply(Event::Write { node: self.node, offset, bytes: bytes.to_vec() });
        match failure {
            Some(Failure::ShortThenError(errno)) => Err(io::Error::from_raw_os_error(errno)),
            _ => Ok(bytes.len()),
        }
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.state();
        let size = state.nodes[&self.node].content.len() as u64;
        let growth = bytes.saturating_sub(size);
        state.grow(growth)?;
        let bytes = vec![0; growth as usize];
        state.apply(Event::Write { node: self.node, offset: size, bytes });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state();
        let result = state.check_call(Call::Sync);
        if result.is_ok() {
            state.apply(Event::Sync { node: self.node });
        } else {
            let node = state.nodes.get_mut(&self.node).expect("an open file has a node");
            node.pending.clear();
        }
        result
    }
}
