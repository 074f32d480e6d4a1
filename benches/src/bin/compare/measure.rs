//! Measures one process: elapsed time, CPU time, peak memory and page faults.
//!
//! Invariant: this program uses little memory. Linux carries a parent's peak across `exec`, so a large parent would
//! inflate every figure. It also waits for no other child during a measurement, because page faults are read from the
//! sum over its children.

use std::{
    fs::{self, File},
    io,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use benches::{error::BenchError, process};
use serde::Serialize;
use wait4::Wait4 as _;

/// Lines of a failed command's output that are shown.
const LOG_LINES: usize = 5;
/// The time between two samples of a watched process.
const WATCH_INTERVAL: Duration = Duration::from_millis(10);
/// The leader has finished when it has been idle for this long. Its jobs look for work about every two seconds.
const QUIET: Duration = Duration::from_secs(3);
const QUIET_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The CPU time in one such interval above which a server is busy.
const IDLE_CPU_SECONDS_MAX: f64 = 0.045;
/// A leader that is busy for this long after the set-up is stuck.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(300);
/// Nuthatch expects a younger file to change again while it is read.
pub const EDIT_AGE: Duration = Duration::from_secs(6);

/// The resource usage of a finished process.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Usage {
    /// Wall-clock time.
    pub seconds: f64,
    /// User and system time, including child processes.
    pub cpu_seconds: f64,
    /// The most resident memory of the largest process.
    pub peak_bytes: u64,
    /// Minor and major page faults, including child processes.
    pub page_faults: u64,
}

/// Runs a command to its end. Its output goes to `log`; a failure quotes the end of it.
pub fn run(mut command: Command, log: &Path) -> Result<Usage, BenchError> {
    let faults_before = process::page_faults_of_children();
    let start = Instant::now();
    let ended = spawn(&mut command, log)?.wait4().map_err(|error| cannot_run(&command, &error))?;
    let seconds = start.elapsed().as_secs_f64();
    if !ended.status.success() {
        return Err(failure(&command, ended.status, log));
    }
    let cpu_seconds = (ended.rusage.utime + ended.rusage.stime).as_secs_f64();
    let page_faults = process::page_faults_of_children().saturating_sub(faults_before);
    Ok(Usage { seconds, cpu_seconds, peak_bytes: ended.rusage.maxrss, page_faults })
}

/// Runs a command that is not measured and must succeed, and returns its standard output.
pub fn output(mut command: Command) -> Result<String, BenchError> {
    let output = command.output().map_err(|error| cannot_run(&command, &error))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(if output.stderr.is_empty() { &output.stdout } else { &output.stderr });
        return Err(failure_quoting(&command, output.status, &errors));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// How a watched command ended.
#[derive(Debug)]
pub enum Ending {
    Finished,
    /// The watcher had it killed.
    Killed,
    Failed(BenchError),
}

/// Runs a command, and kills it once `should_kill` says so for its process id and its running time.
///
/// The peak memory is sampled, so the size of this program does not inflate it.
pub fn watch(
    mut command: Command,
    log: &Path,
    should_kill: impl Fn(u32, Duration) -> bool,
) -> Result<(Usage, Ending), BenchError> {
    let faults_before = process::page_faults_of_children();
    let start = Instant::now();
    let mut child = spawn(&mut command, log)?;
    let mut peak_bytes = 0;
    let mut is_killed = false;
    let ended = loop {
        std::thread::sleep(WATCH_INTERVAL);
        if let Some(ended) = child.try_wait4().map_err(|error| cannot_run(&command, &error))? {
            break ended;
        }
        peak_bytes = peak_bytes.max(process::read(child.id()).unwrap_or_default().peak);
        if !is_killed && should_kill(child.id(), start.elapsed()) {
            is_killed = child.kill().is_ok();
        }
    };

    let cpu_seconds = (ended.rusage.utime + ended.rusage.stime).as_secs_f64();
    let page_faults = process::page_faults_of_children().saturating_sub(faults_before);
    let usage = Usage { seconds: start.elapsed().as_secs_f64(), cpu_seconds, peak_bytes, page_faults };
    let ending = if ended.status.success() {
        Ending::Finished
    } else if is_killed {
        Ending::Killed
    } else {
        Ending::Failed(failure(&command, ended.status, log))
    };
    Ok((usage, ending))
}

fn spawn(command: &mut Command, log: &Path) -> Result<Child, BenchError> {
    let child =
        File::create(log).and_then(|out| command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out).spawn());
    child.map_err(|error| cannot_run(command, &error))
}

fn cannot_run(command: &Command, error: &io::Error) -> BenchError {
    BenchError(format!("cannot run {}: {error}", shown(command)))
}

fn failure(command: &Command, status: ExitStatus, log: &Path) -> BenchError {
    failure_quoting(command, status, &fs::read_to_string(log).unwrap_or_default())
}

fn failure_quoting(command: &Command, status: ExitStatus, log: &str) -> BenchError {
    let lines: Vec<&str> = log.lines().collect();
    let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n  ");
    BenchError(format!("{} failed ({status}):\n  {last}", shown(command)))
}

/// Like `run`, plus the time to sync `target`, which not every program does itself.
pub fn run_to_disk(command: Command, log: &Path, target: &Path) -> Result<Usage, BenchError> {
    let usage = run(command, log)?;
    let start = Instant::now();
    let written = File::open(target).and_then(|target| Ok(rustix::fs::syncfs(&target)?));
    written.map_err(|error| BenchError::about("write out", target, &error))?;
    Ok(Usage { seconds: usage.seconds + start.elapsed().as_secs_f64(), ..usage })
}

fn shown(command: &Command) -> String {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// The resource usage of running processes so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Standing {
    /// Total user and system time.
    pub cpu_seconds: f64,
    /// The sum of the most resident memory that each had.
    pub peak_bytes: u64,
}

/// Sums the usage of running processes, ignoring those that have exited.
pub fn standing(processes: &[u32]) -> Standing {
    let mut sum = Standing::default();
    for process in processes {
        let read = |name: &str| fs::read_to_string(format!("/proc/{process}/{name}")).unwrap_or_default();
        let status = read("status");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let peak_kib: u64 = peak.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok()).unwrap_or_default();
        sum.peak_bytes += peak_kib << 10;
        // Fields 14 and 15; the second, a name in parentheses, may have spaces in it.
        let stat = read("stat");
        let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_whitespace();
        let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
        sum.cpu_seconds += ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
    }
    sum
}

/// Waits until no server uses the processor, and the counter `progress` stands still.
pub fn await_quiet(servers: &[u32], timeout: Duration, progress: impl Fn() -> u64) -> Result<(), BenchError> {
    let cpu_seconds = || -> Vec<f64> { servers.iter().map(|server| standing(&[*server]).cpu_seconds).collect() };
    let began = Instant::now();
    let mut busy_at = began;
    while !servers.is_empty() && busy_at.elapsed() < QUIET {
        if began.elapsed() > timeout + QUIET {
            return Err(BenchError(format!("the leader is still busy after {} s", timeout.as_secs())));
        }
        let progress_before = progress();
        let cpu_before = cpu_seconds();
        std::thread::sleep(QUIET_POLL_INTERVAL);
        let is_busy = cpu_seconds().iter().zip(cpu_before).any(|(now, before)| now - before > IDLE_CPU_SECONDS_MAX);
        if is_busy || progress() != progress_before {
            busy_at = Instant::now();
        }
    }
    Ok(())
}

/// Waits until the leaders among these servers have published, attested and compared what the backups have stored.
pub fn await_leaders(servers: &[u32]) -> Result<(), BenchError> {
    await_quiet(servers, LEADER_TIMEOUT, || 0)
}

/// Flushes pending writes and lets fresh timestamps age, so that all contenders start a phase in the same state.
pub fn settle(after_change: bool) {
    rustix::fs::sync();
    if after_change {
        std::thread::sleep(Duration::from_millis(2500));
    }
}

/// The one-minute load average.
pub fn load() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_measured_and_a_failure_quotes_it() {
        let work = tempfile::tempdir().unwrap();
        let log = work.path().join("log");
        let shell = |script: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            command
        };
        let usage = run(shell("i=0; while [ $i -lt 20000 ]; do i=$((i+1)); done"), &log).unwrap();
        assert!(usage.cpu_seconds > 0.0 && usage.seconds > 0.0 && usage.peak_bytes > 0, "{usage:?}");
        assert!(usage.page_faults > 0, "{usage:?}");
        let BenchError(text) = run(shell("echo out of cheese; exit 7"), &log).unwrap_err();
        assert!(text.contains("out of cheese") && text.contains('7'), "{text}");
    }

    #[test]
    fn usage_of_a_running_process_is_read() {
        let own = standing(&[std::process::id()]);
        assert!(own.peak_bytes > 1 << 20, "{own:?}");
        assert_eq!(standing(&[]), Standing::default());
    }
}
