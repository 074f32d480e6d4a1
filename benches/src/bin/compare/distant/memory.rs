//! Backs up and restores over the distant link, in a cgroup that limits the client's memory.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use benches::{error::BenchError, node::write, process::mib, target::Target};

use super::{lab::Lab, sources};

const LIMIT_BYTES: u64 = 256 << 20;
const FILES: u64 = 10_000;
const LARGE_FILE_BYTES: u64 = 1_000_000_000;

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let parent = lab.arguments.cgroup.clone().map_or_else(own_cgroup, Ok)?;
    let cgroup = Cgroup::create(&parent).map_err(|BenchError(text)| {
        BenchError(format!("{text}. Pass --cgroup with a cgroup in whose children you may limit memory."))
    })?;
    let source = lab.path("source");
    sources::corpus(&source, lab.scaled(FILES))?;
    sources::noise(&source, lab.scaled(LARGE_FILE_BYTES))?;
    sources::settle();

    let mut targets = Vec::new();
    for tool in lab.arguments.tools() {
        let subject = lab.subject_in(&lab.arguments.disk_dir, tool, 1)?;
        let backup = subject.back_up_with("backup", cgroup.confine(&subject.backup_command(&source)), lab.link())?;
        if !backup.is_finished() {
            subject.prepare(subject.backup_command(&source))?;
        }
        let command = cgroup.confine(&subject.restore_command(&source)?);
        let restore = subject.restore_with("restore", command, &source, lab.link())?;

        let unfinished = [backup, restore].iter().filter(|row| !row.is_finished()).count();
        let name = format!("{:8} commands that did not finish in {} MiB", tool.name(), mib(LIMIT_BYTES));
        targets.push(Target::new(name, unfinished as f64, 0.0));
    }
    Ok(targets)
}

/// The memory cgroup of this process. Its limits also hold for a cgroup below it.
fn own_cgroup() -> Result<PathBuf, BenchError> {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let find = |marker: &str, mount: &str| {
        let (_, path) = memberships.lines().find_map(|line| line.split_once(marker))?;
        Some(Path::new(mount).join(path))
    };
    let found = find(":memory:/", "/sys/fs/cgroup/memory").or_else(|| find("0::/", "/sys/fs/cgroup"));
    found.ok_or_else(|| BenchError("this machine has no memory cgroups".into()))
}

/// A cgroup of version 1 or 2 with the memory limit and no swap. It is removed when dropped.
struct Cgroup(PathBuf);

impl Cgroup {
    fn create(parent: &Path) -> Result<Self, BenchError> {
        let path = parent.join(format!("nuthatch-distant-{}", std::process::id()));
        fs::create_dir(&path).map_err(|error| BenchError::about("create the cgroup", &path, &error))?;
        let cgroup = Self(path);

        let versions = [("memory.max", "memory.swap.max"), ("memory.limit_in_bytes", "memory.swappiness")];
        let files = versions.into_iter().find(|(limit, _)| cgroup.0.join(limit).exists());
        let (limit, swap) =
            files.ok_or_else(|| BenchError(format!("{} has no memory controller", cgroup.0.display())))?;
        write(&cgroup.0, limit, &LIMIT_BYTES.to_string())?;
        if cgroup.0.join(swap).exists() {
            write(&cgroup.0, swap, "0")?;
        }
        Ok(cgroup)
    }

    /// The same command, which enters the cgroup before its program starts.
    fn confine(&self, command: &Command) -> Command {
        let mut confined = Command::new("sh");
        confined.args(["-c", r#"echo $$ >"$0" && exec "$@""#]).arg(self.0.join("cgroup.procs"));
        confined.arg(command.get_program()).args(command.get_args());
        confined.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        confined
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove the cgroup {}: {error}", self.0.display());
        }
    }
}
