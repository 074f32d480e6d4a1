//! The scripted behaviour of the operator, the thief and the clients.

use std::time::Duration;

use actors_client::enroll;
use anyhow::{Context, bail, ensure};
use protocol::{
    crypto::aead::Cipher,
    failure::{Code, Failure},
    format::commit::{CommitBody, CommitObject},
    ids::{AttemptId, SeriesId, SnapshotId},
    names::{ObjectKey, ObjectName, ObjectPrefix},
    record::{Payload, Subject, Trust},
    replicated::Lease,
    token::Token,
    wire,
};

use super::{
    CLIENTS, STEPS, Script,
    model::{Held, Model, invariant_refused, invariant_stays_ended, says_ended},
};
use crate::{
    history::{Outcome, What},
    scenario::stage::{ORCHESTRATORS, Player, founding::found, hand::Hand, person},
};

/// The pause after each step, so that a power loss right after a response finds no call in flight.
const BREATH: Duration = Duration::from_millis(5);

/// The operator: two domains, a token for each, and two tokens that nobody can use.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    // `Fault::Calm` also boots machines that have finished, so do not repeat the work.
    if me.script().void.is_some() {
        return Ok(());
    }
    let founded = found(&me.env).await?;
    let operator = &founded.operator;
    let home = &founded.domain;
    let token = founded.token(&me, "home", 2).await?;
    let void: Token = founded.token(&me, "void", 1).await?.parse()?;
    let spare: Token = founded.token(&me, "spare", 9).await?.parse()?;
    operator.revoke_token(void.id(), "it was lost").await.context("token revoke")?;
    me.info.recorder.note(What::Void { token: void.id().to_string(), outcome: Outcome::Done });
    // Sign the token's terms again, as an admin would who has not seen the revocation.
    let terms = operator.records(vec![Subject::Token(void.id())]).await?;
    let terms = terms.iter().map(|record| record.payload().clone()).collect::<Vec<Payload>>();
    operator.submit(terms).await.context("token terms")?;

    let storage = operator.records(vec![Subject::Storage(home.repository)]).await?;
    let storage = storage.into_iter().find_map(|record| match record.payload() {
        Payload::Storage(storage) => Some(storage.clone()),
        _ => None,
    });
    let storage = storage.context("a storage")?;
    let secrets = operator.make_secrets(Cipher::Aes256Gcm);
    let other = operator
        .add_domain("other", &storage, Trust::Untrusting, Default::default(), &secrets)
        .await
        .context("domain create")?;
    let others_token = founded.token_for(&me, &other, &secrets, "other", 1).await?;
    {
        let mut script = me.script();
        script.tokens = [("home", token), ("other", others_token)].into();
        script.void = Some(void.to_text());
        script.spare = Some(spare.id());
        script.storage = Some(storage);
        script.index_keys = [(home.id, founded.secrets.index.clone()), (other.id, secrets.index.clone())].into();
    }
    operator.close().await;
    Ok(())
}

/// The thief: tries to enroll with the revoked token.
pub async fn steal(me: Player<Script>) -> anyhow::Result<()> {
    if me.script().done.contains(&me.info.node) {
        return Ok(());
    }
    let void: Token = me.wait_for_value(|script| script.void.clone()).await.parse()?;
    me.until(|script| script.steps > 0).await;
    let asked = me.retry(|| enroll(&me.env, &void, "thief"));
    match person::recorded_join(&me, "thief", &void, asked).await {
        Err(Failure { code: Code::Denied, .. }) => _ = me.script().done.insert(me.info.node),
        other => bail!("I4: a token that was revoked was answered with {other:?}"),
    }
    Ok(())
}

/// A client of a domain.
pub async fn work(me: Player<Script>, domain: &'static str) -> anyhow::Result<()> {
    if me.script().done.contains(&me.info.node) {
        return Ok(());
    }
    let token = me.wait_for_value(|script| script.tokens.get(domain).cloned()).await;
    let (_, enrollment) = person::join(&me, &token, domain).await?;
    me.script().clients.push((enrollment.client, enrollment.domain));
    me.until(|script| script.clients.len() == CLIENTS.len()).await;
    let hand = Hand::open(&me.env).await?;
    let mut client = Client { me, hand, model: Model::default(), missing: None };
    let mut blackouts = 0;
    for _ in 0..STEPS {
        let seen = client.me.script().blackouts;
        if std::mem::replace(&mut blackouts, seen) < seen {
            // After a blackout, the leader may not yet have applied all acknowledged commits, so test a read.
            client.hand.hang_up();
            client.list().await?;
        } else {
            client.step().await?
        }
        client.me.script().steps += 1;
        client.hand.env.clock.sleep(BREATH).await;
    }
    client.finish().await
}

/// One client, with the model that predicts its responses.
pub(super) struct Client {
    pub(super) me: Player<Script>,
    pub(super) hand: Hand,
    model: Model,
    /// A pack that a segment of this client names, and that it did not store.
    missing: Option<ObjectKey>,
}

impl Client {
    async fn step(&mut self) -> anyhow::Result<()> {
        let Some(held) = self.model.open.clone() else { return self.grant().await };
        match self.hand.below(16) {
            0 => self.grant().await,
            1 => self.repeat_grant(held).await,
            2 => self.repeat_old_grant().await,
            3 => self.come_back(held).await,
            4 | 5 => self.list().await,
            6 => self.use_ended().await,
            7 => self.reach_for_others(&held.lease).await,
            8 => self.close_and_commit(held.lease).await,
            9 => self.supersede_and_commit(held.lease).await,
            10 => self.report(&held.lease).await,
            11 => self.lie(&held.lease).await,
            12 => self.mint(&held.lease).await,
            _ => self.commit(held.lease).await,
        }
    }

    /// Requests a new lease, which ends the previous one.
    async fn grant(&mut self) -> anyhow::Result<()> {
        let grant = self.lease_request(None);
        match self.ask_grant(&grant).await {
            Ok(lease) => self.model.granted(lease, grant),
            // The lease was granted, but a clock that is hours ahead expired it before the response.
            Err(failure) if says_ended(&failure) => {
                self.model.end();
                Ok(())
            }
            Err(failure) => bail!("grant: {failure}"),
        }
    }

    fn lease_request(&self, after: Option<&Lease>) -> wire::Grant {
        wire::Grant {
            repository: self.hand.storage.repository,
            series: SeriesId([7; 16]),
            attempt: AttemptId(self.hand.env.rng.array()),
            after: after.map(|lease| lease.id),
        }
    }

    /// Repeats the open lease's request at a random orchestrator, and expects the same lease.
    async fn repeat_grant(&mut self, held: Held) -> anyhow::Result<()> {
        match self.ask_grant(&held.grant).await {
            Ok(again) => {
                let first = held.lease.id;
                let again = again.id;
                ensure!(first == again, "I14: a repeated call for lease {first} was granted {again}");
                Ok(())
            }
            Err(failure) => self.ended_by_time(failure).await,
        }
    }

    /// Replays an ended lease's request, which must neither grant a lease nor end the open one.
    async fn repeat_old_grant(&mut self) -> anyhow::Result<()> {
        let Some(old) = self.any_ended() else { return self.list().await };
        let answer = self.ask_grant(&old.grant).await;
        invariant_stays_ended(&old.lease.id, &answer)
    }

    /// Requests a follow-up to a superseded lease, which must be refused.
    async fn come_back(&mut self, held: Held) -> anyhow::Result<()> {
        let Some(old) = self.model.ended.iter().find(|old| old.lease.id < held.lease.id) else {
            return self.list().await;
        };
        let lease_request = self.lease_request(Some(&old.lease));
        let what = format!("I14: a backup after lease {}, while {} is open", old.lease.id, held.lease.id);
        invariant_refused(&what, self.ask_grant(&lease_request).await)
    }

    /// I3: every orchestrator lists exactly the acknowledged snapshots.
    async fn list(&mut self) -> anyhow::Result<()> {
        let from_ms = self.me.info.recorder.now_ms();
        let listed = self.hand.ask(wire::ListSnapshots { client: None, after: None }).await?;
        let listed: Vec<SnapshotId> = listed.items.iter().map(|snapshot| snapshot.id).collect();
        self.record_list(from_ms, &listed);
        self.model.invariant_snapshots_are_those_acknowledged(&listed)
    }

    /// I9: an up-to-date orchestrator issues no ticket under an ended lease.
    async fn use_ended(&mut self) -> anyhow::Result<()> {
        let Some(old) = self.any_ended() else { return self.list().await };
        let number = self.hand.below(ORCHESTRATORS);
        let synced = self.hand.ask_one(number, wire::ListSnapshots { client: None, after: None }).await;
        if synced.is_err() {
            return Ok(());
        }
        let prefix = ObjectPrefix::Pack(old.lease.domain);
        let key = self.hand.name(&old.lease, prefix, b"late");
        let objects = vec![wire::PutRequest { key, len: 4 }];
        let mint = wire::MintPuts { lease: old.lease.id, repository: old.lease.repository, objects };
        invariant_refused("I9: a ticket under a lease that has ended", self.hand.ask_one(number, mint).await)
    }

    /// I5, I10: requests for other clients' and domains' objects and secrets are refused.
    async fn reach_for_others(&mut self, lease: &Lease) -> anyhow::Result<()> {
        let (domain, client) = {
            let script = self.me.script();
            let mine = &self.hand.enrollment;
            let domain = script.index_keys.keys().copied().find(|domain| *domain != mine.domain);
            let client = script.clients.iter().map(|(client, _)| *client).find(|client| *client != mine.client);
            (domain.context("another domain")?, client.context("another client")?)
        };
        let name = ObjectName { lease: lease.id, ..self.hand.name(lease, ObjectPrefix::Pack(domain), b"theirs").name };
        for prefix in [ObjectPrefix::Pack(domain), ObjectPrefix::Index(domain), ObjectPrefix::Snapshot(client)] {
            let key = prefix.object(name);
            let get = wire::MintGets { repository: lease.repository, objects: vec![key] };
            invariant_refused(&format!("I10: a ticket to read {key}"), self.hand.ask(get).await)?;
            let objects = vec![wire::PutRequest { key, len: 6 }];
            let put = wire::MintPuts { lease: lease.id, repository: lease.repository, objects };
            invariant_refused(&format!("I10: a ticket to write {key}"), self.hand.ask(put).await)?;
        }
        let list = wire::ListSnapshots { client: Some(client), after: None };
        invariant_refused("I10: a list of another's snapshots", self.hand.ask(list).await)?;
        let token = self.me.script().spare.context("a token that is to spare")?;
        let number = self.hand.below(ORCHESTRATORS);
        let release = self.hand.ask_one(number, wire::GetEnrollmentSecret { token }).await.map(drop);
        invariant_refused("I5: the release value of another token", release)
    }

    /// A commit that arrives after its lease was released is refused.
    async fn close_and_commit(&mut self, lease: Lease) -> anyhow::Result<()> {
        let Some(call) = self.store_commit(&lease, |_| {}).await? else { return Ok(()) };
        self.ask_close(&lease).await.context("close")?;
        self.model.end();
        invariant_refused("I9: a commit under a lease that was closed", self.ask_commit(call).await)
    }

    /// A commit that arrives after its lease was superseded is refused.
    async fn supersede_and_commit(&mut self, lease: Lease) -> anyhow::Result<()> {
        let Some(call) = self.store_commit(&lease, |_| {}).await? else { return Ok(()) };
        self.grant().await?;
        invariant_refused("I9: a commit under a lease that was taken over", self.ask_commit(call).await)
    }

    /// Reports two missing packs: one that a segment lists becomes suspect (I12), and an invented one does not (I16).
    async fn report(&mut self, lease: &Lease) -> anyhow::Result<()> {
        let salt: [u8; 8] = self.hand.env.rng.array();
        let invented = self.hand.name(lease, ObjectPrefix::Pack(lease.domain), &salt);
        let objects = self.missing.iter().copied().chain([invented]).collect();
        let report = wire::Report { repository: lease.repository, objects };
        let bad = self.hand.ask(report).await.context("report")?;
        ensure!(!bad.contains(&invented), "I16: a name that was invented is suspect");
        self.missing = None;
        self.model.suspects.extend(bad.iter().map(|key| key.name));
        Ok(())
    }

    /// I6: a missing, misdescribed or out-of-sequence commit is refused, and the lease stays open.
    async fn lie(&mut self, lease: &Lease) -> anyhow::Result<()> {
        match self.hand.below(3) {
            0 => {
                let body = self.hand.body(lease);
                let bytes = CommitObject::sign(&body, &self.hand.profile.commit_signer());
                let key = self.hand.name(lease, ObjectPrefix::Snapshot(body.client), &bytes);
                let call = wire::Commit { repository: lease.repository, commit: body.facts(key.name) };
                let number = self.hand.below(ORCHESTRATORS);
                let answer = self.hand.ask_one(number, call).await;
                invariant_refused("I6: a commit whose object was never stored", answer)?;
            }
            1 => {
                let Some(mut call) = self.store_commit(lease, |_| {}).await? else { return Ok(()) };
                call.commit.complete = !call.commit.complete;
                invariant_refused("I6: a commit of which more is claimed than it says", self.hand.ask(call).await)?;
            }
            _ => {
                let skip = |body: &mut CommitBody| body.previous = Some(SnapshotId([3; 32]));
                let Some(call) = self.store_commit(lease, skip).await? else { return Ok(()) };
                invariant_refused("I3: a commit that follows no snapshot of its client", self.hand.ask(call).await)?;
            }
        }
        self.mint(lease).await
    }

    /// Requests a ticket under the open lease.
    async fn mint(&mut self, lease: &Lease) -> anyhow::Result<()> {
        let key = self.hand.name(lease, ObjectPrefix::Pack(lease.domain), b"mine");
        let objects = vec![wire::PutRequest { key, len: 4 }];
        let mint = wire::MintPuts { lease: lease.id, repository: lease.repository, objects };
        match self.hand.ask(mint).await {
            Ok(tickets) => {
                ensure!(tickets.len() == 1, "{} tickets", tickets.len());
                Ok(())
            }
            Err(failure) => self.ended_by_time(failure).await,
        }
    }

    /// Commits a snapshot, in half of the cases with a segment that has a false row or lists a missing pack.
    async fn commit(&mut self, lease: Lease) -> anyhow::Result<()> {
        let mut segments = Vec::new();
        let mut missing = None;
        let kind = self.hand.below(4);
        if kind < 2 {
            let Some((segment, pack)) = self.store_segment(&lease, kind == 0).await? else { return Ok(()) };
            segments.push(segment);
            missing = (kind == 1).then_some(pack);
        }
        let Some(call) = self.store_commit(&lease, |body| body.segments = segments).await? else { return Ok(()) };
        let id = SnapshotId(call.commit.object.hash.0);
        match self.ask_commit(call).await {
            Ok(decided) => {
                ensure!(decided == id, "commit {id} was decided as {decided}");
                self.me.script().commits += 1;
                self.missing = missing.or(self.missing);
                self.model.snapshots.push(id);
                self.model.end();
                Ok(())
            }
            Err(failure) => self.ended_by_time(failure).await,
        }
    }

    /// Handles a failure under the open lease. It is valid only if the lease expired, which a second call must confirm.
    pub(super) async fn ended_by_time(&mut self, failure: Failure) -> anyhow::Result<()> {
        ensure!(says_ended(&failure), "under an open lease: {failure}");
        let Some(held) = self.model.open.clone() else { return Ok(()) };
        let again = self.ask_grant(&held.grant).await;
        let lease = held.lease.id;
        ensure!(again.is_err(), "I14: lease {lease} is open, and yet somebody said: {failure}");
        self.model.end();
        Ok(())
    }

    fn any_ended(&self) -> Option<Held> {
        let count = self.model.ended.len() as u32;
        (count > 0).then(|| self.model.ended[self.hand.below(count) as usize].clone())
    }

    /// Waits until all of its segments are published, and checks one more lease against the resulting view.
    async fn finish(&mut self) -> anyhow::Result<()> {
        self.list().await?;
        let survey = wire::GetView { repository: self.hand.storage.repository };
        let view = loop {
            let view = self.hand.ask(survey.clone()).await.context("survey")?;
            if view.own.is_empty() {
                break view;
            }
            self.me.pause().await;
        };
        // Publishing has marked the missing packs as suspect, also those that nobody reported.
        self.model.epoch = view.epoch;
        self.grant().await?;
        let domain = self.hand.enrollment.domain;
        let mut script = self.me.script();
        script.published.extend(view.shared.iter().map(|segment| (domain, segment.name)));
        script.done.insert(self.me.info.node);
        Ok(())
    }
}
