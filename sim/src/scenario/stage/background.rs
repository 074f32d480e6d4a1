//! Retention and pruning in the background of a scenario that is about something else.
//!
//! One more machine joins the domain. It backs up changing files under `keep_last=1`, and its admin purges the expired
//! snapshots and prunes again and again. It has some of the same files as the scenario's clients, so those reuse chunks
//! that become garbage, and every run rewrites their index. Their own snapshots are never forgotten, so the scenario's
//! checks hold unchanged. `needs` checks every delete.

use std::{sync::Arc, time::Duration};

use actors_client::{Client, ClientProfile, RetryPolicy};
use actors_operator::Operator;
use anyhow::Context;
use env::files::{FileTime, Kind, Name};
use protocol::{
    ids::{ClientId, SnapshotId},
    names::ObjectPrefix,
    record::Selector,
    replicated::{PruneAction, PruneOptions},
};

use super::{Player, Shared, Stage, admin, founding, needs::object_key, person, tree};
use crate::{
    env::store::StorageServer,
    history::What,
    kernel::fault::{Fault, Node},
    points::sometimes,
    world::{Machine, World},
};

/// The name of the machine.
const NAME: &str = "pruner";
/// The share of runs that have this background activity, in parts per million.
const SHARE_PPM: u32 = 300_000;
/// The backups that it makes each time that it is started.
const ROUNDS: u64 = 6;
/// The longest pause between two backups, in milliseconds.
const PAUSE_MS_MAX: u64 = 8_000;
/// The number of files that it copies from the scenario's clients, and their sizes.
const COPIED_MAX: usize = 6;
const COPIED_BYTES: std::ops::Range<usize> = 1_000..400_000;

/// The data that the machine is given.
struct Script {
    /// Contents that other clients have, or will have.
    pool: Vec<Vec<u8>>,
    store: Arc<StorageServer>,
}

impl<S> Stage<'_, S> {
    /// Adds the machine in some runs. It comes after all others, and after their files.
    pub fn prune_in_background(&mut self) -> anyhow::Result<()> {
        let mut stream = self.world.stream("background");
        if !stream.chance(SHARE_PPM) {
            return Ok(());
        }
        let trees =
            self.world.nodes().into_iter().filter_map(|node| self.world.files(node)?.entries(tree::SOURCE).ok());
        let files = trees.flat_map(|tree| tree.into_values()).filter(|entry| entry.metadata.kind == Kind::File);
        let files: Vec<Vec<u8>> = files.map(|it| it.content).filter(|it| COPIED_BYTES.contains(&it.len())).collect();
        let mut pool: Vec<Vec<u8>> = (0..COPIED_MAX).filter_map(|_| stream.choose(&files).cloned()).collect();
        pool.extend((1..=ROUNDS).map(|round| tree::page(&format!("round {round}"))));

        self.world.store().allow(&founding::credential(), true);
        self.world.copies().want_invitation();
        let script = Shared::new(Script { pool, store: Arc::clone(self.world.store()) }.into());
        let role = move |env, info| work(Player::new(env, info, script.clone()));
        let node = self.world.add_node(Machine::new(NAME, [10, 0, 5, 1].into()), role);
        Ok(self.world.files(node).context("a machine has files")?.create_dir_all(tree::SOURCE)?)
    }
}

/// Returns the machine, if this run has it.
pub fn machine(world: &World) -> Option<Node> {
    world.names().iter().position(|name| name == NAME).map(|number| Node(number as u32))
}

/// Starts the machine for more rounds, unless it is still at work.
pub fn resume(world: &World) {
    if let Some(node) = machine(world) {
        world.strike(Fault::Boot(node));
    }
}

async fn work(me: Player<Script>) -> anyhow::Result<()> {
    let invitation = me.wait_for_value(|_| me.info.copies.invitation()).await;
    let id = match ClientProfile::load_enrolled(&*me.env.disk) {
        Ok((_, enrollment, _)) => enrollment.client,
        Err(_) => person::join(&me, &invitation.token, NAME).await?.1.client,
    };
    release_old_snapshots(&me, id);
    let mut client = person::open(&me).await?;
    me.info.copies.accept_invitation();
    let operator = Operator::new(&me.env, invitation.admin_seed, invitation.trust)?;
    let own = Selector::Client(id);
    // The scenario may have made the policies unreadable on purpose. Then nothing expires, and the runs only repack.
    if let Err(failure) = me.decide(|| admin::set_policy(&operator, &own, &["keep_last=1"])).await {
        me.note(format_args!("retention is not set: {failure}"));
    }
    for round in 0..ROUNDS {
        change_files(&me, me.info.life * ROUNDS + round)?;
        // Whatever the scenario breaks may fail a backup or a command. The next round tries again.
        if let Err(error) = Box::pin(back_up_and_prune(&me, &mut client, &operator)).await {
            me.note(format_args!("a round in the background has failed: {error:#}"));
        }
        me.env.clock.sleep(Duration::from_millis(draw(&me, PAUSE_MS_MAX))).await;
    }
    operator.close().await;
    Ok(client.close().await?)
}

async fn back_up_and_prune(me: &Player<Script>, client: &mut Client, operator: &Operator) -> anyhow::Result<()> {
    person::back_up(me, client, RetryPolicy::default()).await?;
    admin::forget_now(me, operator, client.enrollment().client, |snapshot| {
        let is_expired = snapshot.disposition.is_some_and(|disposition| disposition.forgotten().is_some());
        if is_expired {
            sometimes("a snapshot expires in the background of a scenario");
        }
        is_expired
    })
    .await?;
    // During the play, a scenario may wait for the liar to be found out.
    if me.info.life > 1 {
        forget_lies(me, operator).await?;
    }
    let repository = person::repository(me, client).await?;
    let options = PruneOptions { max_unused: draw(me, 2) as u8 * 20, ..admin::THOROUGH };
    Ok(me.decide(|| operator.order_prune(repository, PruneAction::Run(options))).await?)
}

/// Forgets the liar's snapshots whose data was never stored. Each would stop every run until then.
async fn forget_lies(me: &Player<Script>, operator: &Operator) -> anyhow::Result<()> {
    let clients = me.retry(|| operator.clients()).await?;
    let attests = me.retry(|| operator.clients_missing_data()).await?;
    let is_liar = |client| clients.iter().any(|it| it.enrollment.client == client && it.enrollment.name == "liar");
    for found in &attests {
        if is_liar(found.client) {
            let is_lie = |id| found.attest.lacking.iter().any(|it| it.snapshot == id && it.never_stored);
            admin::forget_now(me, operator, found.client, |snapshot| is_lie(snapshot.record.id)).await?;
        }
    }
    Ok(())
}

/// Records that all snapshots but the newest may be purged. The machine may have been off for longer than the grace
/// period, and then a run needs no word from the admin.
fn release_old_snapshots(me: &Player<Script>, id: ClientId) {
    let objects = me.script().store.objects();
    let keys = objects.keys().filter_map(|target| object_key(target));
    let mut commits: Vec<_> = keys.filter(|key| key.prefix == ObjectPrefix::Snapshot(id)).map(|key| key.name).collect();
    commits.sort_unstable();
    commits.pop();
    for name in commits {
        me.info.recorder.note(What::Forget { snapshot: SnapshotId(name.hash.0).to_string() });
    }
}

/// Gives two files contents from the pool, and one file contents that nobody else has.
fn change_files(me: &Player<Script>, round: u64) -> anyhow::Result<()> {
    let directory = me.env.files.directory(tree::SOURCE.as_ref())?;
    let script = me.script();
    let shared = || script.pool[draw(me, script.pool.len() as u64) as usize].clone();
    let files = [(draw(me, 2), shared()), (2, shared()), (3, tree::page(&format!("garbage {round}")))];
    for (number, content) in files {
        tree::make(&*directory, "draft", &content, FileTime { secs: 1_700_000_000 + round.cast_signed(), nanos: 7 })?;
        directory.rename(Name::new("draft")?, Name::new(&format!("f{number}"))?)?;
    }
    Ok(())
}

/// Returns a random number below `bound`.
fn draw(me: &Player<Script>, bound: u64) -> u64 {
    u64::from_le_bytes(me.env.rng.array()) % bound
}
