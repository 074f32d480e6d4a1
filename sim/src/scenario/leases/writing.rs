//! Builds commit objects, packs and index segments without the client's code.

use bytes::Bytes;
use protocol::{
    format::{
        commit::{CommitBody, CommitObject},
        index::{ChunkRow, PackRow},
        pack::PackWriter,
    },
    ids::ChunkId,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::Lease,
    wire,
};

use super::roles::Client;

impl Client {
    /// Uploads a commit object and returns the call that commits it, or `None` if the lease has ended.
    pub(super) async fn store_commit(
        &mut self,
        lease: &Lease,
        change: impl FnOnce(&mut CommitBody),
    ) -> anyhow::Result<Option<wire::Commit>> {
        let mut body = self.hand.body(lease);
        change(&mut body);
        let bytes = CommitObject::sign(&body, &self.hand.profile.commit_signer());
        let key = self.hand.name(lease, ObjectPrefix::Snapshot(body.client), &bytes);
        if !self.store(lease, key, bytes).await? {
            return Ok(None);
        }
        Ok(Some(wire::Commit { repository: lease.repository, commit: body.facts(key.name) }))
    }

    /// Uploads a segment that lists two chunks in a pack that holds only one. The pack is uploaded only if `has_pack`.
    pub(super) async fn store_segment(
        &mut self,
        lease: &Lease,
        has_pack: bool,
    ) -> anyhow::Result<Option<(ObjectName, ObjectKey)>> {
        let chunk: [u8; 48] = self.hand.env.rng.array();
        let id = ChunkId(*blake3::hash(&chunk).as_bytes());
        let mut pack = PackWriter::new(chunk.len());
        pack.push(id, &chunk);
        let pack = pack.finish(&self.hand.welcome.index);
        let pack_key = self.hand.name(lease, ObjectPrefix::Pack(lease.domain), &pack.bytes);
        let row = PackRow { name: pack_key.name, len: pack.bytes.len() as u32, tail: pack.tail };
        let offset = pack.rows[0].offset;
        let len = pack.rows[0].len;
        if has_pack && !self.store(lease, pack_key, pack.bytes).await? {
            return Ok(None);
        }
        let popular = ChunkId(self.hand.env.rng.array());
        let rows = [id, popular].map(|id| ChunkRow { id, pack: 0, offset, len });
        let bytes = self.hand.segment(lease, &[row], rows.into());
        let key = self.hand.name(lease, ObjectPrefix::Index(lease.domain), &bytes);
        Ok(self.store(lease, key, bytes).await?.then_some((key.name, pack_key)))
    }

    /// Stores an object. False if the lease has ended.
    async fn store(&mut self, lease: &Lease, key: ObjectKey, bytes: Vec<u8>) -> anyhow::Result<bool> {
        match self.hand.put(lease, key, &Bytes::from(bytes)).await {
            Ok(()) => Ok(true),
            Err(failure) => self.ended_by_time(failure).await.map(|()| false),
        }
    }
}
