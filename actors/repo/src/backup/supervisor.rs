//! The supervisor of a part of a backup: starts its actors, and reports how it ended.
//!
//! Invariant: exactly one result is reported, whichever actor fails and however;
//! when the root ends, its children do.

use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::oneshot;

use crate::{
    backup::{
        Outcome,
        assembly::Assembly,
        journal::StoredPack,
        pending_objects::Ready,
        reader::{Reader, ReaderArguments},
        scan::Scanner,
        writer::{Writer, WriterArguments, WriterMessage},
    },
    error::RepoError,
};

/// What the root is told.
pub enum RootMessage {
    /// The walk stands still, or has come to its end.
    Paused(Box<Scanner>),
    /// The commit object is stored, or the lease has ended.
    Ended(Box<Ended>),
}

/// How a part ended, and what it hands on.
pub struct Ended {
    /// What was committed, or why nothing can be under this lease.
    pub result: Result<Outcome, RepoError>,
    /// What the trees and lists are made by.
    pub assembly: Assembly,
    /// What is made and not stored.
    pub unstored: Vec<Ready>,
    /// Packs that are stored, and in no commit but this one.
    pub packs: Vec<StoredPack>,
}

/// What the root reports: both halves of the pipeline.
pub type Report = Result<(Scanner, Ended), RepoError>;

/// How the parts are started, once the root is there.
pub struct RootArguments {
    pub writer: Box<dyn FnOnce(ActorRef<RootMessage>) -> WriterArguments + Send>,
    pub reader: Box<dyn FnOnce(ActorRef<RootMessage>, ActorRef<WriterMessage>) -> ReaderArguments + Send>,
    pub result: oneshot::Sender<Report>,
}

/// The actor.
pub struct Root;

/// Its state.
pub struct RootState {
    scanner: Option<Box<Scanner>>,
    ended: Option<Box<Ended>>,
    /// Where the result goes; none once it is reported.
    result: Option<oneshot::Sender<Report>>,
}

impl RootState {
    fn report(&mut self, result: Report) {
        if let Some(sender) = self.result.take() {
            // Whoever does not wait any more does not want to know.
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
            RootMessage::Ended(ended) => state.ended = Some(ended),
        }
        match (state.scanner.take(), state.ended.take()) {
            (Some(scanner), Some(ended)) => {
                state.report(Ok((*scanner, *ended)));
                myself.stop(None);
            }
            one => (state.scanner, state.ended) = one,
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
