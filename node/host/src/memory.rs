//! The memory that a process may use on Linux.

use std::{fs, path::Path};

use rustix::process::{Resource, getrlimit};

/// The machine's memory, or the lowest limit that this process can see.
pub fn available_bytes() -> u64 {
    let system = rustix::system::sysinfo();
    let total = (system.totalram as u128 * u128::from(system.mem_unit)) as u64;
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();

    let mut limits = cgroup_limits(&read("/proc/self/cgroup"), Path::new("/sys/fs/cgroup"));
    // LXC puts its limit on a cgroup above those that the container sees, and shows it only here.
    limits.extend(meminfo_total(&read("/proc/meminfo")));
    limits.extend([Resource::As, Resource::Data].into_iter().filter_map(|resource| getrlimit(resource).current));
    limits.into_iter().fold(total, u64::min)
}

/// The KiB that the machine can give to a new process without swapping.
pub fn unused_kib() -> u64 {
    number_after("MemAvailable:", &fs::read_to_string("/proc/meminfo").unwrap_or_default()).unwrap_or(0)
}

/// The bytes in the line `MemTotal:  262144 kB`.
fn meminfo_total(meminfo: &str) -> Option<u64> {
    number_after("MemTotal:", meminfo)?.checked_mul(1024).filter(|bytes| *bytes > 0)
}

/// The number that follows `name` at the start of a line.
fn number_after(name: &str, text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// The limits of these cgroups and of their ancestors, in both versions of the hierarchy.
fn cgroup_limits(memberships: &str, root: &Path) -> Vec<u64> {
    let mut limits = Vec::new();
    for line in memberships.lines() {
        let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        // Each is a file, and the name of its line with the limit.
        let sources: &[(&str, &str)] = if controllers.is_empty() {
            &[("memory.max", ""), ("memory.high", "")]
        } else if controllers.split(',').any(|controller| controller == "memory") {
            // The statistics include the limits of ancestors that a container cannot see.
            &[("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit ")]
        } else {
            continue;
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            for (file, name) in sources {
                let text = fs::read_to_string(root.join(controllers).join(group).join(file)).unwrap_or_default();
                limits.extend(number_after(name, &text));
            }
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn limits_of_ancestors_count_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("a/b/memory.max", "max"),
            ("a/memory.high", "5"),
            ("memory/memory.limit_in_bytes", "7"),
            ("cpu,memory/memory.stat", "cache 1\nhierarchical_memory_limit 6"),
        ];
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            writeln!(fs::File::create(path).unwrap(), "{text}").unwrap();
        }
        assert_eq!(cgroup_limits("4:memory:/container\n1:cpu:/a\n0::/a/b\n", root.path()), [7, 5]);
        assert_eq!(cgroup_limits("4:cpu,memory:/\n", root.path()), [6]);
    }

    #[test]
    fn meminfo_shows_the_limit_of_an_lxc_container() {
        assert_eq!(meminfo_total("MemTotal:         262144 kB\nMemFree:  1 kB\n"), Some(256 << 20));
        assert_eq!(["", "MemTotal: 0 kB"].map(meminfo_total), [None, None]);
    }
}
