//! The leader's task that rescues the intact chunks of damaged packs. It is a task of its own, because a read of a
//! failing disk may hang.

use std::time::Duration;

use crate::{
    context::Context,
    damage::rescue::{due_damage, rescue},
    rounds,
    state::rescues::Pass,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs the task.
pub async fn run(context: Context) {
    let clock = &*context.env.clock;
    loop {
        rounds::wait(clock, INTERVAL).await;
        if !context.log.leads() {
            context.rescues.clear();
            continue;
        }
        for key in context.stored_domains() {
            let Some(damage) = due_damage(&context, key) else { continue };
            let outcome = Box::pin(rescue(&context, key, &damage)).await.unwrap_or_else(|failure| {
                tracing::warn!(%failure, domain = key.1.short(), "cannot rescue the chunks of damaged packs yet");
                Pass::Failed
            });
            context.rescues.finish(key, damage, outcome, clock.monotonic());
        }
    }
}
