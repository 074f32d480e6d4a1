//! Times the folder page of `nuthatch web` in a large snapshot.

use std::{
    fmt::Display,
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::{Child, ExitCode, Stdio},
    time::Instant,
};

use benches::{
    error::BenchError,
    setting::{Report, Setting},
};
use serde_json::{Value, json};

use crate::{
    site::{self, Site},
    tree::{FILES_PER_DIRECTORY, Tree},
};

const FILE_BYTES: usize = 64;

/// Time the web page of a folder, in a snapshot that has half of its files in small folders and half in a single one.
///
/// The server starts with empty caches, and no page is requested twice.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The number of files in the snapshot.
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u64).range(2000..=10_000_000))]
    files: u64,
    /// The number of pages of each kind, spread evenly over the snapshot.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pages: u64,
    #[command(flatten)]
    setting: Setting,
}

/// The milliseconds from connecting until the last byte of each page.
struct Measured {
    files: u64,
    /// The first page, which also connects to an orchestrator and loads the index.
    first: f64,
    /// In ascending order, like `huge`.
    small: Vec<f64>,
    huge: Vec<f64>,
}

/// Runs the benchmark and prints its report.
pub fn run(arguments: &Arguments) -> ExitCode {
    arguments.setting.run("everyday", async |program: &Path, work: &Path| measure(arguments, program, work))
}

fn measure(arguments: &Arguments, program: &Path, work: &Path) -> Result<Measured, BenchError> {
    let site = Site::start(program, work)?;
    let half = arguments.files / 2;
    let source = site.path("source");
    let huge = site.path("source/huge");
    let tree = Tree::generate(&source, half, FILE_BYTES)?;
    let name = |file: u64| format!("file-{file:08}.dat");
    let written = fs::create_dir(&huge)
        .and_then(|()| (0..half).try_for_each(|file| fs::write(huge.join(name(file)), format!("{file:FILE_BYTES$}"))));
    written.map_err(|error| BenchError::about("write", &huge, &error))?;
    let mut backup = site.client(&["snapshot", "create", "--json"]);
    backup.arg(&source);
    let made: Value = serde_json::from_str(site::run(backup)?.0.lines().last().unwrap_or_default()).unwrap_or_default();
    let snapshot = made["snapshot"].as_str().unwrap_or_default();

    let web = Web::start(&site)?;
    let first = web.time("", "huge")?;
    let query = |folder: &Path| {
        let escaped = folder.as_os_str().as_encoded_bytes().iter().map(|byte| format!("%{byte:02x}"));
        format!("snapshot={snapshot}&path={}", escaped.collect::<Vec<_>>().concat())
    };
    let pages = arguments.pages.min(half / FILES_PER_DIRECTORY);
    let mut small = Vec::new();
    let mut large = Vec::new();
    for file in (0..pages).map(|page| page * half / pages) {
        small.push(web.time(&query(&tree.directory(file)), &format!("file-{file}.dat"))?);
        large.push(web.time(&format!("{}&from={}", query(&huge), name(file)), &name(file + 1))?);
    }
    small.sort_by(f64::total_cmp);
    large.sort_by(f64::total_cmp);
    Ok(Measured { files: 2 * half, first, small, huge: large })
}

/// A signed-in session with `nuthatch web`. The process ends when this value is dropped.
struct Web {
    child: Child,
    host: String,
    /// The secret prefix of all pages, with a slash at each end.
    base: String,
    cookie: String,
}

impl Web {
    fn start(site: &Site) -> Result<Self, BenchError> {
        let failed = |error: io::Error| BenchError(format!("cannot open the web page: {error}"));
        let mut command = site.client(&["web", "--json"]);
        let child = command.env("NUTHATCH_HOME", site.path("home")).stdout(Stdio::piped()).spawn().map_err(failed)?;
        let mut web = Self { child, host: String::new(), base: String::new(), cookie: String::new() };
        let line = web.child.stdout.take().and_then(|stdout| BufReader::new(stdout).lines().next());
        let line = line.transpose().map_err(failed)?.unwrap_or_default();
        let printed: Value = serde_json::from_str(&line).unwrap_or_default();
        let link = printed["url"].as_str().and_then(|url| url.strip_prefix("http://")?.split_once('/'));
        let (host, path) = link.ok_or_else(|| BenchError(format!("`nuthatch web` printed no link: {line}")))?;
        web.host = host.to_owned();
        let response = web.get(&format!("/{path}")).map_err(failed)?;
        let header = |name: &str| response.lines().find_map(|line| line.strip_prefix(name)?.split(';').next());
        web.base = header("location: ").unwrap_or_default().to_owned();
        web.cookie = header("set-cookie: ").unwrap_or_default().to_owned();
        Ok(web)
    }

    fn get(&self, path: &str) -> io::Result<String> {
        let Self { host, cookie, .. } = self;
        let mut stream = TcpStream::connect(host)?;
        let mut response = String::new();
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nCookie: {cookie}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut response)?;
        Ok(response)
    }

    /// Returns the milliseconds that a folder page takes, which has to list the entry `name`.
    fn time(&self, query: &str, name: &str) -> Result<f64, BenchError> {
        let started = Instant::now();
        let response = self.get(&format!("{}restore?{query}", self.base));
        let elapsed = started.elapsed();
        let response = response.map_err(|error| BenchError(format!("cannot load a folder page: {error}")))?;
        if !response.starts_with("HTTP/1.1 200") || !response.contains(&format!(">{name}<")) {
            return Err(BenchError(format!("a folder page does not list {name}:\n{response}")));
        }
        Ok(elapsed.as_secs_f64() * 1000.0)
    }
}

impl Drop for Web {
    fn drop(&mut self) {
        // This fails only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The median and the maximum of times in ascending order.
fn summary(times: &[f64]) -> (f64, f64) {
    (times[times.len() / 2], times[times.len() - 1])
}

impl Report for Measured {
    fn text(&self) -> impl Display {
        let row = |name: String, times: &[f64]| {
            let (median, slowest) = summary(times);
            format!("{name:<36} {median:>7.1} ms {slowest:>7.1} ms")
        };
        format!(
            "{} files; {} pages of each kind\n{:<36} {:>10} {:>10}\n{}\n{}\n{}",
            self.files,
            self.small.len(),
            "",
            "median",
            "slowest",
            row("first page after the start".into(), &[self.first]),
            row(format!("folder of {FILES_PER_DIRECTORY} files"), &self.small),
            row(format!("page in a folder of {} files", self.files / 2), &self.huge),
        )
    }

    fn json(&self) -> impl Display {
        let times = |(median, slowest): (f64, f64)| json!({ "median_ms": median, "slowest_ms": slowest });
        json!({
            "files": self.files,
            "pages": self.small.len(),
            "first_ms": self.first,
            "small_folder": times(summary(&self.small)),
            "huge_folder": times(summary(&self.huge)),
        })
    }
}
