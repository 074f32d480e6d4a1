//! The requests and memory of a copy's round with nothing to do, at two numbers of commits.
//!
//! Such a round reads no commit, so both storages get the same files without content.

use std::{fs, ops::Range, path::Path};

use benches::{
    cluster::{Nodes, create_object},
    error::BenchError,
    process::mib,
};
use protocol::{
    ids::{ClientId, LeaseId, Sha256},
    names::{ObjectName, ObjectPrefix},
    record::Trust,
};

use crate::{
    Trial,
    stage::Stage,
    table::{Column, Row},
};

const RUN: [&str; 4] = ["storage", "copy", "run", "second"];
const COMMIT_BYTES: u64 = 1024;
/// The clients among which the commits are divided.
const CLIENTS: u32 = 20;

pub async fn measure(trial: &Trial<'_>, column: &mut Column) -> Result<(), BenchError> {
    let mut stage = Stage::found(trial, &trial.work, Trust::Trusting, CLIENTS).await?;
    let backups = stage.clients.back_up_each(1).await?;
    let clients: Vec<ClientId> = backups.iter().map(|backup| backup.client).collect();
    stage.start_retention(backups).await?;
    let copy_work = trial.work.join("copy");
    fs::create_dir(&copy_work).map_err(|error| BenchError::about("make", &copy_work, &error))?;
    let mut copy = Nodes::with_orchestrators(trial.program, &copy_work, 0)?;
    let copy_relay = copy.add_relay()?;
    let Stage { site, relay, .. } = &stage;
    site.run_with(&["storage", "copy", "add", "second"], copy.storage_arguments("--endpoint")).await?;
    site.run(&RUN).await?;
    stage.await_quiet().await?;
    let leader = site.await_ready().await?;
    let peak_before = site.reading(&leader)?.peak;

    let mut request_cells = Vec::new();
    let mut memory_cells = Vec::new();
    let mut written = 0;
    for commits in trial.arguments.copied.iter().copied() {
        add_commits([&site.work, &copy_work], &clients, written..commits)?;
        written = commits;
        relay.take_requests();
        copy_relay.take_requests();
        let done = site.run(&RUN).await?;
        let [primary, copy] = [relay, &copy_relay].map(|relay| relay.take_requests());
        let growth = mib(site.reading(&leader)?.peak.saturating_sub(peak_before));

        request_cells.push(format!("{} at {commits} commits", primary.total() + copy.total()));
        memory_cells.push(format!("{growth:.1} MiB at {commits} commits"));
        column.note(format!(
            "A round with {commits} commits took {:.1} s without delay. Primary: {}. Copy: {}.",
            done.took.as_secs_f64(),
            primary.breakdown(1),
            copy.breakdown(1)
        ));
    }
    if site.await_ready().await? != leader {
        return Err(BenchError("the leader has changed during the measurement".into()));
    }
    column.set(Row::CopyRequests, request_cells.join(", "));
    column.set(Row::CopyMemory, memory_cells.join(", "));
    Ok(())
}

/// Creates the commits with these numbers in the built-in storages of both directories. Like those whose records were
/// dropped, they belong to enrolled clients, and their leases precede the real ones.
fn add_commits(directories: [&Path; 2], clients: &[ClientId], numbers: Range<u64>) -> Result<(), BenchError> {
    for (number, client) in numbers.zip(clients.iter().copied().cycle()) {
        let lease = LeaseId { incarnation: 0, index: number };
        let key = ObjectPrefix::Snapshot(client).object(ObjectName { lease, hash: Sha256::of(&number.to_le_bytes()) });
        for work in directories {
            let sized = create_object(work, &key)?.set_len(COMMIT_BYTES);
            sized.map_err(|error| BenchError::about("write a commit in", work, &error))?;
        }
    }
    Ok(())
}
