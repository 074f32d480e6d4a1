//! The leader's task that rescues the intact chunks of damaged packs. It is a task of its own, because a read of a
//! failing disk may hang.

use std::time::Duration;

use crate::{
    context::Context,
    damage::rescue::{due_damage, rescue_domain},
    rounds,
    state::rescues::RescueOutcome,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs the task.
pub async fn run(context: Context) {
    let clock = &*context.env.clock;
    loop {
        rounds::wait(clock, INTERVAL).await;
        if !context.log.is_leader() {
            context.rescues.clear();
            continue;
        }
        for key in context.stored_domains() {
            let Some(damage) = due_damage(&context, key) else { continue };
            let outcome = Box::pin(rescue_domain(&context, key, &damage)).await.unwrap_or_else(|failure| {
                tracing::warn!(%failure, domain = key.1.short(), "cannot rescue the chunks of damaged packs yet");
                RescueOutcome::Failed
            });
            context.rescues.record_pass(key, damage, outcome, clock.monotonic());
        }
    }
}
