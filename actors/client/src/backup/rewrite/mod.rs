//! Commits the replacements of snapshots from which paths are removed. Each takes one lease, and is an import in the
//! series of its original. Nothing is forgotten here, because a machine's key cannot do that.
//!
//! Invariant: the original is not forgotten after its replacement's lease was granted. Either a prune's second mark sees
//! the original, or it waits for the lease and sees the replacement (I13).

mod plan;
mod planner;
mod waits;

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    failure::Failure,
    format::commit::CommitFacts,
    ids::{LeaseId, SnapshotId},
    limits,
    path::PathBuf,
    record::Storage,
    replicated::{Lease, SnapshotRecord},
    wire,
};
use repo::{ReplacementSnapshot, RepoError, RepoErrorKind, SnapshotRewriter};

pub use self::plan::{AffectedSnapshot, RewritePlan, RewriteRefusal, RewriteState};
use self::{
    planner::{ClientFacts, MANIFESTS_AT_ONCE, make_plan, read_manifests, unless_damaged},
    waits::RewriteWaits,
};
use super::{RETRY_DELAY, lock};
use crate::{
    Client, ClientConfiguration, ConfigurationNeed, RetryPolicy, SnapshotReader as _, state, throttle::PolicyThrottle,
    ticketed_objects::UploadSettings,
};

/// The snapshots of a day's limit that a rewrite leaves to backups: one for every ten minutes.
const RESERVED_SNAPSHOTS: usize = 144;
/// The leases that one replacement may lose.
const LEASES_MAX: u32 = 8;
/// The checks that the storage has an uploaded commit object.
const COMMIT_ATTEMPTS_MAX: u32 = 5;

/// The result of a run.
#[derive(Debug, Clone)]
pub struct RewriteOutcome {
    /// The number of replacements that it has committed.
    pub committed: u64,
    /// Whether it has stopped because of the limit of snapshots within a day.
    pub is_at_daily_limit: bool,
    /// The state afterwards, with every replacement compared to its original.
    pub plan: RewritePlan,
}

impl Client {
    /// Finds the snapshots that have any of these absolute paths, or a match of these patterns.
    #[env::boxed]
    pub async fn plan_rewrite(&mut self, paths: &[PathBuf], patterns: &[String]) -> Result<RewritePlan, RepoError> {
        let own = self.own_facts().await?;
        Box::pin(make_plan(self, paths, patterns, own)).await
    }

    /// Brings a plan up to date. Replacements add no names, so the other names are not searched for again.
    async fn refresh_plan(&mut self, earlier: RewritePlan) -> Result<RewritePlan, RepoError> {
        let RewritePlan { paths, patterns, other_names, other_links, has_too_many_files_to_search, .. } = earlier;
        let own = ClientFacts { knows_other_names: true, ..self.own_facts().await? };
        let plan = Box::pin(make_plan(self, &paths, &patterns, own)).await?;
        Ok(RewritePlan { other_names, other_links, has_too_many_files_to_search, ..plan })
    }

    async fn own_facts(&mut self) -> Result<ClientFacts, RepoError> {
        let chain = Some((self.enrollment.client, self.current_storage().await?.repository));
        let shares = self.shares().await?;
        let shared = shares.iter().map(|share| SnapshotId(share.excerpt.object.hash.0)).collect();
        Ok(ClientFacts { current_chain: chain, shared_snapshots: shared, knows_other_names: false })
    }

    /// The storage of new snapshots, with its copies.
    async fn current_storage(&mut self) -> Result<Storage, Failure> {
        Ok(self.configure_for(ConfigurationNeed::Storage).await?.storage)
    }

    /// Commits a replacement for each pending snapshot of a plan, oldest first, and calls `on_progress` with their
    /// number so far. After an interruption, a new plan has the rest.
    #[env::boxed]
    pub async fn rewrite(
        &mut self,
        plan: RewritePlan,
        retry_policy: &RetryPolicy,
        on_progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<RewriteOutcome, RepoError> {
        if let Some((original, replacement)) = plan.first_mismatch() {
            let original = original.short();
            let replacement = replacement.short();
            return Err(RepoError::invalid(format!(
                "snapshot {original} already has another replacement, {replacement}"
            )));
        }
        let mut pending: Vec<SnapshotRecord> = plan.in_state(&RewriteState::Pending).into_iter().cloned().collect();
        let Some(oldest) = pending.first().cloned() else {
            return Ok(RewriteOutcome { committed: 0, is_at_daily_limit: false, plan });
        };

        let _lock = state::try_lock_backups(&self.env, &retry_policy.lock_holder)?
            .ok_or_else(|| lock::busy_error(&self.env))?;
        let allowance = self.snapshots_left_today().await?;
        let is_at_daily_limit = pending.len() > allowance;
        pending.truncate(allowance);

        let read_context = self.context_to_read(&oldest).await?;
        let rewriter =
            SnapshotRewriter::new(read_context.clone(), self.segments(&oldest).await?, &plan.paths, &plan.patterns)?;
        let configuration = self.configure().await?;
        let values = configuration.policy.layers.resolve().values();
        let waits = RewriteWaits::new(self, retry_policy.timeout);
        let mut run = RewriteRun {
            client: self,
            throttle: Arc::new(PolicyThrottle::new(&self.env, &values)),
            configuration,
            waits: &waits,
            rewriter,
            last_lease: None,
            committed: 0,
            damaged_originals: BTreeSet::new(),
        };
        waits.log_during(Box::pin(run.replace_all(&read_context, &pending, on_progress))).await?;
        let RewriteRun { committed, damaged_originals: damaged, .. } = run;

        let mut plan = Box::pin(self.refresh_plan(plan)).await?;
        for affected in plan.affected.iter_mut().filter(|entry| damaged.contains(&entry.record.id)) {
            affected.state = RewriteState::Refused(RewriteRefusal::Damaged);
        }
        Ok(RewriteOutcome { committed, is_at_daily_limit, plan })
    }

    /// The number of snapshots that a rewrite may add without blocking the machine's backups.
    async fn snapshots_left_today(&self) -> Result<usize, Failure> {
        let review = actors_net::listings::review_snapshots(&self.link, self.enrollment.client, None).await?;
        let now = self.env.clock.now();
        let recent =
            review.snapshots.items.iter().filter(|reviewed| reviewed.record.at.plus_secs(86_400) > now).count();
        Ok(limits::SNAPSHOTS_A_DAY_MAX.saturating_sub(RESERVED_SNAPSHOTS + recent))
    }
}

/// One rewrite under way.
struct RewriteRun<'a> {
    client: &'a Client,
    configuration: ClientConfiguration,
    waits: &'a RewriteWaits<'a>,
    throttle: Arc<PolicyThrottle>,
    rewriter: SnapshotRewriter,
    last_lease: Option<LeaseId>,
    committed: u64,
    /// The originals that have turned out to lack data.
    damaged_originals: BTreeSet<SnapshotId>,
}

impl RewriteRun<'_> {
    async fn replace_all(
        &mut self,
        read_context: &repo::RepoContext,
        originals: &[SnapshotRecord],
        on_progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<(), RepoError> {
        self.prepare_for_commits().await?;

        let mut batch = Vec::new();
        for records in originals.chunks(MANIFESTS_AT_ONCE) {
            for (record, snapshot_read) in records.iter().zip(read_manifests(read_context, records).await) {
                let prepared = match snapshot_read {
                    Ok(snapshot) => self.rewriter.prepare_replacement(snapshot, record.taken_at()).await,
                    Err(error) => Err(error),
                };
                match unless_damaged(prepared)? {
                    Some(replacement) => batch.push((record.clone(), replacement)),
                    None => _ = self.damaged_originals.insert(record.id),
                }
                if self.rewriter.is_batch_full() {
                    self.commit_batch(std::mem::take(&mut batch), on_progress).await?;
                }
            }
        }
        self.commit_batch(batch, on_progress).await
    }

    /// Takes the steps that a backup repeats under each lease, and that are needed only once.
    async fn prepare_for_commits(&mut self) -> Result<(), RepoError> {
        let client = self.client;
        let configuration = &self.configuration;
        let waits = self.waits;
        waits.retry(|| client.report_and_check_version(configuration)).await?;
        if let Err(failure) = client.send_key_ring(configuration).await {
            tracing::debug!(%failure, "cannot deposit the key ring with the orchestrators");
        }
        let keeper = client.repo_keys(configuration, &client.enrollment.client)?.keeper_key();
        waits.retry(|| client.link.call(wire::StoreKeeperKey { keeper })).await?;

        // Objects that have gone missing become suspect, so that every later lease lists them.
        let repository = configuration.storage.repository;
        waits.retry(|| client.link.call_with_scrub_timeout(wire::CheckStorage { repository })).await.map(drop)
    }

    /// Commits the replacements in turn. One whose lease is fenced is tried again, under at most `LEASES_MAX` leases.
    async fn commit_batch(
        &mut self,
        batch: Vec<(SnapshotRecord, ReplacementSnapshot)>,
        on_progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<(), RepoError> {
        for (original, replacement) in batch {
            let mut leases = 1;
            while let Err(error) = self.replace(&original, &replacement).await {
                if error.kind != RepoErrorKind::Fenced || leases == LEASES_MAX {
                    return Err(error);
                }
                // Nothing is carried over from a lease that has ended, so a prune since then does no harm.
                self.last_lease = None;
                leases += 1;
            }
            on_progress(self.committed);
        }
        self.rewriter.end_batch();
        Ok(())
    }

    /// Commits one replacement under a new lease, unless its original is forgotten or damaged by now.
    async fn replace(&mut self, original: &SnapshotRecord, replacement: &ReplacementSnapshot) -> Result<(), RepoError> {
        let client = self.client;
        let grant = client.lease_request(&self.configuration, original.commit.series, self.last_lease);
        let lease: Lease = self.waits.retry(|| client.link.call(grant.clone())).await?;
        self.last_lease = Some(lease.id);

        let waits = self.waits;
        let result = waits.unless_full(Box::pin(self.commit_under(&lease, original, replacement))).await;
        match &result {
            Ok(true) => self.committed += 1,
            Err(error) if matches!(error.kind, RepoErrorKind::Fenced | RepoErrorKind::Superseded) => {}
            // An open lease would delay a prune until it expires.
            _ => _ = client.link.call(wire::Close { lease: lease.id }).await,
        }
        result.map(drop)
    }

    /// Stores and commits a replacement under `lease`. Returns false if its original is forgotten or lacks data.
    async fn commit_under(
        &mut self,
        lease: &Lease,
        original: &SnapshotRecord,
        replacement: &ReplacementSnapshot,
    ) -> Result<bool, RepoError> {
        let client = self.client;
        lease.view.more.check_critical("lease", &[]).map_err(|error| {
            RepoError::invalid("this version of nuthatch cannot determine which data it may reuse").because(error)
        })?;

        // Clone detection must know the lease before anything is stored under it.
        let listed = self.waits.retry(|| is_still_listed(client, original));
        let (is_listed, ()) = tokio::join!(listed, client.record_lease(lease.id));
        if !is_listed? {
            probe::sometimes("a rewrite skips an original that was forgotten meanwhile");
            return Ok(false);
        }
        if !self.rewriter.has_all_original_chunks(lease, replacement, original.epoch).await? {
            self.damaged_originals.insert(original.id);
            return Ok(false);
        }

        let settings = UploadSettings {
            lease: lease.id,
            timeout: self.waits.timeout,
            progress: self.waits.progress.clone(),
            throttle: Some(self.throttle.clone()),
        };
        let context =
            client.repo_context(&self.configuration, (&original.client, &lease.repository), Some(settings))?;
        let facts = self.rewriter.store(&context, lease, replacement).await?;
        submit_commit(client, self.waits, lease, facts).await?;
        Ok(true)
    }
}

/// Asks the orchestrators to make a stored commit object a snapshot.
async fn submit_commit(
    client: &Client,
    waits: &RewriteWaits<'_>,
    lease: &Lease,
    commit: CommitFacts,
) -> Result<(), RepoError> {
    let call = wire::Commit { repository: lease.repository, commit };
    let mut attempts = 1;
    loop {
        match waits.retry(|| client.link.call(call.clone())).await {
            // On some storages a new object takes a moment to become visible.
            Err(error) if error.kind == RepoErrorKind::NotFound && attempts < COMMIT_ATTEMPTS_MAX => attempts += 1,
            result => return result.map(drop),
        }
        client.env.clock.sleep(RETRY_DELAY).await;
    }
}

/// Whether a quorum confirms that a snapshot is not forgotten.
async fn is_still_listed(client: &Client, snapshot: &SnapshotRecord) -> Result<bool, Failure> {
    let mut after = snapshot.commit.previous;
    let mut must_retry_from_start = after.is_some();
    loop {
        let call = wire::ReviewSnapshots { client: snapshot.client, after, retention: None };
        let page = client.link.call(call).await?.snapshots;
        if let Some(reviewed) = page.items.iter().find(|item| item.record.id == snapshot.id) {
            return Ok(reviewed.disposition.is_none_or(|disposition| disposition.forgotten().is_none()));
        }
        match page.items.last() {
            Some(last) if page.more => after = Some(last.record.id),
            // The list is in the order of the dates, and a wrong clock can put a snapshot before its predecessor.
            _ if std::mem::take(&mut must_retry_from_start) => after = None,
            _ => return Ok(false),
        }
    }
}
