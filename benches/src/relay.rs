//! A TCP relay in front of an S3 server, which adds latency, caps each connection, and counts the traffic.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs as _},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc::sync_channel,
    },
    thread,
    time::{Duration, Instant},
};

use crate::{error::BenchError, process, requests::Requests};

/// Bytes that are read at once from a connection.
const PIECE_BYTES: usize = 64 << 10;
/// Pieces on their way in one direction of a connection: 64 MiB.
const PIECES_MAX: usize = 1024;
/// How far a capped connection reads ahead of its rate, so that a late wake-up does not lower the rate.
const READ_AHEAD: Duration = Duration::from_millis(20);

/// The traffic of one party. Bytes include the HTTP headers.
#[derive(Debug, Clone, Default)]
pub struct Traffic {
    /// Its requests.
    pub requests: Requests,
    /// Bytes to the server.
    pub uploaded: u64,
    /// Bytes from the server.
    pub downloaded: u64,
}

/// The traffic of all parties.
#[derive(Debug, Clone, Default)]
pub struct Counts {
    /// That of the leader and any other process that [`Relay::set_orchestrators`] has named.
    pub leader: Traffic,
    /// That of all other processes.
    pub client: Traffic,
}

impl Counts {
    fn party(&mut self, is_leader: bool) -> &mut Traffic {
        if is_leader { &mut self.leader } else { &mut self.client }
    }
}

/// A relay, which runs until this program ends. Clones share it.
#[derive(Debug, Clone)]
pub struct Relay {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    round_trip_ms: AtomicU64,
    /// The cap on each direction of a connection, or 0 for none.
    bytes_per_second: AtomicU64,
    /// The ids of the processes whose traffic is counted apart.
    orchestrators: Mutex<Vec<u32>>,
    /// See [`Chain`].
    longest_chain: Arc<AtomicU64>,
    counts: Mutex<Counts>,
}

impl Shared {
    fn round_trip(&self) -> Duration {
        Duration::from_millis(self.round_trip_ms.load(Ordering::SeqCst))
    }

    /// The time that so many bytes occupy a connection.
    fn transfer_time(&self, bytes: usize) -> Duration {
        let rate = self.bytes_per_second.load(Ordering::SeqCst);
        Duration::from_nanos((bytes as u64 * 1_000_000_000).checked_div(rate).unwrap_or_default())
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn orchestrators(&self) -> MutexGuard<'_, Vec<u32>> {
        self.orchestrators.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, client: &TcpStream, server: &TcpStream) {
        let connected_at = Instant::now() + self.round_trip();
        // An orchestrator is named only after its start, when it may already have connections.
        let owner = OnceLock::new();
        let is_leader = || {
            let orchestrators = self.orchestrators().clone();
            !orchestrators.is_empty() && *owner.get_or_init(|| process::is_peer(&orchestrators, client))
        };
        let chain = Chain { longest: self.longest_chain.clone(), open: AtomicU64::new(0) };
        // Making the connection takes a round trip, too.
        chain.request(2);
        let on_request = |piece: &[u8]| {
            chain.request(1);
            let is_leader = is_leader();
            let mut counts = self.counts();
            let traffic = counts.party(is_leader);
            traffic.requests.count(piece);
            traffic.uploaded += piece.len() as u64;
        };
        let on_answer = |piece: &[u8]| {
            chain.answer();
            let is_leader = is_leader();
            self.counts().party(is_leader).downloaded += piece.len() as u64;
        };
        thread::scope(|scope| {
            scope.spawn(|| pass_on(client, server, self, connected_at, on_request, |_| ()));
            pass_on(server, client, self, connected_at, |_| (), on_answer);
        });
    }
}

impl Relay {
    /// Starts a relay without delay to the server at this URL.
    pub fn start(url: &str) -> Result<Self, BenchError> {
        let host = url.strip_prefix("http://").map(|host| host.trim_end_matches('/'));
        let host = host.ok_or_else(|| BenchError("a delay needs an http:// address: signatures name it".into()))?;
        let found = host.to_socket_addrs().ok().and_then(|mut found| found.next());
        let server = found.ok_or_else(|| BenchError(format!("{host} is no address, as host:port")))?;

        let shared = Arc::<Shared>::default();
        let serving = shared.clone();
        let address = testkit::proxy::relay(server, move |client, server| serving.serve(client, server));
        let address = address.map_err(|error| BenchError(format!("cannot relay to {server}: {error}")))?;
        Ok(Self { address, shared })
    }

    /// The URL to use instead of the server's.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Sets the time that each request and each new connection takes longer. It also applies to open connections.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.shared.round_trip_ms.store(round_trip.as_millis() as u64, Ordering::SeqCst);
    }

    /// Caps each direction of each connection. Zero removes the cap.
    pub fn set_rate(&self, bytes_per_second: u64) {
        self.shared.bytes_per_second.store(bytes_per_second, Ordering::SeqCst);
    }

    /// Counts the connections of these processes apart from now on. Name none while they are being replaced.
    pub fn set_orchestrators(&self, processes: Vec<u32>) {
        *self.shared.orchestrators() = processes;
    }

    /// The traffic since it was last taken.
    pub fn counts(&self) -> Counts {
        self.shared.counts().clone()
    }

    /// Returns the traffic, and starts counting anew.
    pub fn take_counts(&self) -> Counts {
        std::mem::take(&mut *self.shared.counts())
    }

    /// The sequential round trips so far. Concurrent requests count once.
    pub fn round_trips(&self) -> u64 {
        self.shared.longest_chain.load(Ordering::SeqCst)
    }

    /// Returns the requests since the previous call, without those that are counted apart.
    pub fn take_requests(&self) -> Requests {
        self.take_counts().client.requests
    }
}

/// One connection's part in finding the longest chain of requests in which each was sent after the answer to the one
/// before. It works like a Lamport clock, and relies on HTTP/1.1 having one open request on a connection.
struct Chain {
    /// The longest answered chain of all connections.
    longest: Arc<AtomicU64>,
    /// The length of the chain that ends in the open request, or 0 if none is open.
    open: AtomicU64,
}

impl Chain {
    /// Notes bytes of a request that takes so many round trips. Only its first bytes count.
    fn request(&self, round_trips: u64) {
        let length = self.longest.load(Ordering::SeqCst) + round_trips;
        let _ = self.open.compare_exchange(0, length, Ordering::SeqCst, Ordering::SeqCst);
    }

    /// Notes bytes of an answer.
    fn answer(&self) {
        self.longest.fetch_max(self.open.swap(0, Ordering::SeqCst), Ordering::SeqCst);
    }
}

/// Relays one direction, which is busy until `free_at`. `on_read` is called when a piece enters the relay, and
/// `on_write` just before it leaves.
fn pass_on(
    mut from: &TcpStream,
    mut to: &TcpStream,
    shared: &Shared,
    mut free_at: Instant,
    on_read: impl Fn(&[u8]) + Send,
    on_write: impl Fn(&[u8]),
) {
    let (pieces, arriving) = sync_channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut buffer = vec![0; PIECE_BYTES];
            while let Ok(len @ 1..) = from.read(&mut buffer) {
                on_read(&buffer[..len]);
                free_at = free_at.max(Instant::now()) + shared.transfer_time(len);
                let due = free_at + shared.round_trip() / 2;
                if pieces.send((due, buffer[..len].to_vec())).is_err() {
                    break;
                }
                thread::sleep(free_at.saturating_duration_since(Instant::now() + READ_AHEAD));
            }
        });
        for (due, piece) in arriving {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            on_write(&piece);
            if to.write_all(&piece).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_requests_count_as_one_round_trip() {
        let longest = Arc::new(AtomicU64::new(0));
        let [a, b] = [(); 2].map(|()| Chain { longest: longest.clone(), open: AtomicU64::new(0) });
        a.request(1);
        b.request(1);
        a.answer();
        // The rest of a body is not a new request.
        b.request(1);
        b.answer();
        assert_eq!(longest.load(Ordering::SeqCst), 1);
        b.request(1);
        b.answer();
        b.answer();
        assert_eq!(longest.load(Ordering::SeqCst), 2);
    }

    #[test]
    fn relay_caps_a_connection_and_counts_the_leader_apart() {
        let server = testkit::proxy::serve(|mut client| client.write_all(&[0; 100_000]).unwrap());
        let relay = Relay::start(&format!("http://{}", server.unwrap())).unwrap();
        relay.set_rate(2_000_000);
        let parent = std::os::unix::process::parent_id();
        for (leader, expected) in [(std::process::id(), [100_000, 0]), (parent, [0, 100_000])] {
            relay.set_orchestrators(vec![leader]);
            let began = Instant::now();
            TcpStream::connect(relay.address).unwrap().read_to_end(&mut Vec::new()).unwrap();
            assert!(began.elapsed() >= Duration::from_millis(50));
            let counts = relay.take_counts();
            assert_eq!([counts.leader.downloaded, counts.client.downloaded], expected);
        }
    }

    #[test]
    fn relay_forwards_all_bytes_with_delay() {
        let echo = testkit::proxy::serve(|mut client| {
            let mut heard = Vec::new();
            client.read_to_end(&mut heard).unwrap();
            client.write_all(&heard).unwrap();
        });
        let delay = Duration::from_millis(20);
        let began = Instant::now();
        let relay = Relay::start(&format!("http://{}", echo.unwrap())).unwrap();
        relay.set_round_trip(2 * delay);
        let mut client = TcpStream::connect(relay.address).unwrap();
        let said: Vec<u8> = (0..300_000).map(|at: u32| at as u8).collect();
        client.write_all(&said).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut heard = Vec::new();
        client.read_to_end(&mut heard).unwrap();
        assert!(heard == said && began.elapsed() >= 4 * delay, "{:?}", began.elapsed());
    }
}
