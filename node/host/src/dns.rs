//! Name lookups on detached threads, with each name's last answer as a substitute for a slow one.
//!
//! A lookup cannot be cancelled, and takes many seconds where a name server is out of reach. On tokio's blocking pool it
//! would delay the exit of a command that has long reached the cluster by another route. It also outlasts the timeout of
//! a dial, so its answer is kept for the next one.
//!
//! Invariant: every call asks the resolver, so an old answer is replaced as soon as a new one can be had.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::sync::{Semaphore, oneshot, watch};

/// Enough for the retries at every address of a full roster while DNS does not answer.
static LOOKUP_THREADS: Semaphore = Semaphore::const_new(256);
static LAST_ANSWERS: Mutex<BTreeMap<String, watch::Sender<Vec<SocketAddr>>>> = Mutex::new(BTreeMap::new());
/// The names whose answers are kept: far more than a cluster has. Beyond that, all are forgotten.
const NAMES_MAX: usize = 256;
/// The time after which the last answer is used. It leaves a dial most of its timeout.
const FRESH_ANSWER_TIMEOUT: Duration = Duration::from_millis(250);

/// The addresses of `host:port`.
pub async fn lookup(host_and_port: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host_and_port.parse() {
        return Ok(vec![address]);
    }
    lookup_with(host_and_port, |host| Ok((host, 0).to_socket_addrs()?.collect())).await
}

/// Resolves the host with `resolve`. After `FRESH_ANSWER_TIMEOUT`, the answer of another lookup of that host is
/// accepted too, whichever is available first.
async fn lookup_with<R>(host_and_port: &str, resolve: R) -> io::Result<Vec<SocketAddr>>
where
    R: FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
{
    let parts = host_and_port.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let (host, port) = parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "it is not HOST:PORT"))?;
    let last_answer = last_answer_channel(host);
    let mut answers = last_answer.subscribe();
    let fresh_lookup = resolve_on_thread(host.to_owned(), resolve, last_answer);
    tokio::pin!(fresh_lookup);
    let mut addresses = match tokio::time::timeout(FRESH_ANSWER_TIMEOUT, &mut fresh_lookup).await {
        Ok(addresses) => addresses?,
        Err(_) => {
            let cached =
                async { answers.wait_for(|answer| !answer.is_empty()).await.ok().map(|answer| answer.clone()) };
            tokio::select! {
                addresses = fresh_lookup => addresses?,
                Some(addresses) = cached => addresses,
            }
        }
    };
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

/// The channel that holds the last addresses of a host. Its value is empty until a lookup has succeeded.
fn last_answer_channel(host: &str) -> watch::Sender<Vec<SocketAddr>> {
    let mut names = LAST_ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    if names.len() >= NAMES_MAX {
        names.clear();
    }
    names.entry(host.to_owned()).or_default().clone()
}

/// Asks the resolver, and keeps its answer even if the caller has given up.
async fn resolve_on_thread<R>(
    host: String,
    resolve: R,
    last_answer: watch::Sender<Vec<SocketAddr>>,
) -> io::Result<Vec<SocketAddr>>
where
    R: FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
{
    let permit = LOOKUP_THREADS.acquire().await.map_err(io::Error::other)?;
    let (sender, answer) = oneshot::channel();
    std::thread::Builder::new().name("dns".into()).spawn(move || {
        let resolved = resolve(&host);
        if let Ok(addresses) = &resolved {
            last_answer.send_replace(addresses.clone());
        }
        let _ = sender.send(resolved);
        drop(permit);
    })?;
    let resolved = answer.await.map_err(io::Error::other)?;
    resolved.map_err(|error| io::Error::new(error.kind(), format!("the host name does not resolve ({error})")))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{SyncSender, sync_channel};

    use futures_util::FutureExt as _;

    use super::*;

    type Answer = io::Result<Vec<SocketAddr>>;

    /// A resolver that answers when the test says so.
    fn resolver() -> (SyncSender<Answer>, impl FnOnce(&str) -> Answer + Send + 'static) {
        let (sender, answers) = sync_channel(1);
        (sender, move |_: &str| answers.recv().map_err(io::Error::other)?)
    }

    fn at(address: &str) -> Vec<SocketAddr> {
        vec![address.parse().unwrap()]
    }

    #[tokio::test]
    async fn late_answer_serves_the_next_caller_until_a_newer_one_arrives() {
        for (address, expected) in [("192.0.2.1:0", "192.0.2.1:443"), ("192.0.2.2:0", "192.0.2.2:443")] {
            let mut answers = last_answer_channel("slow.example").subscribe();
            let (late, slow) = resolver();
            assert!(lookup_with("slow.example:7300", slow).now_or_never().is_none());
            late.send(Ok(at(address))).unwrap();
            answers.changed().await.unwrap();

            let (_never, silent) = resolver();
            assert_eq!(lookup_with("slow.example:443", silent).await.unwrap(), at(expected));
        }
    }

    #[tokio::test]
    async fn unknown_name_is_an_error() {
        let error = lookup_with("typo.example:1", |_| Err(io::ErrorKind::NotFound.into())).await.unwrap_err();
        assert!(error.to_string().contains("does not resolve"), "{error}");
    }
}
