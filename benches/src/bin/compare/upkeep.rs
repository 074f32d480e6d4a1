//! Counts the requests and bytes of prunes and marks at a proxy, for this program and for an older one.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use benches::{error::BenchError, target::Target};
use protocol::{
    limits,
    names::{ObjectKey, ObjectPrefix},
};
use serde_json::Value;
use testkit::proxy::{CountingProxy, Traffic};

use crate::{contender::Contender as _, corpus::Draws, measure, nuthatch::Nuthatch, remote::Remote, round::Round};

/// The image at scale 1, and the weeks of its history. Each week has one backup and one prune.
const IMAGE_BYTES: f64 = (192 << 20) as f64;
const WEEKS: usize = 10;
/// A week overwrites one block in each so many bytes, on average. That changes about an eighth of the image's chunks.
const BYTES_PER_WRITE: usize = 10 << 20;
const BLOCK_BYTES: usize = 4096;
/// The packs at scale 1 that a mark finds, and the snapshots.
const PACKS: f64 = 2000.0;
const SNAPSHOTS: usize = 5;
/// The wait for the publication of a backup's index.
const POLL: Duration = Duration::from_millis(200);
const POLLS_MAX: usize = 300;

/// A cluster of one orchestrator that reaches its bucket through a proxy.
struct Site {
    label: String,
    cluster: Nuthatch,
    proxy: CountingProxy,
    /// The bucket without the proxy.
    direct: Remote,
    work: PathBuf,
    source: PathBuf,
}

type Benchmark = fn(&Round<'_>, &Site) -> Result<f64, BenchError>;

/// Runs both benchmarks with both programs. The programs run at the same time, because nothing is timed.
pub fn run(round: &Round<'_>, older: &Path) -> Result<Vec<Target>, BenchError> {
    let ratio = |name: &str, benchmark: Benchmark| {
        let measure =
            |who: &str, program: &Path| benchmark(round, &Site::open(round, &format!("{name}-{who}"), program)?);
        thread::scope(|scope| {
            let older = scope.spawn(|| measure("older", older));
            let current = measure("current", round.nuthatch)?;
            let older = older.join().map_err(|_| BenchError("the older program's benchmark panicked".into()))??;
            Ok::<f64, BenchError>(current / older)
        })
    };
    let name = |what: &str| format!("seed {}: {what} / older", round.seed);
    Ok(vec![
        Target::new(name("download for each freed byte"), ratio("repack", repack)?, 0.5),
        Target::new(name("requests of a mark with 1% new packs"), ratio("mark", mark)?, 0.05),
    ])
}

/// Returns the bytes that weekly prunes with the default options download for each byte that they free.
fn repack(round: &Round<'_>, site: &Site) -> Result<f64, BenchError> {
    let path = site.source.join("image");
    let mut draws = Draws::new(round.seed, "upkeep");
    let at_image = |error| BenchError::about("write", &path, &error);
    let image = File::create_new(&path).map_err(at_image)?;
    let len = (IMAGE_BYTES * round.scale) as usize;
    image.write_all_at(&draws.noise(len), 0).map_err(at_image)?;
    site.admin("policy set cluster keep_last=1")?;
    site.back_up()?;
    let mut requests = 0;
    let mut downloaded = 0;
    let mut reported = 0;
    let mut freed = 0;
    for _ in 0..WEEKS {
        for _ in 0..len.div_ceil(BYTES_PER_WRITE) {
            let offset = draws.below(len / BLOCK_BYTES) * BLOCK_BYTES;
            image.write_all_at(&draws.noise(BLOCK_BYTES), offset as u64).map_err(at_image)?;
        }
        site.back_up()?;
        site.admin("snapshot forget --all-clients --expired --now --yes")?;
        let (result, traffic) = site.counted("storage prune --now --irreversible")?;
        requests += traffic.requests;
        downloaded += traffic.downloaded;
        reported += result["bytes_downloaded"].as_u64().unwrap_or(0);
        freed += result["bytes_freed"].as_u64().unwrap_or(0);
    }
    let target = site.work.join("restored");
    measure::run(site.cluster.restore(&site.source, "", &target), &site.work.join("restore.log"))?;
    round.check("nuthatch", &site.source, &site.cluster.restored(&site.source, &target))?;
    let stored = site.direct.bytes()?;
    eprintln!(
        "{}: {requests} requests downloaded {downloaded} bytes ({reported} reported) and freed {freed}; {stored} are \
         stored for an image of {len}",
        site.label
    );
    Ok(downloaded as f64 / freed as f64)
}

/// Returns the requests of a mark, after the packs have grown by 1% since the previous one.
fn mark(round: &Round<'_>, site: &Site) -> Result<f64, BenchError> {
    let mut draws = Draws::new(round.seed, "upkeep");
    for number in 0..SNAPSHOTS {
        let path = site.source.join(number.to_string());
        fs::write(&path, draws.noise(BLOCK_BYTES)).map_err(|error| BenchError::about("write", &path, &error))?;
        site.proxy.take();
        site.back_up()?;
    }
    eprintln!("{}: a backup of one new file: {:?}", site.label, site.proxy.take());
    let packs = (PACKS * round.scale) as u64;
    let mut requests = 0;
    for (which, numbers) in [("first", 0..packs), ("second", packs..packs + packs.div_ceil(100))] {
        add_packs(&site.direct, numbers).map_err(|error| BenchError(format!("cannot add packs: {error}")))?;
        let (result, traffic) = site.counted("storage prune --dry-run")?;
        if result["domains"][0]["bytes_unreadable"] != 0 || !result["domains"][0]["blocked"].is_null() {
            return Err(BenchError(format!("the mark could not read everything: {result}")));
        }
        eprintln!("{}: the {which} mark: {traffic:?}", site.label);
        requests = traffic.requests;
    }
    Ok(requests as f64)
}

/// Stores copies of a small pack under other leases. A mark needs as many requests for one as for a pack of large files.
fn add_packs(remote: &Remote, leases: std::ops::Range<u64>) -> Result<(), Box<dyn std::error::Error>> {
    let store = remote.store().map_err(|BenchError(text)| text)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listed = runtime.block_on(store.list("domain"))?;
    let keys = listed.iter().filter_map(|(path, len)| Some((*len, path.parse::<ObjectKey>().ok()?)));
    let largest = keys.filter(|(_, key)| matches!(key.place, ObjectPrefix::Pack(_))).max();
    let (_, mut key) = largest.ok_or("the backups have stored none")?;
    let bytes = runtime.block_on(store.get(&key.to_string(), limits::OBJECT_BYTES_MAX))?;
    for lease in leases {
        key.name.lease.index = lease;
        runtime.block_on(store.put_new(&key.to_string(), bytes.clone()))?;
    }
    Ok(())
}

impl Site {
    fn open(round: &Round<'_>, name: &str, program: &Path) -> Result<Self, BenchError> {
        let direct = round.remote.as_ref().ok_or_else(|| BenchError("--upkeep needs --s3".into()))?.below(name);
        let server = direct.endpoint.strip_prefix("http://").map(str::to_owned);
        let server =
            server.ok_or_else(|| BenchError("--upkeep needs an address of the form http://HOST:PORT".into()))?;
        let proxy =
            CountingProxy::start(server).map_err(|error| BenchError(format!("cannot start a proxy: {error}")))?;
        let mut proxied = direct.clone();
        proxied.endpoint = format!("http://{}", proxy.address);
        let work = round.work.join(name);
        let source = round.work.join(format!("{name}-source"));
        fs::create_dir(&source).map_err(|error| BenchError::about("make", &source, &error))?;
        let program = fs::canonicalize(program).map_err(|error| BenchError::about("find", program, &error))?;
        let cluster = Nuthatch::open(&work, &program, 1, Some(proxied))?;
        Ok(Self { label: format!("seed {} {name}", round.seed), cluster, proxy, direct, work, source })
    }

    /// Runs an admin's command, and returns its JSON.
    fn admin(&self, line: &str) -> Result<Value, BenchError> {
        let output = self.cluster.operator_command(&line.split(' ').collect::<Vec<_>>()).arg("--json").output();
        let output = output.map_err(|error| BenchError(format!("cannot run `{line}`: {error}")))?;
        // The exit code of `cluster status` also reports health issues.
        let result =
            serde_json::from_slice(&output.stdout).ok().filter(|_| output.status.success() || line == "cluster status");
        result.ok_or_else(|| BenchError(format!("`{line}` failed: {output:?}")))
    }

    /// The same, with all traffic to the bucket while it ran.
    fn counted(&self, line: &str) -> Result<(Value, Traffic), BenchError> {
        self.proxy.take();
        Ok((self.admin(line)?, self.proxy.take()))
    }

    /// Backs up the source, and waits until its index is published.
    fn back_up(&self) -> Result<(), BenchError> {
        measure::run(self.cluster.backup(&self.source, "upkeep"), &self.work.join("backup.log"))?;
        for _ in 0..POLLS_MAX {
            thread::sleep(POLL);
            if self.admin("cluster status")?["orchestrators"][0]["segments_waiting"] == 0 {
                return Ok(());
            }
        }
        Err(BenchError("the orchestrator does not publish a backup's index".into()))
    }
}
