//! Measures the rounds of a copy on OpenSSH's SFTP server, beside `rclone copy` to the same server.
//!
//! Invariant: a time counts only if the server then holds as many bytes below `domain` as the primary.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use benches::{error::BenchError, relay::Relay, target::Target};
use serde_json::Value;
use testkit::{Process, sftp::SftpServer};

use crate::{
    contender::Contender as _,
    corpus::{self, Part},
    measure,
    nuthatch::Nuthatch,
    round::Round,
    tree,
};

const COPY: &str = "box";
/// The number of rounds with nothing to do, of which the median counts.
const REPEATS: usize = 3;
/// Longer than the mount remembers a directory, so that each round asks the server.
const CACHE_EXPIRY: Duration = Duration::from_secs(21);

/// The seconds of the first round, and of a round with nothing to do.
struct Times {
    first: f64,
    idle: f64,
}

/// The server, behind a relay with the round trip.
struct Far {
    server: SftpServer,
    /// The relay's `HOST:PORT`.
    socket: String,
    home: PathBuf,
    log: PathBuf,
}

/// Backs up both corpora, and lets rclone and the leader copy the repository.
pub fn beside_rclone(round: &Round<'_>, round_trip: Duration) -> Result<Vec<Target>, BenchError> {
    let home = round.work.join("far");
    let server = SftpServer::start(&round.work.join("sshd"), &home).map_err(|error| server_error(&error))?;
    let relay = Relay::start(&format!("http://{}", server.address))?;
    relay.set_round_trip(round_trip);
    let far =
        Far { server, socket: relay.endpoint().replace("http://", ""), home, log: round.work.join("measured.log") };

    let work = round.work.join("cluster");
    let cluster = Nuthatch::open(&work, round.nuthatch, round.orchestrators, None)?;
    for part in [Part::Tree, Part::Big] {
        let source = round.work.join(format!("source-{part}"));
        corpus::make(part, &source, round.seed, round.scale)
            .map_err(|error| BenchError::about("make the corpus", &source, &error))?;
        measure::run(cluster.backup(&source, "first"), &far.log)?;
    }
    // The pause lets the orchestrators publish the last backup.
    measure::settle(true);
    let primary = cluster.built_in()?;
    let repository = cluster.stored().join("buckets").join(&primary.bucket).join(&primary.prefix);
    let bytes = data_bytes(&repository)?;

    let rclone = far.time_rclone(&repository)?;
    let (nuthatch, setup) = far.time_nuthatch(&cluster, &round.nuthatch.program, &work.join("home"))?;
    for copy in ["rclone", "nuthatch/nuthatch-copy/buckets/nuthatch/repository"] {
        let copied = data_bytes(&far.home.join(copy))?;
        if copied < bytes {
            return Err(BenchError(format!("the copy in {copy} has only {copied} of {bytes} bytes")));
        }
    }
    eprintln!("seed {}: {} MB; the setup of the copy took {setup:.2} s", round.seed, bytes / 1_000_000);
    for (who, Times { first, idle }) in [("rclone", &rclone), ("nuthatch", &nuthatch)] {
        eprintln!("seed {} {who:9} first round {first:.2} s, nothing to do {idle:.2} s", round.seed);
    }
    let name = |what: &str| format!("seed {}: {what} / rclone", round.seed);
    Ok(vec![
        Target::new(name("first round"), nuthatch.first / rclone.first, 1.25),
        Target::new(name("round with nothing to do"), nuthatch.idle / rclone.idle, 1.0),
    ])
}

impl Far {
    /// The server has no shell, so rclone compares no hashes.
    fn time_rclone(&self, repository: &Path) -> Result<Times, BenchError> {
        let (host, port) = self.socket.split_once(':').unwrap_or_default();
        let copy = || {
            let mut command = Command::new("rclone");
            command.args([
                "copy",
                "--size-only",
                "--config",
                "/dev/null",
                "--sftp-shell-type=none",
                "--sftp-user=root",
            ]);
            command.args(["--sftp-host", host, "--sftp-port", port, "--sftp-key-file"]).arg(&self.server.owner_key);
            command.arg(repository).arg(":sftp:rclone");
            self.seconds(command)
        };
        Ok(Times { first: copy()?, idle: median(copy)? })
    }

    /// Also returns the seconds before the first round. The later rounds find the storage running, as under systemd.
    fn time_nuthatch(&self, cluster: &Nuthatch, program: &Path, home: &Path) -> Result<(Times, f64), BenchError> {
        let address = format!("sftp://root@{}/nuthatch", self.socket);
        let add = || cluster.operator_command(&["storage", "copy", "add", COPY, "--no-service", "--remote", &address]);
        let refusal = json_of(add())?;
        self.server.authorize(refusal["hint"].as_str().unwrap_or_default()).map_err(|error| server_error(&error))?;
        let mut confirmed = add();
        confirmed.args(["--host-key", &self.server.fingerprint().map_err(|error| server_error(&error))?]);
        measure::settle(false);
        let (setup, first) = time_add(confirmed)?;

        let listed = fs::read_dir(home).map_err(|error| BenchError::about("list", home, &error))?;
        let mut files = listed.flatten().map(|entry| entry.path());
        let config = files.find(|file| file.extension().is_some_and(|extension| extension == "toml"));
        let config = config.ok_or_else(|| BenchError("the copy has no configuration".into()))?;
        let mut node = Command::new(program);
        node.args(["node", "run", "--with-parent"]).stdin(Stdio::null());
        let _node = Process::start_node(&mut node, &config, &["serving "])
            .map_err(|error| BenchError::about("start the node of", &config, &error))?;
        let idle = median(|| {
            thread::sleep(CACHE_EXPIRY);
            self.seconds(cluster.operator_command(&["storage", "copy", "run", COPY]))
        })?;
        Ok((Times { first, idle }, setup))
    }

    fn seconds(&self, command: Command) -> Result<f64, BenchError> {
        measure::run(command, &self.log).map(|usage| usage.seconds)
    }
}

/// Runs `storage copy add`. Returns the seconds in which it has set the copy up, and those of the round that follows.
fn time_add(mut add: Command) -> Result<(f64, f64), BenchError> {
    let failed = |error| BenchError(format!("cannot run nuthatch: {error}"));
    let began = Instant::now();
    let mut add = Process(add.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().map_err(failed)?);
    let mut setup = None;
    let mut said = String::new();
    for line in add.0.stderr.take().into_iter().flat_map(|errors| BufReader::new(errors).lines()).map_while(Result::ok)
    {
        if line.starts_with("Added the copy") {
            setup = Some(began.elapsed().as_secs_f64());
        }
        said += &format!("\n{line}");
    }
    let status = add.0.wait().map_err(failed)?;
    let setup =
        setup.filter(|_| status.success()).ok_or_else(|| BenchError(format!("the copy was not added:{said}")))?;
    Ok((setup, began.elapsed().as_secs_f64() - setup))
}

fn json_of(mut command: Command) -> Result<Value, BenchError> {
    let output = command.arg("--json").output().map_err(|error| BenchError(format!("cannot run nuthatch: {error}")))?;
    serde_json::from_slice(&output.stdout).map_err(|error| BenchError(format!("nuthatch has printed no JSON: {error}")))
}

fn median(measure: impl Fn() -> Result<f64, BenchError>) -> Result<f64, BenchError> {
    let mut seconds = (0..REPEATS).map(|_| measure()).collect::<Result<Vec<f64>, BenchError>>()?;
    seconds.sort_by(f64::total_cmp);
    Ok(seconds[REPEATS / 2])
}

fn data_bytes(repository: &Path) -> Result<u64, BenchError> {
    tree::bytes(&repository.join("domain")).map_err(|error| BenchError::about("measure", repository, &error))
}

fn server_error(error: &std::io::Error) -> BenchError {
    BenchError(format!("the SFTP server has failed: {error}"))
}
