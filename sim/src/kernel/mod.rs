//! The simulator's kernel: virtual time, the network, the machines' clocks and the trace.
//!
//! Invariant: all of a node's external effects go through a `Life`, which has no effect once it has ended. The
//! remaining tasks and destructors of a crashed process therefore cannot reach its disk, its sockets or the storage.

pub mod clock;
pub mod fault;
pub mod interpose;
mod life;
pub mod network;
pub mod panics;
mod queue;
pub mod rng;
pub mod trace;

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use clock::Clocks;
use fault::{Moment, Node};
pub use life::Life;
use network::Network;
pub use queue::Event;
use queue::Queue;
use rng::Stream;
use trace::Trace;

/// Locks a mutex and ignores poisoning, which is safe because there is one thread and no update is left half done.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The kernel's state for one machine.
#[derive(Debug)]
pub struct Machine {
    /// Its name, which is also its host name.
    pub name: String,
    /// Its address.
    pub address: IpAddr,
    /// Its clocks.
    pub clocks: Clocks,
    /// Whether its process runs.
    pub up: bool,
    /// The boot count, which is the number of its current or last life.
    pub life: u64,
    /// Whether its disk is full.
    pub disk_full: bool,
    /// The result with which its process exited, until the world has handled it.
    pub exit: Option<Result<(), String>>,
    /// The downtime of a power loss that triggered while the node was running, until the world has handled it.
    pub doomed: Option<Duration>,
    /// The node does not run before this time.
    pub busy_until_ns: u64,
    /// The time charged to the node since it was last woken.
    debt_ns: u64,
    /// Pending `PowerLossAt` faults: the trigger, the remaining count and the downtime.
    aimed: Vec<(Moment, u32, Duration)>,
}

struct State {
    queue: Queue,
    trace: Trace,
    network: Network,
    machines: Vec<Machine>,
    running: Option<Node>,
    packets: u64,
}

/// The simulation state that the world and all its nodes' handles share.
pub struct Kernel {
    seed: u64,
    state: Mutex<State>,
}

impl fmt::Debug for Kernel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Kernel({:?})", self.state().queue)
    }
}

impl Kernel {
    /// A kernel without machines, at time 0.
    pub fn new(seed: u64, weather: fault::Weather, keep_trace: bool) -> Arc<Self> {
        let network = Network::new(weather, Stream::new(seed, "network", 0));
        Arc::new(Self {
            seed,
            state: Mutex::new(State {
                queue: Queue::default(),
                trace: Trace::new(keep_trace),
                network,
                machines: Vec::new(),
                running: None,
                packets: 0,
            }),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The run's seed.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Derives a random stream from the run's seed.
    pub fn stream(&self, purpose: &str, number: u64) -> Stream {
        Stream::new(self.seed, purpose, number)
    }

    /// Nanoseconds since the start of the run, including the time charged to the running node.
    pub fn now_ns(&self) -> u64 {
        self.state().now()
    }

    /// Schedules an event.
    pub fn schedule(&self, at_ns: u64, event: Event) {
        self.state().queue.push(at_ns, event);
    }

    /// Schedules an event some time after now.
    pub fn schedule_in(&self, after: Duration, event: Event) {
        let mut state = self.state();
        let at = state.now().saturating_add(nanos(after));
        state.queue.push(at, event);
    }

    /// Removes the next event that is due by `until_ns`, and advances time to it.
    pub fn next_event(&self, until_ns: u64) -> Option<Event> {
        self.state().queue.pop(until_ns)
    }

    /// Discards all scheduled events.
    pub fn forget_events(&self) {
        // Drop them outside the lock, because their destructors may call the kernel.
        let forgotten = self.state().queue.take();
        drop(forgotten);
    }

    /// Whether no event is scheduled.
    pub fn is_silent(&self) -> bool {
        self.state().queue.is_empty()
    }

    /// Adds a line to the trace.
    pub fn note(&self, what: fmt::Arguments<'_>) {
        self.state().note(what);
    }

    /// Adds a log line of the running node to the trace.
    pub fn log(&self, what: fmt::Arguments<'_>) {
        let mut state = self.state();
        match state.running {
            // Discard lines that a crashed process logs while it is being dropped.
            Some(node) if !state.machines.get(node.index()).is_some_and(|machine| machine.up) => {}
            Some(node) => state.note(format_args!("{node} log {what}")),
            None => state.note(format_args!("log {what}")),
        }
    }

    /// The hash of the trace.
    pub fn trace_hash(&self) -> blake3::Hash {
        self.state().trace.hash()
    }

    /// The bytes of the trace, if they are kept.
    pub fn trace_bytes(&self) -> Vec<u8> {
        self.state().trace.bytes().to_vec()
    }

    /// The number of trace lines and of packets sent.
    pub fn counts(&self) -> (u64, u64) {
        let state = self.state();
        (state.trace.lines(), state.packets)
    }

    /// Adds a machine that is switched off.
    pub fn add_machine(&self, name: &str, address: IpAddr, clocks: Clocks) -> Node {
        let mut state = self.state();
        let node = Node(u32::try_from(state.machines.len()).unwrap_or(u32::MAX));
        state.network.add_host(node, name, address);
        state.machines.push(Machine {
            name: name.to_owned(),
            address,
            clocks,
            up: false,
            life: 0,
            disk_full: false,
            exit: None,
            doomed: None,
            busy_until_ns: 0,
            debt_ns: 0,
            aimed: Vec::new(),
        });
        node
    }

    /// Calls `with` on a machine's state. Returns `None` if there is no such machine.
    pub fn machine<T>(&self, node: Node, with: impl FnOnce(&mut Machine) -> T) -> Option<T> {
        self.state().machines.get_mut(node.index()).map(with)
    }

    /// Reads or changes the network.
    pub fn network<T>(&self, with: impl FnOnce(&mut Network) -> T) -> T {
        with(&mut self.state().network)
    }

    /// Boots a machine and returns its new life, or `None` if it is already up.
    pub fn boot(self: &Arc<Self>, node: Node) -> Option<Life> {
        let mut stream = self.stream("boot clock", u64::from(node.0));
        let mut state = self.state();
        let now = state.queue.now();
        let machine = state.machines.get_mut(node.index()).filter(|machine| !machine.up)?;
        machine.up = true;
        machine.life += 1;
        machine.exit = None;
        machine.debt_ns = 0;
        machine.busy_until_ns = 0;
        // Give each machine and each boot a different origin for its monotonic clock.
        machine.clocks.boot(now, 1_000_000_000 * (stream.below(100_000) + machine.life));
        Some(Life { kernel: Arc::clone(self), node, life: machine.life })
    }

    /// Ends the life of a machine: from now on its handles do nothing.
    pub fn fence(&self, node: Node) {
        let mut state = self.state();
        if let Some(machine) = state.machines.get_mut(node.index()) {
            machine.up = false;
            machine.aimed.clear();
            state.network.unbind_all(node);
        }
    }

    /// Sets the running node, and switches the interposed clocks to that node's.
    pub fn set_running(&self, node: Option<Node>) {
        let mut state = self.state();
        state.running = node;
        state.set_clocks();
    }

    /// Ends a node's turn, and marks it busy for the time charged to it. Converts `after`, the delay to its next timer
    /// on its own clocks, to the true time at which that timer is due.
    pub fn settle(&self, node: Node, after: Option<Duration>) -> Option<u64> {
        let mut state = self.state();
        let now = state.queue.now();
        let machine = state.machines.get_mut(node.index())?;
        let free = now + std::mem::take(&mut machine.debt_ns);
        machine.busy_until_ns = machine.busy_until_ns.max(free);
        after.map(|after| free.saturating_add(machine.clocks.true_duration(after)))
    }

    /// Arms a power loss for the node's `count`th next `moment`.
    pub fn aim(&self, node: Node, moment: Moment, count: u32, down: Duration) {
        self.machine(node, |machine| machine.aimed.push((moment, count.max(1), down)));
    }

    /// Heals all links, frees all disks and cancels armed power losses.
    pub fn calm(&self) {
        let mut state = self.state();
        state.network.heal_all();
        for machine in &mut state.machines {
            machine.disk_full = false;
            machine.aimed.clear();
        }
    }

    /// Delivers a packet, and returns the node that it wakes, if any.
    pub fn deliver(&self, from: SocketAddr, to: SocketAddr, bytes: Vec<u8>) -> Option<Node> {
        let inbox = self.state().network.arrive(from, to, &bytes)?;
        let reader = inbox.give(from, bytes);
        reader.map(|reader| {
            reader.wake();
            inbox.node
        })
    }
}

impl State {
    fn now(&self) -> u64 {
        let debt = self.running.and_then(|node| self.machines.get(node.index())).map_or(0, |m| m.debt_ns);
        self.queue.now() + debt
    }

    fn note(&mut self, what: fmt::Arguments<'_>) {
        let now = self.now();
        self.trace.line(now, what);
    }

    fn set_clocks(&self) {
        let now = self.now();
        match self.running.and_then(|node| self.machines.get(node.index())) {
            Some(machine) => interpose::set_clocks(machine.clocks.monotonic(now), machine.clocks.wall(now)),
            None => interpose::set_clocks(now, clock::EPOCH_NS + now),
        }
    }
}

/// Converts to nanoseconds, capped so that adding the result to a run's time cannot overflow.
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX >> 2).min(u64::MAX >> 2)
}
