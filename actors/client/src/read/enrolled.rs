//! The reader of an enrolled machine, which has its own keys and remembers its own snapshots and damage findings.

use control::{damage::Rescue, policy::PolicyLayers, snapshots::UnlistedSnapshot};
use protocol::{
    failure::Failure,
    ids::RepositoryId,
    names::ObjectKey,
    replicated::{ClientAttest, Clones, Forgotten, SnapshotRecord},
};
use repo::{CancellationToken, IndexSegments, RepoContext, RepoError};

use super::{
    SnapshotReader, former,
    isolation::{self, describe_unreplicated},
    ledger::{list_forgotten, list_forgotten_matching, list_snapshots},
    running::RestorePublisher,
};
use crate::{Client, damage, identity::clone_detection::CloneDetectionState};

/// Reads through orchestrators, which list snapshots and segments and issue tickets.
#[env::boxed]
impl SnapshotReader for Client {
    fn policy(&self) -> Option<PolicyLayers> {
        self.signed_policy().map(|policy| policy.layers.clone())
    }

    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        let mut snapshots = list_snapshots(&self.link).await?;
        let is_isolated = self.link.is_listing_isolated();
        if is_isolated && snapshots.is_empty() {
            return Err(isolation::empty_listing_error());
        }
        let unreplicated = if is_isolated { Some(Box::pin(self.find_unreplicated(&snapshots)).await?) } else { None };
        self.unreplicated_snapshots.write(|isolation| *isolation = unreplicated);

        if self.enrollment.former.is_some() {
            // Of a former identity's snapshots, keep only those that this machine made.
            let clone_state = CloneDetectionState::load(&self.env);
            snapshots
                .retain(|snapshot| snapshot.client == self.enrollment.client || clone_state.made_snapshot(snapshot));
            former::keep_decryptable(&mut snapshots, &self.enrollment.client, &self.profile.former_identities());
        }
        self.locations.drop_uncopied(&mut snapshots).await?;
        Ok(snapshots)
    }

    fn restore_publisher(&self) -> Option<RestorePublisher> {
        Some(RestorePublisher::new(self.env.clone(), self.link.clone(), self.enrollment.client))
    }

    fn unlisted(&self) -> Vec<UnlistedSnapshot> {
        let mut unlisted = self.locations.uncopied();
        unlisted.extend(describe_unreplicated(self.unreplicated_snapshots.read().as_deref()));
        unlisted
    }

    fn is_isolated(&self) -> bool {
        self.unreplicated_snapshots.read().is_some() || self.link.is_listing_isolated()
    }

    async fn context_to_read(&mut self, snapshot: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        self.read_context(snapshot, true).await
    }

    /// The segments in the client's current view.
    async fn segments(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        self.locations.segments(snapshot, true).await
    }

    async fn context_to_verify(&mut self, snapshot: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        self.read_context(snapshot, false).await
    }

    async fn segments_to_verify(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        self.locations.segments(snapshot, false).await
    }

    fn known_damage(&self, repository: RepositoryId) -> Vec<ObjectKey> {
        damage::avoided_packs(&self.env, repository).collect()
    }

    async fn report_damaged_objects(
        &self,
        repository: RepositoryId,
        damaged_keys: &[ObjectKey],
        cancel: &CancellationToken,
    ) {
        if self.is_isolated() {
            // Only a quorum confirms damage. The findings are saved, and a later operation reports them.
            if self.locations.has_read_primary() {
                self.report_damage(repository, damaged_keys, damage::BRIEF_TIMEOUT).await;
            }
        } else if self.locations.has_read_primary() {
            self.report_damage_until_cancelled(repository, damaged_keys, cancel).await;
        } else if self.locations.reads_copy() {
            self.report_damage_in_copy(repository, damaged_keys, cancel).await;
        }
    }

    fn last_storage(&self) -> Option<protocol::record::Storage> {
        self.locations.last_storage()
    }

    fn rescue_options(&self) -> Rescue {
        if self.is_isolated() { Rescue::CurrentIndex } else { self.locations.rescue_options() }
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Client::close(*self).await
    }

    async fn detect_clones(&self, host: &str) -> Clones {
        // A presence is a log entry, which would wait for a quorum.
        if self.is_isolated() { Clones::default() } else { self.record_presence(host).await }
    }

    async fn record_verification(
        &mut self,
        repository: RepositoryId,
        report: &repo::VerifyReport,
    ) -> Result<(), Failure> {
        if self.locations.reads_copy() { Ok(()) } else { self.record_manual_check(repository, report).await }
    }

    fn is_own_snapshot(&self, snapshot: &SnapshotRecord) -> bool {
        CloneDetectionState::load(&self.env).made_snapshot(snapshot)
    }

    fn has_clone(&self) -> bool {
        Client::has_clone(self)
    }

    async fn forgotten(&mut self) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
        let forgotten = list_forgotten(&self.link, self.enrollment.client).await?;
        self.locations.reveal_purged(forgotten).await
    }

    async fn forgotten_matching(
        &mut self,
        prefix: &str,
    ) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, RepoError> {
        let matching = list_forgotten_matching(&self.link, self.enrollment.client, prefix).await;
        Ok(self.locations.reveal_purged(matching).await?)
    }

    async fn copies(&mut self) -> Vec<protocol::record::Location> {
        let Ok(configuration) = self.configure_for(crate::ConfigurationNeed::Storage).await else { return Vec::new() };
        self.locations.other_copies(&configuration)
    }

    async fn attests(&self) -> Vec<ClientAttest> {
        // The listing is useful without attestations.
        actors_net::listings::list_attests(&self.link, false).await.unwrap_or_default()
    }
}
