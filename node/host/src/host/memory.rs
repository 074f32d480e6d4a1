//! The memory that a process may use on Linux.

use std::{fs, path::Path};

/// The machine's memory, or the lowest limit of this process's cgroups.
pub fn available() -> u64 {
    let system = rustix::system::sysinfo();
    let total = (system.totalram as u128 * u128::from(system.mem_unit)) as u64;
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroup_limits(&memberships, Path::new("/sys/fs/cgroup")).into_iter().fold(total, u64::min)
}

/// The limits of these cgroups and of their ancestors, in both versions of the hierarchy.
fn cgroup_limits(memberships: &str, root: &Path) -> Vec<u64> {
    let mut limits = Vec::new();
    for line in memberships.lines() {
        let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let files: &[&str] = match controllers {
            "" => &["memory.max", "memory.high"],
            "memory" => &["memory.limit_in_bytes"],
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let read = |file: &&str| fs::read_to_string(root.join(controllers).join(group).join(file)).ok();
            limits.extend(files.iter().filter_map(read).filter_map(|text| text.trim().parse::<u64>().ok()));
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
        let files = [("a/b/memory.max", "max"), ("a/memory.high", "5"), ("memory/memory.limit_in_bytes", "7")];
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            writeln!(fs::File::create(path).unwrap(), "{text}").unwrap();
        }
        assert_eq!(cgroup_limits("4:memory:/container\n1:cpu:/a\n0::/a/b\n", root.path()), [7, 5]);
    }
}
