//! The requests for one small backup in a cluster with one client, from its lease to its measurement.

use std::time::Duration;

use benches::error::BenchError;
use protocol::record::Trust;

use crate::{
    Trial,
    progress::Progress,
    stage::{Stage, WARM_UP_BACKUPS},
    table::{Column, Row},
};

pub async fn measure(trial: &Trial<'_>, column: &mut Column) -> Result<(), BenchError> {
    let mut stage = Stage::found(trial, &trial.work, Trust::Trusting, 1).await?;
    let mut first = Vec::new();
    for _ in 0..WARM_UP_BACKUPS {
        first.extend(stage.clients.back_up_each(1).await?);
        // Each is published by itself, as hourly backups are.
        stage.await_quiet().await?;
    }
    stage.start_retention(first).await?;
    // An hourly backup finds nothing of its predecessor in the orchestrators' caches.
    stage.site.restart().await?;
    stage.await_quiet().await?;

    stage.relay.set_round_trip(Duration::from_millis(trial.arguments.delay_ms));
    let mut progress = Progress::new(&stage.site)?;
    progress.add(stage.clients.back_up_each(1).await?);
    progress.await_all(trial.timeout).await?;
    let requests = stage.relay.take_requests();
    column.set(Row::RequestsAlone, requests.total().to_string());
    column.note(format!("Requests for one backup alone: {}.", requests.breakdown(1)));
    Ok(())
}
