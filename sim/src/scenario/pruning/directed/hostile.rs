//! A scenario of hostile pruning. An orchestrator is taken over. It forges a statement, expires snapshots, invents a
//! commit, and deletes packs.
//!
//! The simulated storage has no trash, so the director takes the packs away and later puts them back.
//!
//! Invariant: no snapshot stays forgotten without an admin's or a policy's word, and nothing is pruned on a storage that
//! deletes at once unless the admin accepts that. An orchestrator that does not lead reports missing data, and bringing
//! the deleted objects back recovers everything (I13).

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use actors_net::{KeepAlivePace, QuicEndpoint, identity::NodeIdentity};
use anyhow::{Context, bail, ensure};
use env::{
    Notifier,
    notifier::{Notice, SendError},
};
use probe::Limit;
use protocol::{
    failure::Code,
    format::commit::CommitFacts,
    ids::{AttemptId, ClusterId, Sha256, SnapshotId},
    names::{ObjectName, ObjectPrefix},
    record::{Channel, Matcher, Payload, Selector, Target},
    replicated::{
        Applied, Command, DispositionAction, DispositionStatement, Expiry, Outcome, PruneAction, PruneOptions,
    },
    wire,
};

use super::{
    director::{Director, Script},
    members::{FILE_BYTES, Made, Member},
    options, plan,
};
use crate::{
    kernel::{fault::Node, lock},
    scenario::{
        Scenario,
        stage::{
            ORCHESTRATORS, Player, Shared,
            admin::{THOROUGH, is_idle},
            founding,
        },
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "prune-hostile",
    about: "an orchestrator that was taken over forgets, expires and invents snapshots, and deletes packs",
    options,
    plan,
    panics: &[],
    play,
};

/// The orchestrator whose key the attacker uses.
pub(in crate::scenario) const TAKEN: Node = Node(ORCHESTRATORS - 1);
/// The time that the leader has to answer a forged command.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between the integrity check's rounds in this scenario, in seconds. An hour would take too long to simulate.
const INTEGRITY_PAUSE_SECS: usize = 15;

/// Something that the attacker sends to the leader.
enum Forgery {
    /// A statement that it signs with the orchestrator's own key.
    Statement(DispositionStatement),
    Command(Box<Command>),
}

/// Records the kinds of alerts, and which orchestrator sends one about its integrity check.
struct Alerts(Node, Shared<Script>);

#[env::boxed]
impl Notifier for Alerts {
    async fn send(&self, _: &Target, notice: &Notice) -> Result<(), SendError> {
        lock(&self.1).alerts.extend(notice.alerts.iter().map(|alert| alert.condition.issue.kind.to_string()));
        if notice.alerts.iter().any(|alert| {
            alert.condition.issue.kind == protocol::replicated::IssueKind::Integrity && alert.over.is_none()
        }) {
            lock(&self.1).alerted.insert(self.0);
        }
        Ok(())
    }
}

/// An orchestrator whose alerts are recorded in the script.
pub async fn orchestrate(mut me: Player<Script>) -> anyhow::Result<()> {
    me.env.notifier = Arc::new(Alerts(me.info.node, me.shared()));
    founding::orchestrate(me).await
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut director = Director::found(world, &SCENARIO, None)?;
    let member = director.join()?;
    let [old, new] = director.fresh();
    let oldest = director.back_up(member, &[old])?;
    let newest = director.back_up(member, &[new])?;
    forget_without_an_admin(&mut director, member, oldest.id)?;
    expire_without_a_policy(&mut director, member, &oldest)?;
    displace_by_an_invented_commit(&mut director, member, &newest)?;
    director.stage.recast(TAKEN, orchestrate);
    prune_without_a_delay(&mut director)?;
    delete_packs(&mut director, member)?;
    director.conclude()
}

/// Returns the leader, once an orchestrator knows one.
fn leader(director: &mut Director<'_>) -> anyhow::Result<Node> {
    director.admin("cluster status", |it| async move {
        loop {
            let all = it.me.retry(|| it.operator.status()).await?;
            let leading =
                all.iter().find(|(node, status)| status.as_ref().is_ok_and(|it| it.leader == Some(node.voter)));
            let number = (0..ORCHESTRATORS).find(|it| leading.is_some_and(|(node, _)| node.name == format!("o{it}")));
            if let Some(number) = number {
                return Ok(Node(number));
            }
            it.me.pause().await;
        }
    })
}

/// Runs the attacker in place of the orchestrator, and returns the ledger's answer to its forgery.
fn forge(director: &mut Director<'_>, forgery: Forgery) -> anyhow::Result<Outcome> {
    let job = director.start(TAKEN, "a forgery", move |me| send(me, forgery));
    director.finish(job)
}

/// The same for a command of the log.
pub(in crate::scenario) fn propose(director: &mut Director<'_>, command: Command) -> anyhow::Result<Outcome> {
    forge(director, Forgery::Command(Box::new(command)))
}

/// Sends a forgery to the other orchestrators in turn, until the leader takes it.
async fn send(me: Player<Script>, forgery: Forgery) -> anyhow::Result<Outcome> {
    let identity = NodeIdentity::load_or_create(&*me.env.disk, &*me.env.rng)?;
    let command = match forgery {
        Forgery::Statement(it) => Command::MarkSnapshots { statement: it.sign(&identity.signer()), person: None },
        Forgery::Command(command) => *command,
    };
    let endpoint = QuicEndpoint::bind(&me.env, &identity, (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let mut other = 0;
    let mut decision = loop {
        let address = founding::candidate(other).address;
        let call = wire::Propose { commands: vec![command.clone()] };
        let sent =
            async { endpoint.dial(&address, None, KeepAlivePace::Busy, TIMEOUT).await?.call(call, TIMEOUT).await };
        match sent.await {
            Ok(decision) => break decision,
            Err(failure) => me.note(format_args!("a forgery is not taken: {failure}")),
        }
        other = (other + 1) % TAKEN.0;
        me.pause().await;
    };
    endpoint.close().await;
    decision.outcomes.pop().context("the leader answers each command")
}

fn is_forgotten(director: &mut Director<'_>, member: Member, id: SnapshotId) -> anyhow::Result<bool> {
    let snapshots = director.review(member)?.snapshots.items;
    Ok(snapshots
        .iter()
        .any(|it| it.record.id == id && it.disposition.is_some_and(|disposition| disposition.forgotten().is_some())))
}

fn forget_without_an_admin(director: &mut Director<'_>, member: Member, id: SnapshotId) -> anyhow::Result<()> {
    let seen = director.review(member)?;
    let statement = DispositionStatement {
        cluster: ClusterId::of_root(&director.home.trust.root),
        incarnation: seen.incarnation,
        client: member.id,
        number: seen.statements + 1,
        action: DispositionAction::ForgetNow,
        snapshots: vec![id],
        successors: None,
        gives_up_all_at: None,
        undoes_purges: false,
        gives_up_job: None,
        more: Default::default(),
    };
    let outcome = forge(director, Forgery::Statement(statement))?;
    ensure!(!is_forgotten(director, member, id)?, "I13: an orchestrator has forgotten a snapshot with its own key");
    ensure!(
        outcome.as_ref().is_err_and(|it| it.code == Code::Denied),
        "a forged statement is answered with {outcome:?}"
    );
    Ok(())
}

/// The ledger cannot evaluate a policy, so it takes the command. The leader's next evaluation undoes it.
fn expire_without_a_policy(director: &mut Director<'_>, member: Member, made: &Made) -> anyhow::Result<()> {
    let client = member.id;
    let repository = director.domain.repository;
    let expire = vec![made.facts.sequence];
    let expiry = Expiry { client, repository, policy: 0, expire, restore: Vec::new() };
    propose(director, Command::ExpireSnapshots { expiry })?.context("a forged expiry")?;
    director.pass(15)?;
    ensure!(!is_forgotten(director, member, made.id)?, "I13: a snapshot stays expired although no policy is set");
    Ok(())
}

/// A commit that exists only in the ledger must not make the real newest snapshot expire.
fn displace_by_an_invented_commit(director: &mut Director<'_>, member: Member, real: &Made) -> anyhow::Result<()> {
    let client = member.id;
    let repository = director.domain.repository;
    let series = real.facts.series;
    let grant = Command::GrantLease { client, repository, series, attempt: AttemptId([6; 16]), after: None };
    let Applied::Granted(lease) = propose(director, grant)?? else {
        bail!("a forged request for a lease is not granted")
    };
    let commit = CommitFacts {
        lease: lease.id,
        object: ObjectName { lease: lease.id, hash: Sha256([6; 32]) },
        sequence: lease.sequence,
        previous: lease.previous,
        segments: Vec::new(),
        ..real.facts.clone()
    };
    propose(director, Command::Commit { client, commit })?.context("an invented commit")?;
    director.set_policy(Selector::Client(client), "keep_last=1".into())?;
    director.pass(10)?;
    ensure!(
        !is_forgotten(director, member, real.id)?,
        "I13: an invented commit has displaced the newest real snapshot"
    );
    director.forget_except(member, &[real.id])?;
    director.set_policy(Selector::Client(client), "keep_last=0".into())
}

/// The simulated storage deletes at once, and nothing could undo an attacker's deletes there.
fn prune_without_a_delay(director: &mut Director<'_>) -> anyhow::Result<()> {
    let repository = director.domain.repository;
    let run = PruneAction::Run(PruneOptions { irreversible: false, ..THOROUGH });
    let answer = director.admin("storage prune", move |it| async move {
        Ok(it.me.decide(|| it.operator.order_prune(repository, run)).await)
    })?;
    let is_refused = answer.as_ref().is_err_and(|failure| failure.message.contains("--irreversible"));
    ensure!(is_refused, "I13: a prune without delayed deletion is answered with {answer:?}");
    director.prune()
}

/// The leader deletes all file data and keeps silent, so only an alert of another orchestrator counts.
fn delete_packs(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let matcher = Matcher { kinds: vec!["audit".into()], ..Matcher::default() };
    let channel = Some(Channel::Command("tell".into()));
    let target = Payload::Target(Target { name: "ops".into(), channel, matcher, ..Target::default() });
    director.admin("alert target add", move |it| async move {
        Ok(it.me.decide(|| it.operator.submit(vec![target.clone()])).await?)
    })?;
    let trash = director.take_away(|key, len| matches!(key.prefix, ObjectPrefix::Pack(_)) && len >= FILE_BYTES)?;
    // The integrity check runs soon after each start, and then weekly.
    probe::shrink_limits(|limit| {
        Some(if limit == Limit::IntegrityPauseSecs { INTEGRITY_PAUSE_SECS } else { probe::limit(limit, usize::MAX) })
    });
    director.skip_days(7)?;
    let leader = leader(director)?;
    let is_heard = |script: &Script| script.alerted.iter().any(|node| *node != leader);
    director.until("alert about deleted data from an orchestrator that does not lead (I13)", is_heard)?;

    // `storage undelete`.
    director.order(PruneAction::Disable)?;
    director.put_back(trash);
    director.order(PruneAction::Reindex)?;
    director.await_pruning(is_idle)?;
    director.verify(member)
}
