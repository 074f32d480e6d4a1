//! Uploads the nodes of a batch, and the commit object of each replacement.
//!
//! Invariant: a commit relies on the nodes of an earlier lease only if its own lease's view has them (I12). Until their
//! snapshot is committed they are garbage, which a prune may have deleted.

use bytes::Bytes;
use probe::Limit;
use protocol::{
    codec::{blob::Blob, extensions::Extensions},
    format::{
        commit::{CommitBody, CommitFacts, CommitObject},
        index::PackRow,
        kit::WrappedRing,
        pack::{Pack, PackWriter},
    },
    ids::{ChunkId, Sha256},
    limits,
    names::ObjectName,
    replicated::Lease,
};

use super::{ReplacementSnapshot, SnapshotRewriter};
use crate::{
    backup::segments,
    context::RepoContext,
    encrypt::ChunkEncryptor,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, IndexSegments},
    objects::ExpectedObject,
    recheck::recheck,
};

/// The objects that were uploaded under a lease before its commit.
#[derive(Default)]
struct UploadedNodes {
    segments: Vec<ObjectName>,
    bytes: u64,
}

impl SnapshotRewriter {
    /// Whether the lease's index still has every chunk that the original snapshot needs. `epoch` is that of the
    /// original's record, and is compared with the epochs in which objects became suspect (possibly damaged).
    ///
    /// A snapshot is trusted to need nothing that was suspect when it was made, so later backups would inherit the loss.
    pub async fn has_all_original_chunks(
        &mut self,
        lease: &Lease,
        replacement: &ReplacementSnapshot,
        epoch: u64,
    ) -> Result<bool, RepoError> {
        // No object has become suspect since the original was made.
        if lease.view.suspects.iter().all(|suspect| suspect.epoch <= epoch) {
            return Ok(true);
        }
        // Snapshots share their nodes, so checked ones are remembered, but only within one epoch.
        if self.intact_nodes.0 != lease.view.epoch {
            self.intact_nodes = (lease.view.epoch, Default::default());
        }

        let index = ChunkIndex::new(self.view.context.clone(), IndexSegments::of_view(&lease.view));
        // The set is put back only on success, because a node enters it before its subtree is checked.
        let mut seen = std::mem::take(&mut self.intact_nodes.1);
        let mut pending_nodes = replacement.original.nodes.clone();
        while let Some(id) = pending_nodes.pop() {
            if !seen.insert(id) {
                continue;
            }
            let mut needs = match self.view.trees.read_needs(&id).await {
                Ok(needs) => needs,
                Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            };
            needs.chunks.push(id);
            if !are_all_indexed(&index, &needs.chunks).await? {
                return Ok(false);
            }
            pending_nodes.extend(needs.nodes);
        }
        self.intact_nodes.1 = seen;
        Ok(true)
    }

    /// Stores a replacement of the current batch, up to and including its commit object. `context` writes under `lease`.
    #[env::boxed]
    pub async fn store(
        &mut self,
        context: &RepoContext,
        lease: &Lease,
        replacement: &ReplacementSnapshot,
    ) -> Result<CommitFacts, RepoError> {
        let needed = self.new_trees.needed_by(&replacement.manifest.root_directory());
        let index = ChunkIndex::new(context.clone(), IndexSegments::of_view(&lease.view));
        // A prune may have deleted nodes that were uploaded under an earlier lease and that no commit needed yet.
        let is_stored = self.is_batch_uploaded && are_all_indexed(&index, &needed).await?;
        let uploaded = if is_stored {
            probe::sometimes("a rewrite reuses the nodes of an earlier lease");
            UploadedNodes::default()
        } else {
            self.upload_batch(context, lease, &index).await?
        };
        self.is_batch_uploaded = true;

        let body = commit_body(context, lease, replacement, uploaded)?;
        let bytes = Bytes::from(CommitObject::sign(&body, context.keys.signer()?));
        let name = ObjectName { lease: lease.id, hash: Sha256::of(&bytes) };
        context.objects.put(context.keys.commit_object(name), bytes).await?;
        Ok(body.facts(name))
    }

    /// Uploads the new nodes of the batch as packs, and then the index segments that list them.
    async fn upload_batch(
        &mut self,
        context: &RepoContext,
        lease: &Lease,
        index: &ChunkIndex,
    ) -> Result<UploadedNodes, RepoError> {
        let keys = &context.keys;
        let mut expected = Vec::new();
        let mut unindexed_packs = Vec::new();
        for Pack { bytes, rows, tail } in self.build_packs(context) {
            let name = ObjectName { lease: lease.id, hash: Sha256::of(&bytes) };
            // A pack ends soon after its target size, which is far below 4 GiB.
            let len = bytes.len() as u32;
            context.objects.put(keys.pack_object(name), bytes.into()).await?;
            expected.push(ExpectedObject { key: keys.pack_object(name), len: Some(len.into()) });
            unindexed_packs.push((PackRow { name, len, tail }, rows));
        }

        let mut uploaded = UploadedNodes::default();
        while !unindexed_packs.is_empty() {
            let bytes =
                segments::encode(context, segments::take_packs_for_segment(&mut unindexed_packs, segments::rows_max()))
                    .await?;
            let name = ObjectName { lease: lease.id, hash: Sha256::of(&bytes) };
            context.objects.put(keys.segment_object(name), bytes.clone()).await?;
            // This caches the segment for the lookups of the next leases.
            index.add_written_segment(name, &bytes)?;
            expected.push(ExpectedObject { key: keys.segment_object(name), len: Some(bytes.len() as u64) });
            uploaded.segments.push(name);
        }

        // No commit may name an object that the storage has lost since its upload.
        recheck(context, &expected).await?;
        uploaded.bytes = expected.iter().filter_map(|object| object.len).sum();
        Ok(uploaded)
    }

    /// Puts the new nodes of the batch into packs, and into the local cache.
    fn build_packs(&self, context: &RepoContext) -> Vec<Pack> {
        let index_keys = &context.keys.secrets.index;
        let target_len = probe::limit(Limit::TreePackBytes, limits::TREE_PACK_BYTES_TARGET);
        let mut packs = Vec::new();
        let mut writer = PackWriter::new(0);
        for (id, encrypted) in self.new_trees.encrypted_nodes() {
            writer.push(id, encrypted);
            context.cache.insert_node(id.0, encrypted);
            if writer.len() >= target_len {
                packs.push(std::mem::replace(&mut writer, PackWriter::new(0)).finish(index_keys));
            }
        }
        if !writer.is_empty() {
            packs.push(writer.finish(index_keys));
        }
        packs
    }
}

async fn are_all_indexed(index: &ChunkIndex, ids: &[ChunkId]) -> Result<bool, RepoError> {
    Ok(index.locate_all(ids).await?.iter().all(Option::is_some))
}

/// Builds the commit of a rewritten snapshot. It is marked as an import, so that it keeps the original's time.
fn commit_body(
    context: &RepoContext,
    lease: &Lease,
    replacement: &ReplacementSnapshot,
    uploaded: UploadedNodes,
) -> Result<CommitBody, RepoError> {
    let keys = &context.keys;
    let mut manifest = replacement.manifest.clone();
    manifest.lease_granted_at = Some(lease.granted);
    let (manifest, nodes) = ChunkEncryptor::new(keys.domain.codec)?.encrypt_manifest(keys, &lease.id, &manifest);

    let WrappedRing { key_certificate, ring, .. } = keys.wrapped_ring()?.clone();
    Ok(CommitBody {
        repository: keys.repository,
        domain: keys.domain.id,
        client: keys.client,
        lease: lease.id,
        sequence: lease.sequence,
        previous: lease.previous,
        series: lease.series,
        complete: true,
        at: context.clock.now(),
        nodes,
        held: Vec::new(),
        segments: uploaded.segments,
        bytes_stored: uploaded.bytes,
        key_certificate,
        ring,
        own: keys.secrets.own.number,
        manifest: Blob(manifest),
        original_time: Some(replacement.taken_at),
        coverage: replacement.original.coverage.clone(),
        file_counts: None,
        counts_across_rotations: false,
        excluded: None,
        requests_pin: replacement.original.requests_pin,
        stored_key: keys.stored_key.clone(),
        torn_paths: Default::default(),
        is_by_hand: false,
        more: Extensions::default(),
    })
}
