//! The supervisor of a part of a backup: starts its actors, and reports how it ended.
//!
//! Invariant: exactly one result is reported, whichever actor fails and however;
//! when the root ends, its children do.

use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::oneshot;

use super::{
    reader::{BackupReader, ReaderArguments},
    writer::{BackupWriter, WriterArguments, WriterMessage},
};
use crate::{
    backup::{
        BackupOutcome,
        assembly::{SnapshotAssembler, pending_objects::FinishedObject},
        resume::journal::StoredPack,
        scan::SourceScanner,
    },
    error::RepoError,
};

pub enum BackupSupervisorMessage {
    /// The walk has been suspended or has finished.
    ReaderFinished(Box<SourceScanner>),
    /// The commit object is stored, or the lease has ended.
    WriterFinished(Box<PartResult>),
}

/// The result of a part, and the writer's state for the next one.
pub struct PartResult {
    /// The written commit, or the error that ended the lease.
    pub result: Result<BackupOutcome, RepoError>,
    pub assembly: SnapshotAssembler,
    /// Finished objects that were not uploaded.
    pub unstored_objects: Vec<FinishedObject>,
    /// Packs that are stored, and in no commit but this one.
    pub uncommitted_packs: Vec<StoredPack>,
}

/// The final state of the reader and the writer.
pub type PartReport = Result<(SourceScanner, PartResult), RepoError>;

/// Builds the children's arguments once the supervisor's address is known.
pub struct BackupSupervisorArguments {
    pub writer: Box<dyn FnOnce(ActorRef<BackupSupervisorMessage>) -> WriterArguments + Send>,
    pub reader: Box<dyn FnOnce(ActorRef<BackupSupervisorMessage>, ActorRef<WriterMessage>) -> ReaderArguments + Send>,
    pub result_sender: oneshot::Sender<PartReport>,
}

pub struct BackupSupervisor;

pub struct BackupSupervisorState {
    scanner: Option<Box<SourceScanner>>,
    part_result: Option<Box<PartResult>>,
    /// `None` once the result has been sent.
    result_sender: Option<oneshot::Sender<PartReport>>,
}

impl BackupSupervisorState {
    fn send_result_once(&mut self, result: PartReport) {
        if let Some(sender) = self.result_sender.take() {
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        }
    }
}

impl Actor for BackupSupervisor {
    type Msg = BackupSupervisorMessage;
    type State = BackupSupervisorState;
    type Arguments = BackupSupervisorArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<BackupSupervisorMessage>,
        arguments: BackupSupervisorArguments,
    ) -> Result<BackupSupervisorState, ActorProcessingErr> {
        let BackupSupervisorArguments { writer, reader, result_sender } = arguments;
        let (writer, _) = Actor::spawn_linked(None, BackupWriter, writer(myself.clone()), myself.get_cell()).await?;
        Actor::spawn_linked(None, BackupReader, reader(myself.clone(), writer), myself.get_cell()).await?;
        Ok(BackupSupervisorState { scanner: None, part_result: None, result_sender: Some(result_sender) })
    }

    async fn handle(
        &self,
        myself: ActorRef<BackupSupervisorMessage>,
        message: BackupSupervisorMessage,
        state: &mut BackupSupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            BackupSupervisorMessage::ReaderFinished(scanner) => state.scanner = Some(scanner),
            BackupSupervisorMessage::WriterFinished(part_result) => state.part_result = Some(part_result),
        }
        // The reader and the writer finish in either order, and the result needs both.
        match (state.scanner.take(), state.part_result.take()) {
            (Some(scanner), Some(part_result)) => {
                state.send_result_once(Ok((*scanner, *part_result)));
                myself.stop(None);
            }
            only_one => (state.scanner, state.part_result) = only_one,
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<BackupSupervisorMessage>,
        event: SupervisionEvent,
        state: &mut BackupSupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorFailed(_, error) => {
                let error = match error.downcast::<RepoError>() {
                    Ok(error) => *error,
                    Err(error) => RepoError::internal(format!("a backup worker failed: {error}")),
                };
                state.send_result_once(Err(error));
                myself.stop(None);
            }
            // Children report by message and never stop by themselves, so the result would otherwise never come.
            SupervisionEvent::ActorTerminated(..) => {
                state.send_result_once(Err(RepoError::internal("a backup worker stopped unexpectedly")));
                myself.stop(None);
            }
            _ => {}
        }
        Ok(())
    }
}
