//! One simulated world: machines, a network, an object storage, and time.
//!
//! Invariant: the trace is a function of the seed, the options, the nodes and the scheduled faults. This requires a
//! fresh thread in a fresh process, which `process` provides. Otherwise leftover process state affects the run.

mod events;
mod setup;
mod siege;

use std::{pin::Pin, sync::Arc, time::Duration};

use anyhow::Context;
pub use setup::{BootInfo, Copies, Exit, Invitation, KeyCopy, Machine, Options, Tracer};
use tokio::runtime::Runtime;

use crate::{
    env::{
        Belongings,
        disk::{Drive, Image},
        files::{FileSystem, SimFiles},
        store::StorageServer,
    },
    history::{
        Event as Asked, What,
        recorder::{Recorder, Shared},
    },
    journal::Journal,
    kernel::{
        Event, Kernel, Life,
        clock::{self, Clocks},
        fault::{Fault, Node, Planned},
        interpose, lock, nanos, panics,
        rng::Stream,
    },
};

type Process = Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>>;

type Check = Box<dyn FnMut(&World) -> anyhow::Result<()>>;

struct Slot {
    boot: Arc<dyn Fn(env::Env, BootInfo) -> Process + Send + Sync>,
    belongings: Belongings,
    running: Option<(Runtime, Life)>,
    entropy: Option<Stream>,
    restart_after: Option<Duration>,
    /// The copy of its data directory that `Fault::DataCopied` saved.
    copy: Option<Image>,
    /// Incremented whenever the node runs or stops, which invalidates earlier wake-ups.
    ticket: u64,
}

/// The world.
pub struct World {
    kernel: Arc<Kernel>,
    options: Options,
    slots: Vec<Slot>,
    store: Arc<StorageServer>,
    exits: Vec<Exit>,
    panics: Vec<String>,
    history: Shared,
    copies: Copies,
    events: u64,
    /// The check that follows every watched change of the storage, the number that it has seen, and its first failure.
    storage_check: Option<Check>,
    watched_changes: usize,
    violation: Option<String>,
    has_ended: bool,
    is_forgery_expected: bool,
    _journal: tracing::subscriber::DefaultGuard,
}

impl World {
    /// Creates an empty world. This thread uses simulated time and entropy until the world is dropped.
    pub fn new(seed: u64, options: Options) -> anyhow::Result<Self> {
        let kernel = Kernel::new(seed, options.weather.clone(), options.keep_trace);
        panics::collect();
        interpose::swap_entropy(Some(kernel.stream("world entropy", 0)));
        interpose::set_active(true);
        let checked = interpose::check();
        kernel.set_running(None);
        let journal = tracing::subscriber::set_default(Journal::new(Arc::clone(&kernel), options.log));
        kernel.note(format_args!("seed {seed} hashers {:016x}", interpose::hasher_fingerprint()));
        let store = Arc::new(StorageServer::new(options.storage_ms.clone(), kernel.stream("storage", 0)));
        let world = Self {
            kernel,
            options,
            slots: Vec::new(),
            store,
            exits: Vec::new(),
            panics: Vec::new(),
            history: Shared::default(),
            copies: Copies::default(),
            events: 0,
            storage_check: None,
            watched_changes: 0,
            violation: None,
            has_ended: false,
            is_forgery_expected: false,
            _journal: journal,
        };
        checked.map_err(anyhow::Error::msg)?;
        Ok(world)
    }

    /// Adds a machine that is switched off. Each boot calls `boot`, and the process exits when that future completes.
    pub fn add_node<F, P>(&mut self, machine: Machine, boot: F) -> Node
    where
        F: Fn(env::Env, BootInfo) -> P + Send + Sync + 'static,
        P: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let number = self.slots.len() as u64;
        let error = nanos(self.options.clock_error);
        let offset = self.kernel.stream("clock error", number).within(&(0..2 * error + 1));
        let offset = offset.cast_signed() - error.cast_signed();
        let node = self.kernel.add_machine(&machine.name, machine.address, Clocks::new(offset));
        let drive = Drive::new(self.options.sync_us.clone(), self.kernel.stream("disk", number));
        let belongings =
            Belongings { disk: Arc::new(drive), files: Arc::new(FileSystem::new(machine.user)), cache: Arc::default() };
        self.slots.push(Slot {
            boot: Arc::new(move |env, info| Box::pin(boot(env, info))),
            belongings,
            running: None,
            entropy: None,
            restart_after: machine.restart_after,
            copy: None,
            ticket: 0,
        });
        node
    }

    /// Kills a machine's process, and sets the program for its later boots.
    pub fn recast<F, P>(&mut self, node: Node, boot: F)
    where
        F: Fn(env::Env, BootInfo) -> P + Send + Sync + 'static,
        P: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.end_life(node);
        if let Some(slot) = self.slots.get_mut(node.index()) {
            slot.belongings.disk.release();
            slot.boot = Arc::new(move |env, info| Box::pin(boot(env, info)));
        }
    }

    /// All nodes, in the order they were added.
    pub fn nodes(&self) -> Vec<Node> {
        (0..self.slots.len() as u32).map(Node).collect()
    }

    /// Schedules a fault, at a time since the start of the run.
    pub fn schedule(&self, at: Duration, fault: Fault) {
        self.kernel.schedule(nanos(at), Event::Fault(fault, None));
    }

    /// Schedules a fault for the current time.
    pub fn strike(&self, fault: Fault) {
        self.schedule(self.now(), fault);
    }

    /// Schedules the faults of a plan whose indexes satisfy `wanted`.
    pub fn schedule_plan(&self, plan: Vec<Planned>, wanted: impl Fn(usize) -> bool) {
        for (number, planned) in plan.into_iter().enumerate().filter(|(number, _)| wanted(*number)) {
            self.kernel.schedule(nanos(planned.at), Event::Fault(planned.fault, Some(number)));
        }
    }

    /// Switches all machines on, one after the other, now.
    pub fn boot_all(&self) {
        for node in self.nodes() {
            self.strike(Fault::Boot(node));
        }
    }

    /// Time since the start of the run.
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.kernel.now_ns())
    }

    /// The true time in milliseconds since 1970, which the storage uses for its objects' timestamps.
    pub fn wall_ms(&self) -> u64 {
        (clock::EPOCH_NS + self.kernel.now_ns()) / 1_000_000
    }

    /// Runs until `reached` holds or the run's time is `deadline`. Returns whether `reached` holds.
    pub fn run_until(&mut self, deadline: Duration, mut reached: impl FnMut(&Self) -> bool) -> bool {
        loop {
            if reached(self) {
                return true;
            }
            let Some(event) = self.kernel.next_event(nanos(deadline)) else { return reached(self) };
            self.events += 1;
            self.kernel.set_running(None);
            self.happen(event);
            let watched_changes = self.store.disk(|disk| disk.watched_changes());
            if std::mem::replace(&mut self.watched_changes, watched_changes) < watched_changes {
                self.check_storage();
            }
        }
    }

    /// Runs `check` after every event in which a pack, segment or commit is deleted. In a run with copies, it also
    /// follows every write of one.
    pub fn watch_storage(&mut self, check: impl FnMut(&Self) -> anyhow::Result<()> + 'static) {
        self.storage_check = Some(Box::new(check));
    }

    /// Runs that check now, if it has ever been due. A backup may have committed a deleted chunk since.
    pub fn check_storage(&mut self) {
        if self.watched_changes > 0
            && self.violation.is_none()
            && let Some(mut check) = self.storage_check.take()
        {
            self.violation = check(self).err().map(|error| format!("{error:#}"));
            if let Some(violation) = &self.violation {
                self.note(format_args!("{violation}"));
            }
            self.storage_check = Some(check);
        }
    }

    /// The first failure of that check.
    pub fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    /// Runs for this much virtual time.
    pub fn run_for(&mut self, duration: Duration) {
        let deadline = self.now() + duration;
        self.run_until(deadline, |_| false);
    }

    /// Kills all machines, discards all scheduled events, and ends the network, disk and storage faults.
    pub fn end(&mut self) {
        for node in self.nodes() {
            self.end_life(node);
        }
        self.kernel.forget_events();
        self.kernel.calm();
        self.store.calm(self.wall_ms());
        self.kernel.note(format_args!("the run has ended"));
        self.has_ended = true;
    }

    /// Whether `end` was called.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Notes that the play has forged a ledger, so that a voter's report of that does not fail the run.
    pub fn expect_forgery(&mut self) {
        self.is_forgery_expected = true;
    }

    /// Whether `expect_forgery` was called.
    pub fn is_forgery_expected(&self) -> bool {
        self.is_forgery_expected
    }

    /// A stream for decisions of a scenario.
    pub fn stream(&self, purpose: &str) -> Stream {
        self.kernel.stream(&format!("scenario {purpose}"), 0)
    }

    /// The run's seed.
    pub fn seed(&self) -> u64 {
        self.kernel.seed()
    }

    /// The machines' names, in the order they were added.
    pub fn names(&self) -> Vec<String> {
        let name = |node| self.kernel.machine(node, |machine| machine.name.clone()).unwrap_or_default();
        self.nodes().into_iter().map(name).collect()
    }

    /// Whether the machine is on.
    pub fn is_up(&self, node: Node) -> bool {
        self.kernel.machine(node, |machine| machine.up).unwrap_or(false)
    }

    /// The machine's data directory, as a checker sees it.
    pub fn disk(&self, node: Node) -> Option<&Drive> {
        self.slots.get(node.index()).map(|slot| &*slot.belongings.disk)
    }

    /// The machine's files, from outside, as root.
    pub fn files(&self, node: Node) -> Option<SimFiles> {
        let slot = self.slots.get(node.index())?;
        Some(SimFiles::outside(Arc::clone(&self.kernel), Arc::clone(&slot.belongings.files)))
    }

    /// The object storage, from outside.
    pub fn store(&self) -> &Arc<StorageServer> {
        &self.store
    }

    /// Processes that ended by themselves, so far.
    pub fn exits(&self) -> &[Exit] {
        &self.exits
    }

    /// The panics inside nodes so far, including caught ones.
    pub fn panics(&self) -> &[String] {
        &self.panics
    }

    /// The requests and outcomes recorded so far.
    pub fn history(&self) -> Vec<Asked> {
        lock(&self.history).clone()
    }

    /// Adds an event that belongs to no machine to the history.
    pub fn record(&self, what: What) {
        Recorder::new(&self.kernel, &self.history).note(what);
    }

    /// The keys and tokens that are kept outside the machines.
    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    /// Adds a line to the trace.
    pub fn note(&self, what: std::fmt::Arguments<'_>) {
        self.kernel.note(what);
    }

    /// The hash of the trace so far.
    pub fn trace_hash(&self) -> blake3::Hash {
        self.kernel.trace_hash()
    }

    /// The trace so far, if it is kept.
    pub fn trace_bytes(&self) -> Vec<u8> {
        self.kernel.trace_bytes()
    }

    /// The numbers of events, trace lines and packets so far.
    pub fn counts(&self) -> (u64, u64, u64) {
        let (lines, packets) = self.kernel.counts();
        (self.events, lines, packets)
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for node in self.nodes() {
            self.end_life(node);
        }
        // Drain the queue to break the reference cycle between the kernel and its pending events.
        while self.kernel.next_event(u64::MAX).is_some() {}
        interpose::set_active(false);
        interpose::swap_entropy(None);
        panics::release();
    }
}

/// Opens a copy of a node's database as of its last sync, for a checker.
pub fn open_durable(drive: &Drive, name: &str) -> anyhow::Result<Option<redb::Database>> {
    let Some(copy) = drive.durable_copy(name) else { return Ok(None) };
    let database = redb::Builder::new().create_with_backend(copy);
    Ok(Some(database.with_context(|| format!("the database {name} does not open any more"))?))
}
