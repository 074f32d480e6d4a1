//! Times the fleet page of `nuthatch web`, from the request to the last byte.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use crate::error::BenchError;

const REQUESTS: usize = 5;

/// Returns the median time of the fleet page, for the operator's directory `home`.
pub fn time_fleet_page(program: &Path, home: &Path) -> Result<Duration, BenchError> {
    let mut command = Command::new(program);
    // The home holds no client, so only the fleet is served.
    command.arg("web").arg("--home").arg(home).arg("--data-dir").arg(home);
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut server = spawned.map_err(|error| BenchError::about("run", program, &error))?;
    let measured = measure(&mut server);
    // The server may have ended by itself.
    let _ = server.kill().and_then(|()| server.wait());
    measured.map_err(|error| BenchError(format!("cannot time the fleet page: {error}")))
}

fn measure(server: &mut Child) -> io::Result<Duration> {
    let line = server.stdout.as_mut().and_then(|out| BufReader::new(out).lines().next()).transpose()?;
    let link = line.as_deref().and_then(|line| line.strip_prefix("Open http://")?.split_once('/'));
    let (host, path) = link.ok_or_else(|| io::Error::other("the server printed no link"))?;
    let opened = get(host, &format!("/{path}"), "", "303")?;
    let header = |name: &str| opened.lines().find_map(|line| line.strip_prefix(name)?.split(';').next());
    let cookie = header("set-cookie: ").unwrap_or_default();
    let base = header("location: ").unwrap_or_default();
    let mut times = Vec::new();
    for _ in 0..REQUESTS {
        let began = Instant::now();
        get(host, &format!("{base}fleet"), cookie, "200")?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    Ok(times[REQUESTS / 2])
}

fn get(host: &str, path: &str, cookie: &str, status: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(host)?;
    let mut reply = String::new();
    let request = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\ncookie: {cookie}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    stream.read_to_string(&mut reply)?;
    match reply.split(' ').nth(1) {
        Some(found) if found == status => Ok(reply),
        found => Err(io::Error::other(format!("the server answered with the status {found:?}"))),
    }
}
