//! Common setup of the cluster benchmarks: shared options, the working directory, and shutdown.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
    process::ExitCode,
};

use tokio::signal::unix::{SignalKind, signal};

use crate::{error::BenchError, node::beside};

/// Options of each program that measures a cluster.
#[derive(Debug, Clone, clap::Args)]
pub struct Setting {
    /// The program of this project. Default: the one that was built with this one.
    #[arg(long, value_name = "FILE")]
    nuthatch: Option<PathBuf>,
    /// Where the cluster's data lies meanwhile. Default: a new temporary directory.
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// Leave the data there.
    #[arg(long)]
    keep: bool,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

/// A benchmark's results.
pub trait Report {
    /// The results as text.
    fn text(&self) -> impl Display;
    /// The results as one JSON object.
    fn json(&self) -> impl Display;
}

impl Setting {
    /// Whether the data is to stay after the run.
    pub fn keeps_data(&self) -> bool {
        self.keep
    }

    /// Runs `measure` with the program's path and a working directory, and prints its report or error. SIGINT and
    /// SIGTERM cancel it.
    pub fn run<R: Report>(
        &self,
        name: &str,
        measure: impl AsyncFnOnce(&Path, &Path) -> Result<R, BenchError>,
    ) -> ExitCode {
        match self.measured(name, measure) {
            Ok(report) if self.json => println!("{}", report.json()),
            Ok(report) => println!("{}", report.text()),
            Err(BenchError(text)) => {
                eprintln!("{name}: {text}");
                return ExitCode::FAILURE;
            }
        }
        ExitCode::SUCCESS
    }

    fn measured<R>(
        &self,
        name: &str,
        measure: impl AsyncFnOnce(&Path, &Path) -> Result<R, BenchError>,
    ) -> Result<R, BenchError> {
        let nuthatch = self.nuthatch.clone().map_or_else(beside, Ok)?;
        let parent = self.work_dir.clone().unwrap_or_else(std::env::temp_dir);
        // Declared first, so that it is removed after everything that uses it.
        let mut work = std::fs::create_dir_all(&parent)
            .and_then(|()| tempfile::Builder::new().prefix(&format!("nuthatch-{name}-")).tempdir_in(&parent))
            .map_err(|error| BenchError::about("work in", &parent, &error))?;
        work.disable_cleanup(self.keep);
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(|error| BenchError(format!("cannot start threads: {error}")))?;
        runtime.block_on(async {
            let listen = |kind| signal(kind).map_err(|error| BenchError(format!("cannot listen for signals: {error}")));
            let mut interrupted = listen(SignalKind::interrupt())?;
            let mut terminate = listen(SignalKind::terminate())?;
            tokio::select! {
                measured = measure(&nuthatch, work.path()) => measured,
                _ = interrupted.recv() => Err(BenchError("interrupted: everything is ended and removed".into())),
                _ = terminate.recv() => Err(BenchError("told to stop: everything is ended and removed".into())),
            }
        })
    }
}
