//! The upload actors, each with one object in flight.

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
        let Ready { kind, bytes, credit } = ready;
        let len = bytes.len() as u64;
        let name = name(&state.context, state.lease, bytes.clone()).await;
        let put = state.context.objects.put(key(&state.context, &kind, name), bytes.clone()).await;
        state.load.done(len);
        if let Err(error) = put {
            if error.kind != Kind::Fenced {
                return Err(error.into());
            }
            // Return the object, so that the next lease uploads it.
            let ready = Ready { kind, bytes, credit };
            return state.notify_writer(WriterMessage::Unstored(ready, error));
        }
        let kind = match kind {
            ReadyKind::Pack { rows, tail, trees } => {
                // Journal the pack here, because another upload's failure may stop the writer first.
                let pack = StoredPack { pack: pack_row(name, len, tail), trees };
                state.journal.stored(pack);
                StoredKind::Pack { rows, pack }
            }
            ReadyKind::Segment => StoredKind::Segment(bytes),
        };
        // What was written is not in memory any more.
        drop(credit);
        state.notify_writer(WriterMessage::Stored(Stored { name, len, kind }))
    }
}

impl UploadArguments {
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
