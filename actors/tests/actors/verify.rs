//! Tests of a verification with concurrent prunes.

use std::sync::{
    Arc,
    atomic::{AtomicU8, Ordering::SeqCst},
};

use actors_client::{ResourceLimits, SnapshotReader};
use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId},
    replicated::SnapshotRecord,
    time::UnixMillis,
};
use repo::{CancellationToken, DamageImpact, IndexSegments, ReadData, RepoContext, RepoError, VerifyReport};

use crate::support::{World, noise};

/// A reader whose index names one segment that is not in the storage. Each prune replaces it with another.
struct PrunedReader {
    world: World,
    prunes: u8,
    views: AtomicU8,
}

#[env::boxed]
impl SnapshotReader for PrunedReader {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(Vec::new())
    }

    async fn context_to_read(&mut self, _: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        Ok(RepoContext { damaged_objects: Arc::default(), ..self.world.context.clone() })
    }

    async fn segments(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        let mut own = snapshot.commit.segments.clone();
        let mut missing = own[0];
        missing.hash.0 = [self.views.fetch_add(1, SeqCst).min(self.prunes); 32];
        own.push(missing);
        Ok(IndexSegments { own, ..IndexSegments::default() })
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Ok(())
    }
}

async fn verify(prunes: u8, harm: impl FnOnce(&World)) -> VerifyReport {
    let mut world = World::new();
    world.files.write("/src/file", noise(1, 100_000));
    let outcome = Box::pin(world.backup(&["/src"])).await;
    let record = SnapshotRecord {
        id: outcome.snapshot_id,
        client: ClientId([1; 16]),
        repository: RepositoryId([1; 16]),
        at: UnixMillis(0),
        epoch: 0,
        commit: outcome.commit_facts,
        adopted: Vec::new(),
        more: Default::default(),
    };
    harm(&world);
    let mut reader = PrunedReader { world, prunes, views: AtomicU8::new(0) };
    let cancel = CancellationToken::new();
    reader.verify(&[record], ReadData::All, ResourceLimits::default(), Arc::default(), cancel).await.unwrap()
}

#[tokio::test]
async fn segments_that_prunes_keep_replacing_are_not_damage() {
    let report = verify(u8::MAX, |_| {}).await;
    assert!(report.is_intact() && report.bytes_read >= 100_000, "{report:?}");
}

#[tokio::test]
async fn a_missing_segment_of_the_current_index_is_damage() {
    for prunes in 0..=2 {
        let report = verify(prunes, |_| {}).await;
        assert_eq!(
            (report.damages_count, report.damages[0].impact),
            (1, DamageImpact::Nothing),
            "{prunes}: {report:?}"
        );
    }
}

#[tokio::test]
async fn prunes_do_not_hide_the_loss_of_a_file() {
    let lose_packs = |world: &World| {
        for path in world.objects.paths("/pack/") {
            world.objects.remove(&path);
        }
    };
    let report = verify(u8::MAX, lose_packs).await;
    assert!(report.damages.iter().any(|damage| damage.impact > DamageImpact::Nothing), "{report:?}");
}
