//! The supervisor of a part of a backup: starts its actors, and reports how it ended.
//!
//! Invariant: exactly one result is reported, whichever actor fails and however;
//! when the root ends, its children do.

use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::oneshot;

use super::{
    reader::{Reader, ReaderArguments},
    writer::{Writer, WriterArguments, WriterMessage},
};
use crate::{
    backup::{
        Outcome,
        assembly::{Assembly, pending_objects::Ready},
        resume::journal::StoredPack,
        scan::Scanner,
    },
    error::RepoError,
};

pub enum RootMessage {
    /// The walk has been suspended or has finished.
    Paused(Box<Scanner>),
    /// The commit object is stored, or the lease has ended.
    Ended(Box<Ended>),
}

/// The result of a part, and the writer's state for the next one.
pub struct Ended {
    /// The written commit, or the error that ended the lease.
    pub result: Result<Outcome, RepoError>,
    pub assembly: Assembly,
    /// Finished objects that were not uploaded.
    pub unstored: Vec<Ready>,
    /// Packs that are stored, and in no commit but this one.
    pub packs: Vec<StoredPack>,
}

/// The final state of the reader and the writer.
pub type Report = Result<(Scanner, Ended), RepoError>;

/// Builds the children's arguments once the supervisor's address is known.
pub struct RootArguments {
    pub writer: Box<dyn FnOnce(ActorRef<RootMessage>) -> WriterArguments + Send>,
    pub reader: Box<dyn FnOnce(ActorRef<RootMessage>, ActorRef<WriterMessage>) -> ReaderArguments + Send>,
    pub result: oneshot::Sender<Report>,
}

pub struct Root;

pub struct RootState {
    scanner: Option<Box<Scanner>>,
    ended: Option<Box<Ended>>,
    /// `None` once the result has been sent.
    result: Option<oneshot::Sender<Report>>,
}

impl RootState {
    fn report(&mut self, result: Report) {
        if let Some(sender) = self.result.take() {
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        }
    }
}

impl Actor for Root {
    type Msg = RootMessage;
    type State = RootState;
    type Arguments = RootArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<RootMessage>,
        arguments: RootArguments,
    ) -> Result<RootState, ActorProcessingErr> {
        let RootArguments { writer, reader, result } = arguments;
        let (writer, _) = Actor::spawn_linked(None, Writer, writer(myself.clone()), myself.get_cell()).await?;
        Actor::spawn_linked(None, Reader, reader(myself.clone(), writer), myself.get_cell()).await?;
        Ok(RootState { scanner: None, ended: None, result: Some(result) })
    }

    async fn handle(
        &self,
        myself: ActorRef<RootMessage>,
        message: RootMessage,
        state: &mut RootState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RootMessage::Paused(scanner) => state.scanner = Some(scanner),
            RootMessage::Ended(part_result) => state.ended = Some(part_result),
        }
        // The reader and the writer finish in either order, and the result needs both.
        match (state.scanner.take(), state.ended.take()) {
            (Some(scanner), Some(part_result)) => {
                state.report(Ok((*scanner, *part_result)));
                myself.stop(None);
            }
            only_one => (state.scanner, state.ended) = only_one,
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<RootMessage>,
        event: SupervisionEvent,
        state: &mut RootState,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorFailed(_, error) => {
                let error = match error.downcast::<RepoError>() {
                    Ok(error) => *error,
                    Err(error) => RepoError::internal(format!("a backup worker failed: {error}")),
                };
                state.report(Err(error));
                myself.stop(None);
            }
            SupervisionEvent::ActorTerminated(..) => {
                state.report(Err(RepoError::internal("a backup worker stopped unexpectedly")));
                myself.stop(None);
            }
            _ => {}
        }
        Ok(())
    }
}
