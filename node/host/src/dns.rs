//! Name lookups on detached threads.
//!
//! A lookup cannot be cancelled, and takes many seconds where DNS is blocked. On tokio's blocking pool it would delay the
//! exit of a command that has long reached the cluster by another route.

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs as _},
};

use tokio::sync::{Semaphore, oneshot};

/// Enough for the retries at every address of a full roster while DNS does not answer.
static THREADS: Semaphore = Semaphore::const_new(256);

/// The addresses of `host:port`.
pub async fn lookup(host_and_port: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host_and_port.parse() {
        return Ok(vec![address]);
    }
    let permit = THREADS.acquire().await.map_err(io::Error::other)?;
    let name = host_and_port.to_owned();
    let (sender, answer) = oneshot::channel();
    std::thread::Builder::new().name("dns".into()).spawn(move || {
        // The caller may have given up.
        let _ = sender.send(name.to_socket_addrs());
        drop(permit);
    })?;
    match answer.await.map_err(io::Error::other)? {
        Ok(addresses) => Ok(addresses.collect()),
        Err(error) => Err(io::Error::new(error.kind(), format!("the host name does not resolve ({error})"))),
    }
}
