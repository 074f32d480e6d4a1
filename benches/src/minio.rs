//! MinIO on loopback, because restic needs requests that the built-in storage does not support.

use std::{
    fs,
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use testkit::Process;

use crate::{cluster, error::BenchError};

const START_SECONDS_MAX: u32 = 60;

/// Starts `minio` from the PATH with one bucket. Returns the process and its address.
pub fn start(directory: &Path, bucket: &str) -> Result<(Process, String), BenchError> {
    let failed = |error| BenchError(format!("cannot start minio, which must be on the PATH: {error}"));
    fs::create_dir_all(directory.join("data").join(bucket)).map_err(failed)?;
    let address = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).map_err(failed)?.to_string();
    let mut command = Command::new("minio");
    let credential = cluster::credential();
    command.args(["server", "--quiet", "--certs-dir", "certs", "--address", &address, "data"]).current_dir(directory);
    command.env("MINIO_ROOT_USER", &credential.access_key).env("MINIO_ROOT_PASSWORD", &credential.secret_key);
    command.env("MINIO_UPDATE", "off").env("MINIO_BROWSER", "off").stdin(Stdio::null()).stdout(Stdio::null());
    let process = Process(command.spawn().map_err(failed)?);
    for _ in 0..START_SECONDS_MAX {
        let is_listening = TcpStream::connect(&address).is_ok();
        // It listens a moment before it is ready.
        thread::sleep(Duration::from_secs(1));
        if is_listening {
            return Ok((process, address));
        }
    }
    Err(BenchError(format!("minio does not listen on {address}")))
}
