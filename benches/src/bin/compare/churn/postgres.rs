//! A PostgreSQL database under pgbench, and its dumps.
//!
//! Invariant: the server runs as the user `postgres`, listens only on a socket in the work directory, and is stopped
//! before any backup.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::Command,
};

use benches::error::BenchError;

use super::source::{Source, Workload};
use crate::{measure, tree};

const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";
const USER: &str = "postgres";
/// pgbench's scale. Each branch has 10 tellers and 100,000 accounts.
const BRANCHES: f64 = 20.0;
const TRANSACTIONS_PER_DAY: u32 = 300;
const DUMP: &str = "dump.sql";
/// The log is kept short, or that of the initial load would be half of the directory.
const SETTINGS: &str = "-c listen_addresses= -c fsync=off -c min_wal_size=32MB -c max_wal_size=32MB";

struct Server {
    data: PathBuf,
    /// The directory of its socket and its log.
    runtime: PathBuf,
}

/// Makes the database on day 0, runs the transactions of a later day, and dumps it.
pub fn advance(workload: &Workload, day: u32) -> Result<(), BenchError> {
    let server = Server { data: workload.path(Source::Postgres), runtime: workload.root.join("postgres-runtime") };
    let dumps = workload.path(Source::Dump);
    if day == 0 {
        tree::make_directory(&dumps)?;
        server.create()?;
    }
    server.while_running(|| {
        if day == 0 {
            server.load((BRANCHES * workload.scale).ceil() as u64)?;
        } else {
            let transactions = format!("--transactions={}", TRANSACTIONS_PER_DAY * workload.changes);
            server.client("pgbench", &["--no-vacuum", &transactions, &format!("--random-seed={day}")])?;
        }
        // Reading a table cleans up its pages, so the directory would differ in a run without the dump.
        server.client("pg_dump", &[&format!("--file={}", dumps.join(DUMP).display())])
    })
}

/// Replaces the compressed dump with one of the current dump.
pub fn compress_dump(workload: &Workload) -> Result<(), BenchError> {
    let directory = workload.path(Source::Gzip);
    tree::make_directory(&directory)?;
    let path = directory.join(format!("{DUMP}.gz"));
    let file = File::create(&path).map_err(|error| BenchError::about("make", &path, &error))?;
    let mut gzip = Command::new("gzip");
    gzip.args(["--fast", "--stdout"]).arg(workload.path(Source::Dump).join(DUMP)).stdout(file);
    measure::output(gzip).map(drop)
}

impl Server {
    fn create(&self) -> Result<(), BenchError> {
        let mut install = Command::new("install");
        install.args(["-d", "-m", "700", "-o", USER]).arg(&self.data).arg(&self.runtime);
        measure::output(install)?;
        self.administer("initdb", &["--no-sync", "--auth=trust", "--locale=C", "--encoding=UTF8"])
    }

    /// Fills pgbench's tables. Its own accounts are padded with spaces, which compress to nothing.
    fn load(&self, branches: u64) -> Result<(), BenchError> {
        self.client("pgbench", &["--initialize", "--init-steps=t"])?;
        let rows = format!(
            "INSERT INTO pgbench_branches SELECT n, 0 FROM generate_series(1, {branches}) n;
             INSERT INTO pgbench_tellers SELECT n, (n - 1) / 10 + 1, 0 FROM generate_series(1, {branches} * 10) n;
             INSERT INTO pgbench_accounts SELECT n, (n - 1) / 100000 + 1, 0, md5(n::text) || md5((-n)::text)
                 FROM generate_series(1, {branches} * 100000) n;"
        );
        self.client("psql", &["--no-psqlrc", "--command", &rows])?;
        self.client("pgbench", &["--initialize", "--init-steps=vp"])
    }

    fn while_running(&self, work: impl FnOnce() -> Result<(), BenchError>) -> Result<(), BenchError> {
        let runtime = self.runtime.display();
        let options = format!("{SETTINGS} -k '{runtime}'");
        self.administer("pg_ctl", &["start", "--log", &format!("{runtime}/log"), "--options", &options])?;
        let result = work();
        let stopped = self.administer("pg_ctl", &["stop"]);
        result.and(stopped)
    }

    /// Runs a program on the data directory, as its owner.
    fn administer(&self, program: &str, words: &[&str]) -> Result<(), BenchError> {
        let mut command = Command::new("/usr/bin/setpriv");
        command.args(["--reuid", USER, "--regid", USER, "--clear-groups"]).arg(Path::new(PROGRAMS).join(program));
        command.args(words).env_clear().env("PGDATA", &self.data).current_dir(&self.runtime);
        measure::output(command).map(drop)
    }

    /// Runs a client. Its environment is emptied, so that no variable can lead it to another server.
    fn client(&self, program: &str, words: &[&str]) -> Result<(), BenchError> {
        let mut command = Command::new(Path::new(PROGRAMS).join(program));
        command.args(words).env_clear().env("PGHOST", &self.runtime).env("PGUSER", USER);
        measure::output(command).map(drop)
    }
}
