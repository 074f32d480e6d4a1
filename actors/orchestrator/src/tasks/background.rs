//! Runs a task's endless loop under the orchestrator's supervisor.
//!
//! Invariant: if the loop ends or panics, its actor fails, so that the orchestrator reopens all of its components.

use actors_net::tasks::TaskGroup;
use futures_util::future::BoxFuture;
use protocol::failure::Failure;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef};

/// Starts `work`, which is called `name` in errors.
pub async fn start(name: &'static str, supervisor: &ActorCell, work: BoxFuture<'static, ()>) -> Result<(), Failure> {
    let tasks = TaskGroup::new();
    let started = Actor::spawn_linked(None, TaskActor(name), tasks.clone(), supervisor.clone()).await;
    let (actor, _) = started.map_err(|error| Failure::internal(format!("cannot start {name}: {error}")))?;
    let ended = EndNotifier(actor);
    tasks.spawn(async move {
        let _ended = ended;
        work.await;
    });
    Ok(())
}

struct TaskActor(&'static str);

impl Actor for TaskActor {
    type Msg = ();
    type State = TaskGroup;
    type Arguments = TaskGroup;

    async fn pre_start(&self, _: ActorRef<()>, tasks: TaskGroup) -> Result<TaskGroup, ActorProcessingErr> {
        Ok(tasks)
    }

    async fn handle(&self, _: ActorRef<()>, (): (), _: &mut TaskGroup) -> Result<(), ActorProcessingErr> {
        Err(format!("{} has stopped", self.0).into())
    }

    async fn post_stop(&self, _: ActorRef<()>, tasks: &mut TaskGroup) -> Result<(), ActorProcessingErr> {
        tasks.abort_all();
        Ok(())
    }
}

/// Notifies the actor when the loop is dropped.
struct EndNotifier(ActorRef<()>);

impl Drop for EndNotifier {
    fn drop(&mut self) {
        let _ = self.0.cast(());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ractor::SupervisionEvent;
    use tokio::sync::mpsc;

    use super::*;

    /// Starts a task that panics. Like the orchestrator, it restarts the task only after `ActorFailed`.
    struct Supervisor(mpsc::Sender<()>);

    impl Actor for Supervisor {
        type Msg = ();
        type State = ();
        type Arguments = ();

        async fn pre_start(&self, myself: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
            let runs = self.0.clone();
            let work = async move {
                runs.send(()).await.unwrap();
                panic!("a bug in the task");
            };
            Ok(start("the task", &myself.get_cell(), Box::pin(work)).await?)
        }

        async fn handle_supervisor_evt(
            &self,
            myself: ActorRef<()>,
            event: SupervisionEvent,
            (): &mut (),
        ) -> Result<(), ActorProcessingErr> {
            let SupervisionEvent::ActorFailed(..) = event else { return Ok(()) };
            self.pre_start(myself, ()).await
        }
    }

    #[tokio::test]
    async fn panicking_job_is_restarted() {
        let (sender, mut runs) = mpsc::channel(1);
        let _supervisor = Actor::spawn(None, Supervisor(sender), ()).await.unwrap();
        for _ in 0..3 {
            assert_eq!(tokio::time::timeout(Duration::from_secs(30), runs.recv()).await, Ok(Some(())));
        }
    }
}
