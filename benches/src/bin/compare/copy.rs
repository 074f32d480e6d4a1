//! Measures the rounds that copy the built-in storage to an S3 server: beside `rclone copy`, and with many objects.
//!
//! Invariant: a time counts only if the copy then holds as many bytes below `domain` as the primary did before.

use std::{fs, io, path::Path, process::Command};

use benches::{error::BenchError, target::Target};
use protocol::{
    ids::Sha256,
    names::{ObjectKey, ObjectName, ObjectPrefix},
};

use crate::{
    contender::Contender as _,
    corpus::{self, Part},
    measure,
    nuthatch::Nuthatch,
    remote::Remote,
    round::Round,
    tree,
};

/// The name of the copy.
const COPY: &str = "offsite";
/// The number of rounds with nothing to do, of which the median counts.
const REPEATS: usize = 3;
/// The smaller repository has this fraction of the larger one's objects.
const FEWER_DIVISOR: u64 = 10;
/// The factor by which the time for one object may grow between the two, and still count as linear.
const LINEAR_MAX: f64 = 1.25;

/// The seconds that it takes to add the copy, of the first round, and of a round with nothing to do.
struct Times {
    setup: f64,
    first: f64,
    idle: f64,
}

/// The results for one repository of tiny objects.
struct ManyObjects {
    times: Times,
    /// The growth of the leader's peak memory.
    more_mib: f64,
    /// The seconds that rclone takes to find that the same copy is complete.
    rclone_idle: f64,
}

/// Backs up both corpora, and lets rclone and the leader copy the repository.
pub fn beside_rclone(round: &Round<'_>) -> Result<Vec<Target>, BenchError> {
    let remote = remote(round)?;
    let log = round.work.join("measured.log");
    let cluster = Nuthatch::open(&round.work.join("cluster"), round.nuthatch, round.orchestrators, None)?;
    for part in [Part::Tree, Part::Big] {
        let source = round.work.join(format!("source-{part}"));
        corpus::make(part, &source, round.seed, round.scale)
            .map_err(|error| BenchError::about("make the corpus", &source, &error))?;
        measure::run(cluster.backup(&source, "first"), &log)?;
    }
    let primary = cluster.built_in()?;
    let ours = remote.below("nuthatch");
    let theirs = remote.below("rclone");
    let copy = || rclone_copy(primary, &theirs);
    let rclone = time_rounds((primary, &theirs), None, copy, &log)?;
    let nuthatch = time_rounds((primary, &ours), Some(cluster.add_copy(COPY, &ours)?), || run_copy(&cluster), &log)?;
    for (who, Times { setup, first, idle }) in [("rclone", &rclone), ("nuthatch", &nuthatch)] {
        eprintln!(
            "seed {} {who:9} setup {setup:.2} s, first round {first:.2} s, nothing to do {idle:.3} s",
            round.seed
        );
    }
    let name = |what: &str| format!("seed {}: {what} / rclone", round.seed);
    Ok(vec![
        Target::new(name("first round"), nuthatch.first / rclone.first, 1.0),
        Target::new(name("round with nothing to do"), nuthatch.idle / rclone.idle, 0.5),
    ])
}

/// Copies a repository of so many tiny objects, and one with a tenth of them.
pub fn many_objects(round: &Round<'_>, objects: u64) -> Result<Vec<Target>, BenchError> {
    let fewer = measure_objects(round, objects / FEWER_DIVISOR)?.times;
    let ManyObjects { times: all, more_mib, rclone_idle } = measure_objects(round, objects)?;
    let growth = |all: f64, fewer: f64| all / fewer / FEWER_DIVISOR as f64;
    Ok(vec![
        Target::new(format!("MiB that the leader needs more for {objects} objects"), more_mib, 256.0),
        Target::new("first round, time per object / with a tenth", growth(all.first, fewer.first), LINEAR_MAX),
        Target::new("nothing to do, time per object / with a tenth", growth(all.idle, fewer.idle), LINEAR_MAX),
        Target::new("nothing to do / rclone", all.idle / rclone_idle, 0.5),
    ])
}

fn measure_objects(round: &Round<'_>, objects: u64) -> Result<ManyObjects, BenchError> {
    let work = round.work.join(objects.to_string());
    let copy = remote(round)?.below(&objects.to_string());
    let cluster = Nuthatch::open(&work, round.nuthatch, 1, None)?;
    let log = work.join("measured.log");
    measure::run(cluster.backup(&work.join("passphrase"), "first"), &log)?;
    for command in [cluster.add_copy(COPY, &copy)?, run_copy(&cluster)] {
        measure::run(command, &log)?;
    }
    let primary = cluster.built_in()?;
    let repository = cluster.stored().join("buckets").join(&primary.bucket).join(&primary.prefix);
    add_objects(&repository, objects).map_err(|error| BenchError::about("add objects to", &repository, &error))?;
    let run = || run_copy(&cluster);
    let peak = || measure::standing(&cluster.servers()[..1]).peak_bytes;
    let before = peak();
    let times = time_rounds((primary, &copy), None, run, &log)?;
    let more_mib = peak().saturating_sub(before) as f64 / f64::from(1 << 20);
    let rclone_idle = measure::run(rclone_copy(&primary.below("domain"), &copy.below("domain")), &log)?.seconds;
    eprintln!(
        "{objects} objects: first round {:.2} s, nothing to do {:.2} s (rclone {rclone_idle:.2} s), {more_mib:.1} MiB",
        times.first, times.idle
    );
    Ok(ManyObjects { times, more_mib, rclone_idle })
}

/// Writes tiny, correctly named objects beside the packs in the built-in storage's directory.
fn add_objects(repository: &Path, objects: u64) -> io::Result<()> {
    let files = tree::files(repository)?;
    let mut keys = files.iter().filter_map(|file| file.to_str()?.strip_suffix('=')?.parse::<ObjectKey>().ok());
    let pack = keys.find(|key| matches!(key.prefix, ObjectPrefix::Pack(_)));
    let pack = pack.ok_or_else(|| io::Error::other("it holds no pack"))?;
    for bytes in (0..objects).map(u64::to_le_bytes) {
        let key = pack.prefix.object(ObjectName { hash: Sha256::of(&bytes), ..pack.name });
        let path = repository.join(format!("{key}="));
        fs::create_dir_all(path.parent().unwrap_or(repository))?;
        fs::write(path, bytes)?;
    }
    Ok(())
}

/// Times the setup and the first round, checks its result, and then times later rounds. The first round follows the
/// setup without a pause, because the leader begins it by itself.
fn time_rounds(
    (primary, copy): (&Remote, &Remote),
    setup: Option<Command>,
    round: impl Fn() -> Command,
    log: &Path,
) -> Result<Times, BenchError> {
    // The pause lets the orchestrators publish the last backup.
    measure::settle(true);
    let expected = primary.below("domain").bytes()?;
    let seconds = |command| measure::run(command, log).map(|usage| usage.seconds);
    let setup = setup.map_or(Ok(0.0), seconds)?;
    let first = seconds(round())?;
    let copied = copy.below("domain").bytes()?;
    if copied < expected {
        return Err(BenchError(format!("the copy in {} has only {copied} of {expected} bytes", copy.prefix)));
    }
    measure::settle(true);
    let mut idle = (0..REPEATS).map(|_| seconds(round())).collect::<Result<Vec<f64>, BenchError>>()?;
    idle.sort_by(f64::total_cmp);
    Ok(Times { setup, first, idle: idle[REPEATS / 2] })
}

fn remote<'r>(round: &'r Round<'_>) -> Result<&'r Remote, BenchError> {
    round.remote.as_ref().ok_or_else(|| BenchError("a copy needs --s3".into()))
}

fn run_copy(cluster: &Nuthatch) -> Command {
    cluster.operator_command(&["storage", "copy", "run", COPY])
}

/// Comparing sizes is enough for rclone, because an object's name contains its hash. `--fast-list` saves it a request
/// for each directory.
fn rclone_copy(from: &Remote, to: &Remote) -> Command {
    let mut command = Command::new("rclone");
    command.args(["copy", "--size-only", "--fast-list", "--s3-no-check-bucket", "--config", "/dev/null"]);
    for (name, remote) in [("FROM", from), ("TO", to)] {
        let settings = [
            ("TYPE", "s3"),
            ("PROVIDER", "Minio"),
            ("ENDPOINT", remote.endpoint.as_str()),
            ("ACCESS_KEY_ID", remote.credential.access_key.as_str()),
            ("SECRET_ACCESS_KEY", remote.credential.secret_key.as_str()),
        ];
        command.envs(settings.map(|(key, value)| (format!("RCLONE_CONFIG_{name}_{key}"), value)));
        command.arg(format!("{name}:{}/{}", remote.bucket, remote.prefix));
    }
    command
}
