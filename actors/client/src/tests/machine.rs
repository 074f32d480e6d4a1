//! A machine in memory that reaches no orchestrator. Its tests must run on Tokio's paused clock.

use std::{
    collections::BTreeMap,
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll},
    time::Duration,
};

use actors_net::{KeepAlivePace, TrustAnchors};
use env::{
    Clock, Disk, Env, Host, Net,
    fs_snapshot::{FsSnapshotScope, SnapshotGuard, Snapshots, VolumeState},
    host::{Hook, HookReport},
};
use jiff::tz::TimeZone;
use protocol::{
    format::{keys::IndexKeys, kit::KitKeys},
    ids::{DomainId, Hash, PublicKey, TokenId},
    path::PathBuf,
    record::{Chunker, Storage},
    replicated::Enrollment,
    time::UnixMillis,
    token::Welcome,
};
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use testkit::CountingRng;

use super::{
    REPOSITORY, START, signed_policy,
    support::{self, files::MemoryFiles},
};
use crate::{Client, ClientConfiguration, ClientProfile, state};

pub struct Machine {
    pub env: Env,
    pub host: Arc<FakeHost>,
    pub files: Arc<MemoryFiles>,
}

impl Machine {
    pub fn new() -> Self {
        let host = Arc::new(FakeHost::default());
        let files = Arc::new(MemoryFiles::new());
        let env = Env {
            clock: Arc::new(PausedClock(tokio::time::Instant::now())),
            rng: Arc::new(CountingRng::default()),
            net: Arc::new(NoNetwork),
            files: files.clone(),
            host: host.clone(),
            ..testkit::env(Arc::default())
        };
        Self { env, host, files }
    }

    /// Enrolls the machine with new keys, and opens its client.
    pub fn enroll(&self) -> Client {
        let token = TokenId([2; 32]);
        let mut profile = ClientProfile::create(&*self.env.rng, token, &trust());
        let keys = profile.public_keys();
        profile.enrollment = Some(Enrollment {
            client: profile.client(),
            keys,
            kit: KitKeys { opening: keys.sealing, signing: keys.commit },
            certificate_number: 1,
            name: "nest".into(),
            token,
            domain: DomainId([2; 16]),
            tags: Vec::new(),
            at: START,
            former: None,
            more: Default::default(),
        });
        let generations = vec![support::generation()];
        profile.welcome = Some(Welcome { generations, index: IndexKeys::new([6; 32]), more: Default::default() });
        profile.save(&*self.env.disk).unwrap();
        Client::open(&self.env, KeepAlivePace::Busy).unwrap()
    }

    /// The configuration that an orchestrator would send for this policy.
    pub fn configuration(changes: &[&str]) -> ClientConfiguration {
        ClientConfiguration {
            domain: support::domain(Chunker { min: 4 << 10, average: 16 << 10, max: 64 << 10 }),
            storage: Storage {
                repository: REPOSITORY,
                name: "main".into(),
                endpoint: "https://storage.invalid".into(),
                region: "here".into(),
                bucket: "backups".into(),
                prefix: String::new(),
                virtual_host: false,
                ca_certificates: Vec::new(),
                credential: Hash([0; 32]),
                flags: 0,
                capacity: None,
                public: None,
                more: Default::default(),
            },
            policy: Arc::new(signed_policy(changes)),
            policy_failure: None,
            records: trust().empty_record_set(),
            verified: Default::default(),
        }
    }
}

fn trust() -> TrustAnchors {
    TrustAnchors::new(PublicKey([1; 32]), 1, vec!["orchestrator.invalid:1".into()])
}

/// Records hooks and file system snapshots. A hook whose name begins with `bad` fails, and the hook `dump` reports two
/// failed dumps.
#[derive(Default)]
pub struct FakeHost {
    events: Mutex<Vec<String>>,
    pub battery: Mutex<Option<u8>>,
    pub is_metered: AtomicBool,
    /// The result of taking snapshots.
    pub volumes: Mutex<BTreeMap<PathBuf, VolumeState>>,
    pub is_snapshot_lost: Arc<AtomicBool>,
}

impl FakeHost {
    /// The events since the last call. That of a hook has its name, and its job, result and outcome if it gets them.
    pub fn take_events(&self) -> Vec<String> {
        std::mem::take(&mut *self.events.lock().unwrap())
    }

    fn record(&self, event: &str) {
        self.events.lock().unwrap().push(event.into());
    }
}

#[env::boxed]
impl Host for FakeHost {
    fn name(&self) -> String {
        "nest".into()
    }
    fn time_zone(&self) -> TimeZone {
        TimeZone::UTC
    }
    async fn battery(&self) -> Option<u8> {
        *self.battery.lock().unwrap()
    }
    async fn is_metered(&self) -> bool {
        self.is_metered.load(SeqCst)
    }
    fn set_nice(&self, _: u8) {}
    async fn run(&self, hook: Hook<'_>) -> Result<(), String> {
        let mut words = vec![hook.name];
        for wanted in ["NUTHATCH_JOB", "NUTHATCH_RESULT", "NUTHATCH_OUTCOME"] {
            words.extend(hook.variables.iter().find(|(name, _)| *name == wanted).map(|(_, value)| value.as_str()));
        }
        self.record(&words.join(" "));
        if hook.name.starts_with("bad") { Err(format!("{} has failed", hook.name)) } else { Ok(()) }
    }
    async fn run_before_backup(&self, hook: Hook<'_>) -> Result<HookReport, String> {
        self.run(hook).await?;
        let failed_dumps = if hook.name == "dump" { vec!["no shop".into(), "no wiki".into()] } else { Vec::new() };
        Ok(HookReport { warnings: Vec::new(), failed_dumps })
    }
    fn scratch(&self) -> io::Result<PathBuf> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn take_snapshots(&self, disk: &dyn Disk, _: FsSnapshotScope<'_>) -> Snapshots {
        self.record("take snapshots");
        disk.replace(state::FS_SNAPSHOTS.name, b"[]").unwrap();
        let guard = Box::new(FakeGuard(self.is_snapshot_lost.clone()));
        Snapshots { volumes: self.volumes.lock().unwrap().clone(), guard: Some(guard) }
    }
    fn remove_snapshots(&self, disk: &dyn Disk) -> Vec<String> {
        self.record("remove snapshots");
        disk.remove(state::FS_SNAPSHOTS.name).unwrap();
        Vec::new()
    }
}

struct FakeGuard(Arc<AtomicBool>);

impl SnapshotGuard for FakeGuard {
    fn check(&self) -> Result<(), String> {
        if self.0.load(SeqCst) { Err("the snapshot is full".into()) } else { Ok(()) }
    }
}

/// Follows Tokio's paused clock, which jumps to the next timer when all tasks wait.
struct PausedClock(tokio::time::Instant);

#[env::boxed]
impl Clock for PausedClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(START.0 + self.0.elapsed().as_millis() as u64)
    }
    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
    async fn sleep(&self, duration: Duration) {
        let _ = tokio::time::timeout(duration, std::future::pending::<()>()).await;
    }
}

/// Resolves no name. It is also its own socket, which drops every packet.
#[derive(Debug)]
struct NoNetwork;

#[env::boxed]
impl Net for NoNetwork {
    fn bind(&self, _: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Self))
    }
    fn runtime(&self) -> Arc<dyn quinn::Runtime> {
        Arc::new(quinn::TokioRuntime)
    }
    fn own_ip(&self) -> Option<IpAddr> {
        None
    }
    async fn resolve(&self, _: &str) -> io::Result<Vec<SocketAddr>> {
        Err(io::ErrorKind::NetworkDown.into())
    }
}

impl AsyncUdpSocket for NoNetwork {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Self)
    }
    fn try_send(&self, _: &Transmit<'_>) -> io::Result<()> {
        Ok(())
    }
    fn poll_recv(&self, _: &mut Context<'_>, _: &mut [IoSliceMut<'_>], _: &mut [RecvMeta]) -> Poll<io::Result<usize>> {
        Poll::Pending
    }
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(([0, 0, 0, 0], 1).into())
    }
}

impl UdpPoller for NoNetwork {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
