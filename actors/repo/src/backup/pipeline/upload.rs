//! The upload actors, each with one object in flight. They split a pack that is too large for the link.

use std::sync::Arc;

use bytes::Bytes;
use protocol::{
    format::{
        index::PackRow,
        pack::{Row, Tail},
    },
    ids::{LeaseId, Sha256},
    names::{ObjectKey, ObjectName},
};
use ractor::{Actor, ActorProcessingErr, ActorRef};

use super::{worker_pool::Load, writer::WriterMessage};
use crate::{
    backup::{
        assembly::pending_objects::{Ready, ReadyKind},
        resume::journal::{Journal, StoredPack},
    },
    context::Context,
    error::{Kind, RepoError},
    objects::uplink::Uplink,
};

pub struct UploadArguments {
    pub context: Context,
    pub lease: LeaseId,
    pub journal: Arc<dyn Journal>,
    pub writer: ActorRef<WriterMessage>,
    pub load: Load,
    pub uplink: Arc<Uplink>,
}

/// An object that is stored.
pub struct Stored {
    pub name: ObjectName,
    /// Its length in bytes.
    pub len: u64,
    pub kind: StoredKind,
}

pub enum StoredKind {
    /// A pack.
    Pack {
        /// Its chunks.
        rows: Vec<Row>,
        /// Its name and lengths.
        pack: StoredPack,
    },
    /// An index segment.
    Segment(Bytes),
}

pub struct Upload;

impl Actor for Upload {
    type Msg = Ready;
    type State = UploadArguments;
    type Arguments = UploadArguments;

    async fn pre_start(
        &self,
        _: ActorRef<Ready>,
        arguments: UploadArguments,
    ) -> Result<UploadArguments, ActorProcessingErr> {
        Ok(arguments)
    }

    async fn handle(
        &self,
        _: ActorRef<Ready>,
        object: Ready,
        state: &mut UploadArguments,
    ) -> Result<(), ActorProcessingErr> {
        // The pieces of one pack, with the next one last.
        let mut remaining_packs = vec![object];
        while let Some(next_object) = remaining_packs.pop() {
            state.upload(next_object, &mut remaining_packs).await?;
        }
        Ok(())
    }
}

impl UploadArguments {
    /// Uploads an object, or the front of it. What is left goes into `remaining_packs`.
    async fn upload(&self, mut object: Ready, remaining_packs: &mut Vec<Ready>) -> Result<(), ActorProcessingErr> {
        let turn = self.uplink.turn().await;
        if let Some(target_bytes) = turn.smaller_size(object.bytes.len()) {
            object = self.split(object, target_bytes, remaining_packs).await?;
        }

        let len = object.bytes.len();
        let name = name(&self.context, self.lease, object.bytes.clone()).await;
        let transfer = turn.transfer(len);
        let put_future =
            self.context.objects.put_metered(key(&self.context, &object.kind, name), object.bytes.clone(), &transfer);
        let put_result = tokio::select! {
            biased;
            put_result = put_future => Some(put_result),
            () = transfer.too_large(), if object.can_split() => None,
        };

        let Some(put_result) = put_result else {
            // The link has proved too slow for this pack, so its upload was abandoned.
            // The pack gets smaller each time, so this ends even if the measured rate jumps up and down.
            let target_bytes = turn.smaller_size(len).unwrap_or(len).min(len / 2);
            let front = self.split(object, target_bytes, remaining_packs).await?;
            remaining_packs.push(front);
            self.uplink.abandoned();
            return Ok(());
        };

        turn.finish(put_result.is_ok().then_some(len as u64));
        self.load.done(len as u64);
        match put_result {
            Ok(()) => self.stored(object, name),
            // Return the object, so that the next lease uploads it.
            Err(error) if error.kind == Kind::Fenced => self.notify_writer(WriterMessage::Unstored(object, error)),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the first `front_bytes` bytes of a pack as a pack of their own, and adds the rest to `remaining_packs`.
    async fn split(
        &self,
        mut object: Ready,
        front_bytes: usize,
        remaining_packs: &mut Vec<Ready>,
    ) -> Result<Ready, ActorProcessingErr> {
        let len = object.bytes.len();
        let keys = self.context.keys.clone();
        let split = move || {
            let rest = object.split_off(front_bytes, &keys.secrets.index);
            (object, rest)
        };
        let (front, rest) = self.context.run(split).await;
        if let Some(rest) = rest {
            self.load.add((front.bytes.len() + rest.bytes.len()) as u64);
            self.load.done(len as u64);
            self.notify_writer(WriterMessage::Split)?;
            remaining_packs.push(rest);
        }
        Ok(front)
    }

    fn stored(&self, object: Ready, name: ObjectName) -> Result<(), ActorProcessingErr> {
        let Ready { kind, bytes, credit } = object;
        let len = bytes.len() as u64;
        let kind = match kind {
            ReadyKind::Pack { rows, tail, trees: is_tree_pack } => {
                // Journal the pack here, because another upload's failure may stop the writer first.
                let pack = StoredPack { pack: pack_row(name, len, tail), trees: is_tree_pack };
                self.journal.stored(pack);
                StoredKind::Pack { rows, pack }
            }
            ReadyKind::Segment => StoredKind::Segment(bytes),
        };
        // What was written is not in memory any more.
        drop(credit);
        self.notify_writer(WriterMessage::Stored(Stored { name, len, kind }))
    }

    fn notify_writer(&self, message: WriterMessage) -> Result<(), ActorProcessingErr> {
        self.writer.send_message(message).map_err(|_| RepoError::internal("the backup's writer has stopped").into())
    }
}

fn pack_row(name: ObjectName, len: u64, tail: Tail) -> PackRow {
    // Objects are below 4 GiB (`limits::OBJECT_BYTES_MAX`).
    PackRow { name, len: len as u32, tail }
}

/// Names an object by its bytes.
pub async fn name(context: &Context, lease: LeaseId, bytes: Bytes) -> ObjectName {
    let hash = context.run(move || Sha256::of(&bytes)).await;
    ObjectName { lease, hash }
}

fn key(context: &Context, kind: &ReadyKind, name: ObjectName) -> ObjectKey {
    match kind {
        ReadyKind::Pack { .. } => context.keys.pack(name),
        ReadyKind::Segment => context.keys.segment(name),
    }
}
