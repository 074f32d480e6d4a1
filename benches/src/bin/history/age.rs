//! The ledger backup, memory and CPU time of two clusters that differ only in the length of their purged history.
//!
//! Both run at the same time, so other load on the machine affects them alike.

use std::{
    io::{Read as _, Write as _},
    time::Duration,
};

use benches::{
    error::BenchError,
    ledger_backup::{Backups, Found},
    process::mib,
    site::REBUILT,
    synthetic::{Fleet, History},
};
use protocol::record::Trust;

use crate::{
    Trial,
    clients::Machine,
    progress::Progress,
    stage::Stage,
    table::{Column, Row},
};

/// Backups that start each second. Every release keeps up with that, because the storage has no delay here.
const OFFERED: u32 = 4;
/// The time within which an orchestrator begins a Raft snapshot after dropping records. Before that, it would restart
/// with the ledger as it was before the prune.
const SNAPSHOT_DELAY: Duration = Duration::from_secs(10);

pub async fn measure(trial: &Trial<'_>, column: &mut Column) -> Result<(), BenchError> {
    let arguments = trial.arguments;
    let [young_days, old_days] = [arguments.days[0], arguments.days[1]];
    let compared = |young: f64, old: f64, unit: &str| {
        format!("{:.2} times: {old:.1} {unit} at {old_days} days, {young:.1} {unit} at {young_days}", old / young)
    };
    let (mut young, mut old) =
        both(Aged::found(trial, "young", young_days), Aged::found(trial, "old", old_days)).await?;
    // Generating the history blocks this thread, which would stall the other cluster's calls.
    young.write_history().await?;
    old.write_history().await?;
    column.log(format_args!("rebuilding from {} and {} records", young.fleet.snapshots, old.fleet.snapshots));
    both(young.rebuild(), old.rebuild()).await?;
    column.log("pruning");
    let (young_records, old_records) = both(young.prune(), old.prune()).await?;
    column.note(format!(
        "Records of one of {} clients after a prune: {old_records} at {old_days} days, {young_records} at {young_days}.",
        arguments.aged_clients
    ));
    tokio::time::sleep(SNAPSHOT_DELAY).await;
    both(young.stage.site.await_raft_snapshots(), old.stage.site.await_raft_snapshots()).await?;

    column.log("restarting");
    let (young_backup, old_backup) = both(young.restart(), old.restart()).await?;
    column.set(Row::AgedLedgerBackup, compared(mib(young_backup.bytes), mib(old_backup.bytes), "MiB"));
    column.set(Row::AgedMemory, compared(young.memory_mib()?, old.memory_mib()?, "MiB"));

    let count = arguments.aged_backups;
    let (young_ms, old_ms) = both(young.cpu_ms(count), old.cpu_ms(count)).await?;
    column.set(Row::AgedCpu, compared(young_ms, old_ms, "ms"));

    let idle = Duration::from_secs(arguments.idle);
    let (young_idle, old_idle) = both(young.idle_percent(idle), old.idle_percent(idle)).await?;
    column.set(Row::AgedIdle, format!("{old_idle:.1}% at {old_days} days, {young_idle:.1}% at {young_days}"));
    Ok(())
}

async fn both<T, F: Future<Output = Result<T, BenchError>>>(young: F, old: F) -> Result<(T, T), BenchError> {
    tokio::try_join!(Box::pin(young), Box::pin(old))
}

/// A cluster whose real clients have a synthetic history.
struct Aged {
    stage: Stage,
    backups: Backups,
    fleet: Fleet,
}

impl Aged {
    async fn found(trial: &Trial<'_>, name: &str, days: u64) -> Result<Self, BenchError> {
        let clients = trial.arguments.aged_clients;
        let stage = Stage::found(trial, &trial.work.join(name), Trust::Trusting, clients).await?;
        let backups = stage.site.backups()?;
        let (_, domain) = backups.await_domain(trial.timeout).await?;
        let history = History::Purged(stage.site.env.clock.now());
        let mut fleet = Fleet::new(&domain, clients.into(), u64::from(clients) * days * 24, history);
        fleet.real = stage.clients.0.iter().map(Machine::member).collect::<Result<_, _>>()?;
        Ok(Self { stage, backups, fleet })
    }

    /// Loses the orchestrators, and writes a ledger backup with the history. Nothing reads the commits of purged
    /// snapshots, so the storage needs none.
    async fn write_history(&mut self) -> Result<(), BenchError> {
        let site = &mut self.stage.site;
        let author = site.lose_orchestrators()?;
        let (before, _) = self.backups.await_domain(site.timeout).await?;
        self.backups.inflate(&site.env, &before, &author, &self.fleet, |_| Ok(())).await
    }

    async fn rebuild(&mut self) -> Result<(), BenchError> {
        self.stage.site.rebuild(&self.fleet).await?;
        self.stage.warm_up().await?;
        // Without a target, the leader does not evaluate alerts.
        self.stage.site.run(&["alert", "add", "sink", "--webhook", &start_webhook()?]).await.map(drop)
    }

    /// Prunes. Returns the number of records that one client has left.
    async fn prune(&self) -> Result<usize, BenchError> {
        let site = &self.stage.site;
        site.run(&["storage", "prune", "--now", "--irreversible"]).await?;
        let admin = site.admin()?;
        let review = admin.review_snapshots(self.fleet.real[0].enrollment.client, None).await?;
        admin.close().await;
        Ok(review.snapshots.items.len())
    }

    /// Restarts the orchestrators. Returns the first ledger backup of the new leader, which is a full one.
    async fn restart(&mut self) -> Result<Found, BenchError> {
        let site = &mut self.stage.site;
        let stopped = site.restart().await?;
        let backup = self.backups.await_later(REBUILT, stopped, site.timeout).await?;
        self.stage.await_quiet().await?;
        Ok(backup)
    }

    /// The median of the orchestrators' resident memory.
    fn memory_mib(&self) -> Result<f64, BenchError> {
        let site = &self.stage.site;
        let resident = site.nodes.names().iter().map(|name| site.reading(name).map(|reading| reading.resident));
        let mut resident = resident.collect::<Result<Vec<u64>, _>>()?;
        resident.sort_unstable();
        Ok(mib(resident[resident.len() / 2]))
    }

    /// The leader's CPU time for each of so many backups.
    async fn cpu_ms(&mut self, count: u32) -> Result<f64, BenchError> {
        let stage = &mut self.stage;
        let leader = stage.site.await_ready().await?;
        let mut progress = Progress::new(&stage.site)?;
        let before = stage.site.reading(&leader)?.cpu;
        progress.add(stage.clients.offer(count, OFFERED).await?);
        progress.await_all(stage.site.timeout).await?;
        let cpu = stage.leader_cpu(&leader).await?.saturating_sub(before);
        Ok(cpu.as_secs_f64() * 1000.0 / f64::from(count))
    }

    async fn idle_percent(&self, period: Duration) -> Result<f64, BenchError> {
        let leader = self.stage.site.await_ready().await?;
        self.stage.await_quiet().await?;
        self.stage.site.cpu_percent(&leader, period).await
    }
}

/// Starts a server on loopback that accepts every alert, and returns its URL.
fn start_webhook() -> Result<String, BenchError> {
    let address = testkit::proxy::serve(|mut client| {
        // A failure only makes the leader send the alert again.
        let _ = client.read(&mut [0; 4096]);
        let _ = client.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        let _ = std::io::copy(&mut client, &mut std::io::sink());
    });
    let address = address.map_err(|error| BenchError(format!("cannot listen for alerts: {error}")))?;
    Ok(format!("http://{address}/alerts"))
}
