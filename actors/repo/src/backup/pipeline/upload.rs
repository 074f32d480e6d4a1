//! The upload actors, each with one object in flight. They split a pack that is too large for the link.

use std::sync::Arc;

use bytes::Bytes;
use protocol::{
    format::{
        index::PackRow,
        pack::{PackTail, PackedChunk},
    },
    ids::{LeaseId, Sha256},
    names::{ObjectKey, ObjectName},
};
use ractor::{Actor, ActorProcessingErr, ActorRef};

use super::{worker_pool::WorkerLoad, writer::WriterMessage};
use crate::{
    backup::{
        assembly::pending_objects::{FinishedObject, FinishedObjectKind},
        resume::journal::{PackJournal, StoredPack},
    },
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    upload_slots::Uplink,
};

pub struct UploadWorkerArguments {
    pub context: RepoContext,
    pub lease: LeaseId,
    pub journal: Arc<dyn PackJournal>,
    pub writer: ActorRef<WriterMessage>,
    pub load: WorkerLoad,
    pub uplink: Arc<Uplink>,
}

/// An object that is stored.
pub struct UploadedObject {
    pub name: ObjectName,
    /// Its length in bytes.
    pub len: u64,
    pub kind: UploadedObjectKind,
}

pub enum UploadedObjectKind {
    /// A pack.
    Pack {
        /// Its chunks.
        rows: Vec<PackedChunk>,
        /// Its name and lengths.
        pack: StoredPack,
    },
    /// An index segment.
    Segment(Bytes),
}

pub struct UploadWorker;

impl Actor for UploadWorker {
    type Msg = FinishedObject;
    type State = UploadWorkerArguments;
    type Arguments = UploadWorkerArguments;

    async fn pre_start(
        &self,
        _: ActorRef<FinishedObject>,
        arguments: UploadWorkerArguments,
    ) -> Result<UploadWorkerArguments, ActorProcessingErr> {
        Ok(arguments)
    }

    async fn handle(
        &self,
        _: ActorRef<FinishedObject>,
        object: FinishedObject,
        state: &mut UploadWorkerArguments,
    ) -> Result<(), ActorProcessingErr> {
        // A slow link makes `upload` split a pack, and push the pieces here. The last one is uploaded next.
        let mut remaining_packs = vec![object];
        while let Some(next_object) = remaining_packs.pop() {
            state.upload(next_object, &mut remaining_packs).await?;
        }
        Ok(())
    }
}

impl UploadWorkerArguments {
    /// Uploads an object and reports it to the writer. A pack that is too large for a slow link is split, so that an
    /// interruption loses little. The pieces that are still to be uploaded go into `remaining_packs`.
    async fn upload(
        &self,
        mut object: FinishedObject,
        remaining_packs: &mut Vec<FinishedObject>,
    ) -> Result<(), ActorProcessingErr> {
        let slot = self.uplink.wait_for_slot().await;
        if let Some(target_bytes) = slot.split_size(object.bytes.len()) {
            object = self.split_pack(object, target_bytes, remaining_packs).await?;
        }

        let len = object.bytes.len();
        let name = name_by_hash(&self.context, self.lease, object.bytes.clone()).await;
        let transfer = slot.begin_upload(len);
        let put_future = self.context.objects.put_metered(
            object_key(&self.context, &object.kind, name),
            object.bytes.clone(),
            &transfer,
        );
        let put_result = tokio::select! {
            biased;
            put_result = put_future => Some(put_result),
            () = transfer.wait_until_too_large(), if object.can_split() => None,
        };

        let Some(put_result) = put_result else {
            // The link has proved too slow for this pack, so its upload was abandoned.
            // The pack gets smaller each time, so this ends even if the measured rate jumps up and down.
            let target_bytes = slot.split_size(len).unwrap_or(len).min(len / 2);
            let front = self.split_pack(object, target_bytes, remaining_packs).await?;
            remaining_packs.push(front);
            self.uplink.record_abandoned_upload();
            return Ok(());
        };

        slot.finish(put_result.is_ok().then_some(len as u64));
        self.load.subtract(len as u64);
        match put_result {
            Ok(()) => self.report_uploaded(object, name),
            // The lease has ended. Return the object to the writer, so that the next lease uploads it.
            Err(error) if error.kind == RepoErrorKind::Fenced => {
                self.notify_writer(WriterMessage::LeaseEnded(object, error))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the first `front_bytes` bytes of a pack as a pack of their own, and adds the rest to `remaining_packs`.
    async fn split_pack(
        &self,
        mut object: FinishedObject,
        front_bytes: usize,
        remaining_packs: &mut Vec<FinishedObject>,
    ) -> Result<FinishedObject, ActorProcessingErr> {
        let len = object.bytes.len();
        let keys = self.context.keys.clone();
        let split = move || {
            let rest = object.split_off(front_bytes, &keys.secrets.index);
            (object, rest)
        };
        let (front, rest) = self.context.run_blocking(split).await;
        if let Some(rest) = rest {
            // Each piece has its own table of contents, so the two are longer together than the original.
            self.load.add((front.bytes.len() + rest.bytes.len()) as u64);
            self.load.subtract(len as u64);
            // The writer must wait for one more upload before it commits.
            self.notify_writer(WriterMessage::PackSplit)?;
            remaining_packs.push(rest);
        }
        Ok(front)
    }

    fn report_uploaded(&self, object: FinishedObject, name: ObjectName) -> Result<(), ActorProcessingErr> {
        let FinishedObject { kind, bytes, credit } = object;
        let len = bytes.len() as u64;
        let kind = match kind {
            FinishedObjectKind::Pack { rows, tail, is_tree_pack } => {
                // Journal the pack here, because another upload's failure may stop the writer first.
                let pack = StoredPack { pack: pack_row(name, len, tail), is_tree_pack };
                self.journal.record_pack(pack);
                UploadedObjectKind::Pack { rows, pack }
            }
            FinishedObjectKind::Segment => UploadedObjectKind::Segment(bytes),
        };
        // Releasing the object's memory credit lets the reader read further data.
        drop(credit);
        self.notify_writer(WriterMessage::Uploaded(UploadedObject { name, len, kind }))
    }

    fn notify_writer(&self, message: WriterMessage) -> Result<(), ActorProcessingErr> {
        self.writer.send_message(message).map_err(|_| RepoError::internal("the backup's writer has stopped").into())
    }
}

fn pack_row(name: ObjectName, len: u64, tail: PackTail) -> PackRow {
    // Objects are below 4 GiB (`limits::OBJECT_BYTES_MAX`).
    PackRow { name, len: len as u32, tail }
}

/// Names an object by its bytes.
pub async fn name_by_hash(context: &RepoContext, lease: LeaseId, bytes: Bytes) -> ObjectName {
    let hash = context.run_blocking(move || Sha256::of(&bytes)).await;
    ObjectName { lease, hash }
}

fn object_key(context: &RepoContext, kind: &FinishedObjectKind, name: ObjectName) -> ObjectKey {
    match kind {
        FinishedObjectKind::Pack { .. } => context.keys.pack_object(name),
        FinishedObjectKind::Segment => context.keys.segment_object(name),
    }
}
