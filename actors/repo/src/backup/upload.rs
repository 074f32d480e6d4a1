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

use crate::{
    backup::{
        journal::{Journal, StoredPack},
        pending_objects::{Ready, ReadyKind},
        uplink::Uplink,
        worker_pool::Load,
        writer::WriterMessage,
    },
    context::Context,
    error::{Kind, RepoError},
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
        ready: Ready,
        state: &mut UploadArguments,
    ) -> Result<(), ActorProcessingErr> {
        // The pieces of one pack, with the next one last.
        let mut pieces = vec![ready];
        while let Some(piece) = pieces.pop() {
            state.upload(piece, &mut pieces).await?;
        }
        Ok(())
    }
}

impl UploadArguments {
    /// Uploads an object, or the front of it. What is left goes into `pieces`.
    async fn upload(&self, mut ready: Ready, pieces: &mut Vec<Ready>) -> Result<(), ActorProcessingErr> {
        let turn = self.uplink.turn().await;
        if let Some(size) = turn.smaller_size(ready.bytes.len()) {
            ready = self.split(ready, size, pieces).await?;
        }

        let len = ready.bytes.len();
        let name = name(&self.context, self.lease, ready.bytes.clone()).await;
        let transfer = turn.transfer(len);
        let put =
            self.context.objects.put_metered(key(&self.context, &ready.kind, name), ready.bytes.clone(), &transfer);
        let put = tokio::select! {
            biased;
            put = put => Some(put),
            () = transfer.too_large(), if ready.can_split() => None,
        };

        let Some(put) = put else {
            // The pack gets smaller each time, so this ends even if the measured rate jumps up and down.
            let size = turn.smaller_size(len).unwrap_or(len).min(len / 2);
            let front = self.split(ready, size, pieces).await?;
            pieces.push(front);
            self.uplink.abandoned();
            return Ok(());
        };

        turn.finish(put.is_ok().then_some(len as u64));
        self.load.done(len as u64);
        match put {
            Ok(()) => self.stored(ready, name),
            // Return the object, so that the next lease uploads it.
            Err(error) if error.kind == Kind::Fenced => self.notify_writer(WriterMessage::Unstored(ready, error)),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the first `size` bytes of a pack as a pack of their own, and adds the rest to `pieces`.
    async fn split(&self, mut ready: Ready, size: usize, pieces: &mut Vec<Ready>) -> Result<Ready, ActorProcessingErr> {
        let len = ready.bytes.len();
        let keys = self.context.keys.clone();
        let split = move || {
            let rest = ready.split_off(size, &keys.secrets.index);
            (ready, rest)
        };
        let (front, rest) = self.context.run(split).await;
        if let Some(rest) = rest {
            self.load.add((front.bytes.len() + rest.bytes.len()) as u64);
            self.load.done(len as u64);
            self.notify_writer(WriterMessage::Split)?;
            pieces.push(rest);
        }
        Ok(front)
    }

    fn stored(&self, ready: Ready, name: ObjectName) -> Result<(), ActorProcessingErr> {
        let Ready { kind, bytes, credit } = ready;
        let len = bytes.len() as u64;
        let kind = match kind {
            ReadyKind::Pack { rows, tail, trees } => {
                // Journal the pack here, because another upload's failure may stop the writer first.
                let pack = StoredPack { pack: pack_row(name, len, tail), trees };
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
