//! Memory of this machine, or of the cgroup in which the member runs: a container, or a service with
//! `MemoryMax`.

use std::fs;
use std::path::Path;

/// Values of the options for memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// Log entries in memory that are not applied or replicated yet.
    pub log_cache_bytes: usize,
    /// Rows in memory that no checkpoint has moved to the engine yet.
    pub recent_bytes_max: usize,
    /// Memory that all clients together may occupy.
    pub client_memory_bytes: usize,
    /// Keys and values of one response.
    pub max_response_bytes: usize,
}

/// An option whose default is a part of the memory.
pub struct MemoryOption {
    pub name: &'static str,
    divisor: u64,
    /// Bounds of the default, in bytes.
    min: u64,
    max: u64,
    /// Effect of a default below `max`.
    effect: &'static str,
}

pub const CLIENTS: MemoryOption = MemoryOption {
    name: "client-memory-bytes",
    divisor: 4,
    min: 32 << 20,
    max: 512 << 20,
    effect: "fewer large requests and responses at a time",
};
/// A response in JSON is in memory three times. The clients of etcd take no more than `max`.
pub const RESPONSE: MemoryOption = MemoryOption {
    name: "max-response-bytes",
    divisor: 4,
    min: 32 << 20,
    max: 2 << 30,
    effect: "a larger range has to be read in pages",
};
pub const RECENT_ROWS: MemoryOption = MemoryOption {
    name: "recent-bytes-max",
    divisor: 64,
    min: 2 << 20,
    max: 16 << 20,
    effect: "more checkpoints",
};
pub const LOG_CACHE: MemoryOption = MemoryOption {
    name: "log-cache-bytes",
    divisor: 128,
    min: 1 << 20,
    max: 8 << 20,
    effect: "more disk reads for members that lag",
};
pub const OPTIONS: [MemoryOption; 4] = [CLIENTS, RESPONSE, RECENT_ROWS, LOG_CACHE];

impl MemoryOption {
    /// Returns the default for this much memory, in whole mebibytes.
    pub fn default_for(&self, memory: u64) -> u64 {
        (memory / self.divisor).clamp(self.min, self.max) >> 20 << 20
    }
}

/// Returns the memory of the machine, or the limit of the cgroup if that is less.
pub fn available_bytes() -> u64 {
    machine_bytes().min(cgroup_bytes())
}

/// Returns a line for the log with the defaults that this much memory reduces.
pub fn reductions(memory: u64, is_given: impl Fn(&str) -> bool) -> Option<String> {
    let reduced = OPTIONS.iter().filter(|it| !is_given(it.name) && it.default_for(memory) < it.max);
    let describe = |it: &MemoryOption| {
        let (mib, max) = (it.default_for(memory) >> 20, it.max >> 20);
        format!("--{} is {mib}MiB and not {max}MiB ({})", it.name, it.effect)
    };
    let list = reduced.map(describe).collect::<Vec<_>>().join(", ");
    (!list.is_empty()).then(|| format!("the member has {} MiB of memory, so {list}", memory >> 20))
}

fn machine_bytes() -> u64 {
    let memory = rustix::system::sysinfo();
    memory.totalram.saturating_mul(u64::from(memory.mem_unit))
}

fn cgroup_bytes() -> u64 {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limit_of(&groups, Path::new("/sys/fs/cgroup"))
}

/// Returns the lowest limit of the groups in `/proc/self/cgroup` and of the groups that contain them.
/// In a container, `root` often has only the files of its own group.
fn limit_of(groups: &str, root: &Path) -> u64 {
    let limits = groups.lines().filter_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        let (top, names): (_, &[&str]) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|it| it == "memory") => {
                (root.join("memory"), &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        let group = top.join(path.trim_start_matches('/'));
        let groups = group.ancestors().take_while(|group| group.starts_with(&top));
        // Without a limit the file has the word "max", or does not exist.
        let files = groups.flat_map(|group| names.iter().map(|name| group.join(name)));
        files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok()).min()
    });
    limits.min().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_parts_of_the_memory_within_bounds() {
        for (memory, expected) in [
            (0, [32, 32, 2, 1]),
            (512, [128, 128, 8, 4]),
            (1024, [256, 256, 16, 8]),
            (65_536, [512, 2048, 16, 8]),
        ] {
            assert_eq!(OPTIONS.map(|option| option.default_for(memory << 20) >> 20), expected);
        }
    }

    #[test]
    fn the_log_names_only_the_defaults_that_are_reduced() {
        assert_eq!(reductions(8 << 30, |_| false), None);
        assert_eq!(
            reductions(512 << 20, |name| name != RECENT_ROWS.name).unwrap(),
            "the member has 512 MiB of memory, so --recent-bytes-max is 8MiB and not 16MiB (more \
             checkpoints)"
        );
    }

    #[test]
    fn the_lowest_limit_of_the_groups_counts() {
        let dir = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let limit = |groups: &str| limit_of(groups, dir.path());
        assert_eq!(limit("0::/system/kvd\n"), u64::MAX);
        write("system/kvd/memory.max", "max\n");
        write("system/memory.max", "1000\n");
        assert_eq!(limit("0::/system/kvd\n"), 1000);
        write("system/kvd/memory.high", "900\n");
        assert_eq!(limit("0::/system/kvd\n"), 900);
        // A container without its own namespace has the path of the machine.
        write("memory.max", "700\n");
        assert_eq!(limit("0::/kubepods/pod1\n"), 700);
        write("memory/memory.limit_in_bytes", "9223372036854771712\n");
        write("memory/docker/memory.limit_in_bytes", "500\n");
        assert_eq!(limit("4:cpu,memory:/docker\n1:cpu:/\n"), 500);
    }
}
