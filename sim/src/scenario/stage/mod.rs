//! The setup that most scenarios share: three real orchestrators, machines that run scripted users, and a script, which
//! is state that they all share outside the simulated network.
//!
//! Invariant: an error exit of a user's process, or an unexpected panic, fails the run at once.

pub mod accident;
pub mod admin;
pub mod background;
pub mod cloned;
pub mod comeback;
pub mod founding;
pub mod hand;
pub mod liar;
pub mod needs;
pub mod person;
mod player;
pub mod published;
pub mod recovery_token;
pub mod tree;
pub mod twin;
pub mod verdicts;

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use anyhow::{bail, ensure};

pub use self::player::{MayRetry, Player};
use crate::{
    kernel::{
        fault::{Fault, Node},
        lock,
    },
    scenario::Scenario,
    world::{Machine, World},
};

/// The default number of orchestrators. They are the first nodes.
pub const ORCHESTRATORS: u32 = 3;

/// The probability that the orchestrators' storage credential permits deletes.
const MAY_DELETE_PPM: u32 = 300_000;

/// State that the machines and the checker share outside the simulated world.
pub type Shared<S> = Arc<Mutex<S>>;

/// A world with a cluster, and the scenario's shared script.
pub struct Stage<'w, S> {
    /// The world.
    pub world: &'w mut World,
    script: Shared<S>,
    deadline: Duration,
    people: u8,
    rules: Rules,
}

impl<'w, S: Default + fmt::Debug + Send + 'static> Stage<'w, S> {
    /// Creates an empty stage whose storage accepts the orchestrators' credential. `wait` fails at `deadline`, which
    /// counts from the start of the run.
    pub fn set(world: &'w mut World, scenario: &Scenario, deadline: Duration) -> Self {
        // Some credentials permit deletes even if the scenario needs none.
        let may_delete = world.stream("credential").chance(MAY_DELETE_PPM);
        world.store().allow(&founding::credential(), may_delete);
        let rules = Rules { orchestrators: 0, fatal_errors: |_| false, panics: scenario.panics, seen: (0, 0) };
        Self { world, script: Shared::default(), deadline, people: 0, rules }
    }

    /// Selects the orchestrator errors that fail the run. By default none does, because an orchestrator may exit on a
    /// full disk and is then restarted.
    pub fn fatal_errors(&mut self, unforgiven: fn(&str) -> bool) {
        self.rules.fatal_errors = unforgiven;
    }

    /// Adds an orchestrator named `o0`, `o1` and so on. Call this before `person`.
    pub fn orchestrator<F, P>(&mut self, role: F) -> Node
    where
        F: Fn(Player<S>) -> P + Send + Sync + 'static,
        P: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.rules.orchestrators += 1;
        let number = self.rules.orchestrators as u8;
        self.add(&format!("o{}", number - 1), Ipv4Addr::new(10, 0, 0, number), role)
    }

    /// Adds `ORCHESTRATORS` ordinary orchestrators.
    pub fn orchestrators(&mut self) {
        for _ in 0..ORCHESTRATORS {
            self.orchestrator(founding::orchestrate);
        }
    }

    /// Adds a machine that runs a scripted user.
    pub fn person<F, P>(&mut self, name: &str, role: F) -> Node
    where
        F: Fn(Player<S>) -> P + Send + Sync + 'static,
        P: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.people += 1;
        self.add(name, Ipv4Addr::new(10, 0, 1, self.people), role)
    }

    fn add<F, P>(&mut self, name: &str, address: Ipv4Addr, role: F) -> Node
    where
        F: Fn(Player<S>) -> P + Send + Sync + 'static,
        P: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let script = Arc::clone(&self.script);
        let machine = Machine::new(name, IpAddr::V4(address));
        self.world.add_node(machine, move |env, info| role(Player::new(env, info, Arc::clone(&script))))
    }

    /// Kills a machine's process, and boots it with a new role.
    pub fn recast<F, P>(&mut self, node: Node, role: F)
    where
        F: Fn(Player<S>) -> P + Send + Sync + 'static,
        P: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let script = Arc::clone(&self.script);
        self.world.recast(node, move |env, info| role(Player::new(env, info, Arc::clone(&script))));
        self.world.strike(Fault::Boot(node));
    }

    /// The script.
    pub fn script(&self) -> MutexGuard<'_, S> {
        lock(&self.script)
    }

    /// Runs until the script satisfies `reached`. Fails at the deadline, with `what` in the message.
    pub fn wait(&mut self, what: &str, reached: impl Fn(&S) -> bool) -> anyhow::Result<()> {
        let script = Arc::clone(&self.script);
        let finished = self.run_until(self.deadline, || reached(&lock(&script)))?;
        ensure!(finished, "I14: stuck, no {what}: {:?}", self.script());
        Ok(())
    }

    /// Runs until the script satisfies `reached` or the run's time is `by`. Returns whether it was satisfied.
    pub fn reach(&mut self, by: Duration, reached: impl Fn(&S) -> bool) -> anyhow::Result<bool> {
        let script = Arc::clone(&self.script);
        self.run_until(by, || reached(&lock(&script)))
    }

    /// Runs until the run's time is `moment`. Process errors and panics still fail the run.
    pub fn pass_until(&mut self, moment: Duration) -> anyhow::Result<()> {
        self.run_until(moment, || false).map(drop)
    }

    fn run_until(&mut self, moment: Duration, reached: impl Fn() -> bool) -> anyhow::Result<bool> {
        let rules = &mut self.rules;
        let mut failed = None;
        let finished = self.world.run_until(moment, |world| {
            failed = rules.broken(world);
            failed.is_some() || reached()
        });
        failed.map_or(Ok(finished), |failure| bail!("{failure}"))
    }

    /// Kills a process, and starts it again a moment later.
    pub fn restart(&self, node: Node) {
        self.world.strike(Fault::Kill(node));
        self.world.schedule(self.world.now() + Duration::from_millis(500), Fault::Boot(node));
    }
}

/// The failure conditions common to all scenarios.
struct Rules {
    orchestrators: u32,
    /// Selects the orchestrator errors that fail the run.
    fatal_errors: fn(&str) -> bool,
    /// Substrings of expected panic messages.
    panics: &'static [&'static str],
    /// The numbers of exits and panics already checked, kept because the check runs after every event.
    seen: (usize, usize),
}

impl Rules {
    fn broken(&mut self, world: &World) -> Option<String> {
        if let Some(violation) = world.violation() {
            return Some(violation.to_owned());
        }
        let exits = &world.exits()[self.seen.0..];
        let panics = &world.panics()[self.seen.1..];
        self.seen = (world.exits().len(), world.panics().len());
        let failed = exits.iter().filter_map(|exit| Some((exit.node, exit.error.as_ref()?)));
        let mut counted = failed.filter(|(node, error)| node.0 >= self.orchestrators || (self.fatal_errors)(error));
        let failed = counted.next().map(|(node, error)| format!("{node} failed: {error}"));
        let mut unexpected = panics.iter().filter(|panic| !self.panics.iter().any(|part| panic.contains(part)));
        failed.or_else(|| unexpected.next().map(|panic| format!("a panic: {panic}")))
    }
}

/// Hides a large field of a script from `Debug` output.
#[derive(Clone, Default)]
pub struct Redacted<T>(pub T);

impl<T> fmt::Debug for Redacted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl<T> Deref for Redacted<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Redacted<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}
