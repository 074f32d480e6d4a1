//! An operator's calls about retention, pruning and usage.

use actors_net::listings::review_snapshots;
use protocol::{
    failure::{Code, Failure},
    ids::{ClientId, LeaseId, RepositoryId, SeriesId, SnapshotId},
    job::JobName,
    limits,
    record::{AcceptedImports, Payload, Record, ReleasedHolds, Storage, Subject},
    replicated::{Attest, DispositionAction, DispositionStatement, PruneAction, PruneStatement, SnapshotRecord},
    wire,
};

use super::Operator;

/// Attempts at a statement whose number another admin has just used.
const ATTEMPTS_MAX: usize = 5;

impl Operator {
    /// All snapshots of a client with their marks. With `retention`, the policy's reasons are added, with those fields
    /// set to other values.
    #[env::boxed]
    pub async fn review_snapshots(
        &self,
        client: ClientId,
        retention: Option<Vec<(String, String)>>,
    ) -> Result<wire::SnapshotReview, Failure> {
        review_snapshots(&self.link, client, retention).await
    }

    /// Changes the marks of snapshots. It is refused if somebody else has changed the client's marks since `review`.
    #[env::boxed]
    pub async fn change_dispositions(
        &self,
        (client, review): (ClientId, &wire::SnapshotReview),
        action: DispositionAction,
        snapshots: &[SnapshotId],
    ) -> Result<(), Failure> {
        let batches = snapshots.chunks(limits::MARKS_AT_ONCE);
        self.send_statements(batches.map(|batch| self.next_statement((client, review), action, batch)).collect()).await
    }

    /// Undeletes snapshots even if they are purged. It needs an admin.
    pub(super) async fn undo_purges(
        &self,
        (client, review): (ClientId, &wire::SnapshotReview),
        snapshots: &[SnapshotId],
    ) -> Result<(), Failure> {
        let mut statements = Vec::new();
        for batch in snapshots.chunks(limits::MARKS_AT_ONCE) {
            let mut statement = self.next_statement((client, review), DispositionAction::Undelete, batch);
            statement.undoes_purges = true;
            statements.push(statement);
        }
        self.send_statements(statements).await
    }

    /// Forgets snapshots, and declares that all other backups of the client, or of one job, are given up too. The list
    /// may be empty.
    #[env::boxed]
    pub async fn give_up_backups(
        &self,
        (client, review): (ClientId, &wire::SnapshotReview),
        job: Option<&JobName>,
        action: DispositionAction,
        snapshots: &[SnapshotId],
    ) -> Result<(), Failure> {
        let batches = snapshots.chunks(limits::MARKS_AT_ONCE);
        let mut statements: Vec<_> =
            batches.map(|batch| self.next_statement((client, review), action, batch)).collect();
        let mut last = statements.pop().unwrap_or_else(|| self.next_statement((client, review), action, &[]));
        let now = self.env.clock.now();
        match job {
            Some(job) => last.gives_up_job = Some((now, job.id())),
            None => last.gives_up_all_at = Some(now),
        }
        statements.push(last);
        self.send_statements(statements).await
    }

    /// Forgets originals, and gives their places to their replacements. It needs an admin.
    #[env::boxed]
    pub async fn link_replacements(
        &self,
        (client, review): (ClientId, &wire::SnapshotReview),
        pairs: &[(SnapshotId, SnapshotId)],
    ) -> Result<(), Failure> {
        let mut statements = Vec::new();
        for batch in pairs.chunks(limits::MARKS_AT_ONCE) {
            let mut statement = self.next_statement((client, review), DispositionAction::Forget, &[]);
            statement.set_replacements(batch);
            statements.push(statement);
        }
        self.send_statements(statements).await
    }

    /// The statement that follows those in `review`.
    fn next_statement(
        &self,
        (client, review): (ClientId, &wire::SnapshotReview),
        action: DispositionAction,
        snapshots: &[SnapshotId],
    ) -> DispositionStatement {
        DispositionStatement {
            cluster: self.cluster,
            incarnation: review.incarnation,
            client,
            number: review.statements + 1,
            action,
            snapshots: snapshots.to_vec(),
            successors: None,
            gives_up_all_at: None,
            undoes_purges: false,
            gives_up_job: None,
            more: self.person_claim(),
        }
    }

    /// Numbers the statements from that of the first, signs them and sends them in turn.
    async fn send_statements(&self, statements: Vec<DispositionStatement>) -> Result<(), Failure> {
        for (earlier, mut statement) in (0..).zip(statements) {
            statement.number += earlier;
            self.call(wire::MarkSnapshots { statement: statement.sign(&self.signer) }).await?;
        }
        Ok(())
    }

    /// The attestation result of a client in a repository.
    #[env::boxed]
    pub async fn attest(&self, client: ClientId, repository: RepositoryId) -> Result<Attest, Failure> {
        let all = actors_net::listings::list_attests(&self.link, false).await?;
        let found = all.into_iter().find(|result| (result.client, result.repository) == (client, repository));
        Ok(found.map(|result| result.attest).unwrap_or_default())
    }

    /// The listed snapshots that lack data in the primary of a storage.
    #[env::boxed]
    pub async fn damaged_snapshots(&self, repository: RepositoryId) -> Result<Vec<SnapshotRecord>, Failure> {
        let mut damaged = Vec::new();
        for result in actors_net::listings::list_attests(&self.link, true).await? {
            if result.repository == repository {
                let mut snapshots = self.snapshots(result.client).await?;
                snapshots.retain(|record| result.attest.lacking.iter().any(|lacking| lacking.snapshot == record.id));
                damaged.extend(snapshots);
            }
        }
        Ok(damaged)
    }

    /// Lets retention apply to a client's imports up to the one under the lease `through`.
    #[env::boxed]
    pub async fn accept_imports(&self, client: ClientId, through: LeaseId) -> Result<(), Failure> {
        self.submit(vec![Payload::AcceptedImports(AcceptedImports { client, through, more: Default::default() })]).await
    }

    /// Releases the holds that a client's snapshots have caused in one series or in all, up to the one under the lease
    /// `through`. Earlier releases stay, except for one that another admin makes at the same time.
    #[env::boxed]
    pub async fn release_holds(
        &self,
        client: ClientId,
        series: Option<SeriesId>,
        through: LeaseId,
    ) -> Result<(), Failure> {
        let subject = Subject::ReleasedHolds(client);
        let records = self.authorized_records(self.records(vec![subject]).await?).await?;
        let earlier = match records.winner(&subject).map(Record::payload) {
            Some(Payload::ReleasedHolds(earlier)) => earlier.clone(),
            _ => ReleasedHolds::none(client),
        };
        self.submit(vec![Payload::ReleasedHolds(earlier.with_release(series, through))]).await
    }

    /// States the capacity of a storage, or withdraws it.
    #[env::boxed]
    pub async fn set_capacity(&self, mut storage: Storage, capacity: Option<u64>) -> Result<(), Failure> {
        storage.capacity = capacity;
        self.submit(vec![Payload::Storage(storage)]).await
    }

    /// The state of pruning in every storage.
    #[env::boxed]
    pub async fn pruning_status(&self) -> Result<wire::PruningStatus, Failure> {
        self.call(wire::GetPruning {}).await
    }

    /// Starts, schedules or stops the pruning of a storage. The signed statements are numbered, so it retries if
    /// another admin has just used the next number.
    #[env::boxed]
    pub async fn order_prune(&self, repository: RepositoryId, action: PruneAction) -> Result<(), Failure> {
        let mut attempts = 0;
        loop {
            let wire::PruningStatus { incarnation, storages, .. } = self.pruning_status().await?;
            let number = storages
                .iter()
                .find(|storage| storage.repository == repository)
                .map_or(0, |storage| storage.statements)
                + 1;
            let cluster = self.cluster;
            let more = self.person_claim();
            let statement = PruneStatement { cluster, incarnation, repository, number, action, more };
            attempts += 1;
            match self.call(wire::OrderPrune { statement: statement.sign(&self.signer) }).await {
                Err(failure) if failure.code == Code::Superseded && attempts < ATTEMPTS_MAX => {}
                done => return done,
            }
        }
    }

    /// The space that a storage has used on each UTC day up to today, oldest first, for at most 400 days. It is empty
    /// until the first backup or measurement.
    #[env::boxed]
    pub async fn usage_history(&self, repository: RepositoryId) -> Result<Vec<wire::UsageSample>, Failure> {
        self.call(wire::GetUsageHistory { repository }).await
    }

    /// The number of snapshot records that the ledger has, and has dropped, for a storage.
    #[env::boxed]
    pub async fn record_counts(&self, repository: RepositoryId) -> Result<wire::RecordCounts, Failure> {
        self.call(wire::CountRecords { repository }).await
    }

    /// The measured usage of each client in a storage.
    #[env::boxed]
    pub async fn usage(&self, repository: RepositoryId) -> Result<Vec<wire::NamedUsage>, Failure> {
        let page =
            |last: Option<&wire::NamedUsage>| wire::ListUsage { repository, after: last.map(|last| last.client) };
        self.link.list_all_pages(page).await
    }
}
