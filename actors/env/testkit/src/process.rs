//! Child processes that end with their owner.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

/// A child process, which is killed when dropped.
pub struct Process(pub Child);

impl Process {
    /// Starts a `node run` command with this configuration file, beside which it logs. Its first lines of output must
    /// start with `prefixes`, in order. Returns the rest of each line.
    pub fn start_node(command: &mut Command, config: &Path, prefixes: &[&str]) -> io::Result<(Self, Vec<String>)> {
        let log = config.with_extension("log");
        command.arg("--config").arg(config).stderr(File::options().create(true).append(true).open(&log)?);
        let mut node = Self(command.stdout(Stdio::piped()).spawn()?);
        let mut lines = BufReader::new(node.0.stdout.take().unwrap()).lines();
        let ended = || io::Error::other(format!("the node ended: {}", fs::read_to_string(&log).unwrap_or_default()));
        let mut values = Vec::new();
        for prefix in prefixes {
            let line = lines.next().ok_or_else(ended)??;
            let unexpected = || io::Error::other(format!("the node printed {line:?} instead of {prefix:?}"));
            values.push(line.strip_prefix(prefix).ok_or_else(unexpected)?.trim().to_owned());
        }
        Ok((node, values))
    }

    /// Kills the process if it still runs, and waits until it has released its files and ports.
    pub fn kill(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
