//! The default of `max_memory`: a share of the memory that this process can use.
//!
//! Without a limit, a node grows until the kernel kills it. It would be killed again at every start, while it reads
//! its log, before anybody could remove a key.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

/// How much of the memory the data may use, in percent. The rest is for buffers, connections, hints, and what the
/// allocator cannot use: see docs/configuration.md.
const DATA_PERCENT: u64 = 60;

/// The memory of a Mac. This runs a program, because the system call needs `unsafe`.
static MACOS_BYTES: LazyLock<Option<u64>> = LazyLock::new(|| {
    let output = Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output().ok()?;
    str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
});

/// The default of `max_memory` in bytes. `None` if the system does not report its memory.
pub(super) fn default_max_memory() -> Option<u64> {
    available_memory().map(|bytes| bytes / 100 * DATA_PERCENT)
}

/// The memory that this process can use, in bytes: the limit of its control groups, or the memory of the machine if
/// that is less. `None` if the system does not report it.
pub fn available_memory() -> Option<u64> {
    if cfg!(target_os = "macos") {
        return *MACOS_BYTES;
    }
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let machine = machine_bytes(&read("/proc/meminfo"));
    let groups = group_bytes(&read("/proc/self/cgroup"), Path::new("/sys/fs/cgroup"));
    machine.into_iter().chain(groups).min()
}

/// The total memory in bytes, from a line of `/proc/meminfo` such as `MemTotal:       24597156 kB`.
fn machine_bytes(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1_024)
}

/// The smallest limit of the groups in `/proc/self/cgroup` and of their parents. A container may see its own group as
/// the root.
fn group_bytes(groups: &str, root: &Path) -> Option<u64> {
    let limits = groups.lines().flat_map(|line| {
        // Version 2 has one line, `0::/path`; version 1 has one for each controller, `4:memory:/path`.
        let (root, file, path) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            ["0", "", path] => (root.to_owned(), "memory.max", path),
            [_, "memory", path] => (root.join("memory"), "memory.limit_in_bytes", path),
            _ => return Vec::new(),
        };
        let group = root.join(path.trim_start_matches('/'));
        let levels = group.ancestors().take_while(|level| level.starts_with(&root));
        let limit = |level: &Path| fs::read_to_string(level.join(file)).ok()?.trim().parse().ok();
        levels.filter_map(limit).collect::<Vec<u64>>()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smallest_limit_of_cgroup_and_its_parents_applies() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        for (file, limit) in [
            ("memory.max", "max"),
            ("pod/memory.max", "300"),
            ("pod/lally/memory.max", "max"),
            ("memory/memory.limit_in_bytes", "9223372036854771712"),
            ("memory/pod/memory.limit_in_bytes", "200"),
        ] {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), format!("{limit}\n")).unwrap();
        }
        for (groups, limit) in [
            ("0::/pod/lally\n", Some(300)),
            // Seen from inside a container, only the root exists.
            ("0::/elsewhere/container\n", None),
            ("5:cpu:/pod\n4:memory:/pod\n0::/\n", Some(200)),
            ("4:memory:/\n", Some(9_223_372_036_854_771_712)),
            ("", None),
        ] {
            assert_eq!(group_bytes(groups, root), limit, "{groups}");
        }
        fs::write(root.join("memory.max"), "100\n").unwrap();
        assert_eq!(group_bytes("0::/elsewhere/container\n", root), Some(100));
    }

    #[test]
    fn total_memory_is_read_from_meminfo() {
        assert_eq!(machine_bytes("MemTotal:   2048 kB\nMemFree: 1 kB\n"), Some(2 << 20));
        assert_eq!(machine_bytes(""), None);
        assert!(available_memory() > Some(64 << 20));
    }
}
