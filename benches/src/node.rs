//! One node of the program, as a process.
//!
//! Invariant: however this program ends, none of its nodes outlives it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use testkit::Process;

use crate::error::BenchError;

/// A running node, which is killed when dropped.
pub struct Node(Process);

impl Node {
    /// Starts a node with these roles, and waits until it has printed a line that starts with each of `words`. Returns
    /// the rest of those lines.
    pub fn start<const N: usize>(
        program: &Path,
        work: &Path,
        name: &str,
        roles: &str,
        words: [&str; N],
    ) -> Result<(Self, [String; N]), BenchError> {
        let config = write(work, &format!("{name}.toml"), &format!("data_dir = {:?}\n{roles}", work.join(name)))?;
        let mut command = Command::new(program);
        command.args(["node", "run", "--with-parent"]).env_remove("NUTHATCH_LOG").stdin(Stdio::null());
        let (process, values) = Process::start_node(&mut command, &config, &words)
            .map_err(|error| BenchError::about(&format!("start the node {name} with"), program, &error))?;
        Ok((Self(process), std::array::from_fn(|at| values[at].clone())))
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.0.0.id()
    }
}

/// The release program that was built with this one.
pub fn beside() -> Result<PathBuf, BenchError> {
    let own = std::env::current_exe().map_err(|error| BenchError(format!("cannot find this program: {error}")))?;
    Ok(own.with_file_name("nuthatch"))
}

/// Writes a file in the work directory.
pub fn write(work: &Path, name: &str, text: &str) -> Result<PathBuf, BenchError> {
    let path = work.join(name);
    fs::write(&path, text).map_err(|error| BenchError::about("write", &path, &error))?;
    Ok(path)
}
