//! Process statistics and resource limits from the kernel.

use std::{fs, net::TcpStream, path::PathBuf, time::Duration};

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::error::BenchError;

/// Descriptors for everything that is not a client's socket.
const DESCRIPTORS_BESIDE: u64 = 256;

/// The resource usage of one or more processes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Reading {
    /// Resident memory of all of them, in bytes.
    pub resident: u64,
    /// The sum of their peak resident memory, in bytes.
    pub peak: u64,
    /// Processor time of all of them since their start, in user and in kernel mode.
    pub cpu: Duration,
    /// The bytes written to disk since their start.
    pub written: u64,
}

/// Sums the usage of these processes. Fails if one has exited.
pub fn read_all(processes: &[u32]) -> Result<Reading, BenchError> {
    let mut sum = Reading::default();
    for process in processes {
        let one = read(*process).ok_or_else(|| BenchError(format!("process {process} has ended: see its log")))?;
        sum.resident += one.resident;
        sum.peak += one.peak;
        sum.cpu += one.cpu;
        sum.written += one.written;
    }
    Ok(sum)
}

/// Reads a process's usage. `None` if it has exited.
pub fn read(process: u32) -> Option<Reading> {
    let file = |name: &str| fs::read_to_string(format!("/proc/{process}/{name}")).ok();
    let status = file("status")?;
    let io = file("io")?;
    let number = |text: &str, field: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(field))?;
        value.trim().trim_end_matches(" kB").parse::<u64>().ok()
    };
    let bytes = |field: &str| number(&status, field).map(|kib| kib << 10);
    let stat = file("stat")?;
    // Fields 14 and 15; the second, a name in parentheses, may have spaces in it.
    let fields = stat.rsplit_once(')')?.1.split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    let cpu = Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64);
    let written = number(&io, "write_bytes:")?;
    Some(Reading { resident: bytes("VmRSS:")?, peak: bytes("VmHWM:")?, cpu, written })
}

/// The minor and major page faults of all children that this process has waited for, and of their descendants.
pub fn page_faults_of_children() -> u64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Fields 11 and 13; the second, a name in parentheses, may have spaces in it.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_whitespace();
    fields.skip(8).step_by(2).take(2).filter_map(|field| field.parse::<u64>().ok()).sum()
}

/// Lowers the peak memory of a process to its resident memory, so that the next reading covers only the time from now.
pub fn reset_peak(process: u32) -> Result<(), BenchError> {
    fs::write(format!("/proc/{process}/clear_refs"), "5")
        .map_err(|error| BenchError(format!("cannot reset the peak memory of process {process}: {error}")))
}

/// The bytes that a process has passed to write calls, whatever their destination. `None` if it has exited.
pub fn bytes_output(process: u32) -> Option<u64> {
    let io = fs::read_to_string(format!("/proc/{process}/io")).ok()?;
    io.lines().find_map(|line| line.strip_prefix("wchar:"))?.trim().parse().ok()
}

/// Whether one of these processes holds the other end of an IPv4 connection on loopback.
pub fn is_peer(processes: &[u32], connection: &TcpStream) -> bool {
    let Some(socket) = peer_socket(connection) else { return false };
    let descriptors = processes.iter().filter_map(|process| fs::read_dir(format!("/proc/{process}/fd")).ok()).flatten();
    descriptors.flatten().any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == socket))
}

/// The other end of a connection, as the links in `/proc/PID/fd` name it.
fn peer_socket(connection: &TcpStream) -> Option<PathBuf> {
    let loopback = u32::from_ne_bytes([127, 0, 0, 1]);
    let from = connection.peer_addr().ok()?.port();
    let to = connection.local_addr().ok()?.port();
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let (_, row) = table.split_once(&format!("{loopback:08X}:{from:04X} {loopback:08X}:{to:04X}"))?;
    let inode = row.split_whitespace().nth(6)?;
    Some(format!("socket:[{inode}]").into())
}

/// Raises the file descriptor limit to allow this many sockets.
pub fn raise_descriptors(sockets: u64) -> Result<(), BenchError> {
    let needed = sockets + DESCRIPTORS_BESIDE;
    let mut limit = getrlimit(Resource::Nofile);
    if limit.maximum.is_some_and(|maximum| maximum < needed) {
        return Err(BenchError(format!(
            "this takes {needed} file descriptors, and {} are allowed: raise the limit (`ulimit -Hn`), or lower --live",
            limit.maximum.unwrap_or_default()
        )));
    }
    if limit.current.is_some_and(|current| current < needed) {
        limit.current = Some(needed);
        setrlimit(Resource::Nofile, limit)
            .map_err(|error| BenchError(format!("cannot have {needed} files: {error}")))?;
    }
    Ok(())
}

/// The bytes of memory that the machine can still give to processes.
pub fn available_memory() -> Option<u64> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    let value = info.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    value.trim().trim_end_matches(" kB").parse::<u64>().ok().map(|kib| kib << 10)
}

/// A number of bytes in MiB.
pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// The number of available cores.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_usage_fails_only_for_a_missing_process() {
        let own = read_all(&[std::process::id()]).unwrap();
        assert!(own.resident > 1 << 20 && own.peak >= own.resident, "{own:?}");
        // This is never a valid process id.
        let BenchError(text) = read_all(&[u32::MAX]).unwrap_err();
        assert!(text.contains("has ended"), "{text}");
    }
}
