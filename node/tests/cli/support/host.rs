//! Keeps the tests independent of their machine: its environment variables, temporary directory and ports.

use std::{
    env,
    ffi::OsStr,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
    process::{Command, Stdio},
    sync::Mutex,
};

/// Ports below those that Linux assigns by itself, and above those of the samples.
const PORTS: Range<u16> = 20_000..32_000;
/// The number of ports that a process claims with one descriptor.
const BLOCK_LEN: u16 = 100;

/// A command that inherits no setting of Nuthatch, no credential and no proxy from the person who runs the tests.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let upper = name.to_string_lossy().to_uppercase();
        if ["NUTHATCH_", "AWS_", "SUDO_"].iter().any(|prefix| upper.starts_with(prefix)) || upper.ends_with("_PROXY") {
            command.env_remove(name);
        }
    }
    command.env("NUTHATCH_TEST_WEAK_KDF", "1").stdin(Stdio::null());
    command
}

/// Splits a command line at its spaces, except those in the path of the temporary directory.
pub fn split_line(line: &str) -> Vec<&str> {
    let temporary = env::temp_dir();
    let paths = line.match_indices(temporary.to_str().unwrap());
    let paths: Vec<Range<usize>> = paths.map(|(start, path)| start..start + path.len()).collect();
    let spaces = line.match_indices(' ').map(|(offset, _)| offset);
    let separators = spaces.filter(|offset| !paths.iter().any(|path| path.contains(offset)));

    let mut words = Vec::new();
    let mut start = 0;
    for end in separators.chain([line.len()]) {
        words.push(&line[start..end]);
        start = end + 1;
    }
    words.retain(|word| !word.is_empty());
    words
}

/// A TCP and UDP port that stays free while its server is down, which one from binding port 0 does not.
pub fn reserve_port() -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().unwrap();
    loop {
        if let Some(port) = unused.next() {
            return port;
        }
        *unused = claim_block();
    }
}

/// Claims a block of ports until this process ends. Its first port stays bound, which keeps other test programs out.
fn claim_block() -> Range<u16> {
    let claim = |first: u16| {
        let lock = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
        let block = first + 1..first + BLOCK_LEN;
        block.clone().all(is_free).then_some((lock, block))
    };
    let (lock, block) = PORTS.step_by(BLOCK_LEN.into()).find_map(claim).expect("a block of ports is free");
    std::mem::forget(lock);
    block
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

/// The options that give `setup` reserved ports.
pub fn setup_ports() -> String {
    format!("--port {} --storage-port {}", reserve_port(), reserve_port())
}
