//! Accepts the users' connections, and reads and writes their frames.
//!
//! Invariant: a flood cannot disturb a backup. Connections, frames and the rate of refusals are bounded, and nothing
//! that a caller does is logged above the debug level.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::tasks::TaskGroup;
use env::local::{LocalStream, UserId};
use protocol::{
    failure::Failure,
    limits,
    local::{self, HEADER_LEN, LocalRight, Request},
};

use super::{LocalCaller, LocalUserServer};

/// The delay after each answer, except those that carry a user's files.
const ANSWER_DELAY: Duration = Duration::from_millis(50);
/// The listener rests after this many connections. It must still outrun a flood, or other users could not connect.
const ACCEPT_BATCH: usize = 64;
const ACCEPT_DELAY: Duration = Duration::from_millis(10);
/// The delay after a failure to accept, which lasts as long as the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A caller sends its first request as soon as it has connected.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of connections of each user. `None` stands for callers that are not identified yet.
#[derive(Clone, Default)]
struct ConnectionCounts(Arc<Mutex<BTreeMap<Option<UserId>, usize>>>);

/// One connection's share of the limits, until it is dropped.
struct CountedConnection {
    counts: ConnectionCounts,
    user: Option<UserId>,
}

impl ConnectionCounts {
    /// Counts a new connection. Returns `None` if the user's limit or the total limit is reached.
    fn try_add(&self, user: Option<UserId>) -> Option<CountedConnection> {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let of_user = counts.get(&user).copied().unwrap_or(0);
        let total: usize = counts.values().sum();
        if of_user >= limits::LOCAL_CONNECTIONS_PER_USER_MAX || total >= limits::LOCAL_CONNECTIONS_MAX {
            return None;
        }
        counts.insert(user.clone(), of_user + 1);
        Some(CountedConnection { counts: self.clone(), user })
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut counts = self.counts.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count @ 2..) = counts.remove(&self.user) {
            counts.insert(self.user.clone(), count - 1);
        }
    }
}

/// Serves connections until it is dropped.
pub(super) async fn accept_all(server: Arc<LocalUserServer>) {
    let tasks = TaskGroup::new();
    let slots = ConnectionCounts::default();
    loop {
        for _ in 0..ACCEPT_BATCH {
            let stream = match server.listener.accept().await {
                Ok(stream) => stream,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a local connection");
                    server.env.clock.sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let Some(slot) = slots.try_add(stream.user().ok()) else { continue };
            let server = server.clone();
            tasks.spawn(async move {
                if let Err(error) = Box::pin(serve_connection(&server, stream, slot)).await {
                    tracing::debug!(%error, "a local connection has ended");
                }
            });
        }
        server.env.clock.sleep(ACCEPT_DELAY).await;
    }
}

/// Answers the requests of one connection in turn.
async fn serve_connection(
    server: &LocalUserServer,
    mut stream: Box<dyn LocalStream>,
    mut slot: CountedConnection,
) -> io::Result<()> {
    let mut body = tokio::select! {
        biased;
        body = read_frame(&mut *stream) => body?,
        () = server.env.clock.sleep(FIRST_REQUEST_TIMEOUT) => return Err(io::ErrorKind::TimedOut.into()),
    };
    let user = stream.user()?;
    // The caller was not identified when it connected, so its connection now moves to its user's limit.
    if slot.user.is_none() {
        let slots = slot.counts.clone();
        drop(slot);
        slot = slots.try_add(Some(user.clone())).ok_or(io::ErrorKind::QuotaExceeded)?;
    }
    let _slot = slot;

    let mut caller = LocalCaller::new(user);
    loop {
        let request = Request::decode(&body);
        let reads_files = request.as_ref().is_ok_and(|request| request.right() == Some(LocalRight::Restore));
        let answer = match request {
            Ok(request) => server.answer(&mut caller, request).await,
            Err(failure) => Err(failure),
        };
        let needs_delay = answer.is_err() || !reads_files;
        let frame = answer.unwrap_or_else(|failure| local::frame(&Err::<(), Failure>(failure)));
        write_all(&mut *stream, &frame).await?;
        drop(frame);
        if needs_delay {
            server.env.clock.sleep(ANSWER_DELAY).await;
        }
        body = read_frame(&mut *stream).await?;
    }
}

async fn read_frame(stream: &mut dyn LocalStream) -> io::Result<Vec<u8>> {
    let mut header = [0; HEADER_LEN];
    read_exact(stream, &mut header).await?;
    let mut body = vec![0; local::body_len(header, limits::LOCAL_REQUEST_BYTES_MAX).map_err(io::Error::other)?];
    read_exact(stream, &mut body).await?;
    Ok(body)
}

async fn read_exact(stream: &mut dyn LocalStream, buffer: &mut [u8]) -> io::Result<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        match stream.read(&mut buffer[filled..]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => filled += read,
        }
    }
    Ok(())
}

async fn write_all(stream: &mut dyn LocalStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match stream.write(bytes).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => bytes = &bytes[written..],
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_cannot_take_the_connections_of_the_others() {
        let slots = ConnectionCounts::default();
        let take_all = |user: usize| -> Vec<CountedConnection> {
            std::iter::from_fn(|| slots.try_add(Some(UserId(user.to_string())))).take(1000).collect()
        };
        let first = take_all(0);
        assert_eq!(first.len(), limits::LOCAL_CONNECTIONS_PER_USER_MAX);
        let others: Vec<CountedConnection> = (1..100).flat_map(take_all).collect();
        assert_eq!(first.len() + others.len(), limits::LOCAL_CONNECTIONS_MAX);

        drop(first);
        assert_eq!(take_all(0).len(), limits::LOCAL_CONNECTIONS_PER_USER_MAX);
        drop(others);
        assert!(slots.0.lock().unwrap().is_empty());
    }
}
