//! Holds the ledger of a large fleet of hourly machines in their steady state, and measures what it takes to run it.
//!
//! The items are imported as they are generated. `cluster rebuild` would hold more than one further copy of the ledger
//! in memory, which would halve the size that fits a machine.

use std::{
    fmt::Display,
    path::Path,
    time::{Duration, Instant},
};

use benches::{
    cluster::Nodes,
    error::BenchError,
    ledger_backup::Backups,
    process::{available_memory, mib},
    setting,
    site::{REBUILT, Site, commit_empty_entry, poll},
    synthetic::{Fleet, History, charter},
    web,
};
use protocol::{limits, record::Trust, time::UnixMillis, wire};
use serde_json::Value;

use crate::Arguments;

/// The run ends when less memory is left, before the kernel kills a process.
const MEMORY_LEFT_MIN: u64 = 512 << 20;
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Time for unused memory to be released.
const SETTLE: Duration = Duration::from_secs(5);

/// The measured figures, each with its name and unit.
#[derive(Debug, Default)]
pub struct Figures(Vec<(&'static str, f64)>);

impl Figures {
    /// Adds a figure, and prints it in case a later step fails.
    fn add(&mut self, name: &'static str, value: f64) {
        eprint!("{}", line(&(name, value)));
        self.0.push((name, value));
    }
}

fn line((name, value): &(&str, f64)) -> String {
    let decimals = if value.fract() == 0.0 { 0 } else { 2 };
    format!("{name:<60}{value:>14.decimals$}\n")
}

impl setting::Report for Figures {
    fn text(&self) -> impl Display {
        self.0.iter().map(line).collect::<String>()
    }

    fn json(&self) -> impl Display {
        self.0.iter().copied().collect::<Value>()
    }
}

/// Runs the benchmark with so many records for each client.
pub async fn measure(arguments: &Arguments, records: u64, nuthatch: &Path, work: &Path) -> Result<Figures, BenchError> {
    tokio::select! {
        figures = Box::pin(all_steps(arguments, records, nuthatch, work)) => figures,
        error = out_of_memory() => Err(error),
    }
}

async fn out_of_memory() -> BenchError {
    while available_memory().is_none_or(|left| left >= MEMORY_LEFT_MIN) {
        tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
    }
    BenchError("this ledger does not fit the machine's memory: lower --clients or --orchestrators".into())
}

async fn all_steps(arguments: &Arguments, records: u64, nuthatch: &Path, work: &Path) -> Result<Figures, BenchError> {
    eprintln!("founding a cluster in {}", work.display());
    let nodes = Nodes::with_orchestrators(nuthatch, work, arguments.orchestrators.into())?;
    let site = Site::found(nuthatch, work, nodes, Trust::Trusting, arguments.timeout()).await?;
    let backups = site.backups()?;
    let (_, domain) = backups.await_domain(site.timeout).await?;
    let history = History::Steady(site.env.clock.now());
    let fleet = Fleet::new(&domain, arguments.clients, arguments.clients * records, history);
    let leader = site.await_ready().await?;
    let empty_bytes = site.reading(&leader)?.resident;

    let mut run = Run { site, backups, fleet, empty_bytes, figures: Figures::default() };
    run.figures.add("clients", run.fleet.clients as f64);
    run.figures.add("records", run.fleet.snapshots as f64);
    run.figures.add("orchestrators", arguments.orchestrators.into());
    run.figures.add("memory with an empty ledger, MiB", mib(empty_bytes));
    run.import().await?;
    // A command that fails at this size must not cost the figures of the restart.
    let served = run.serve(nuthatch, Duration::from_secs(arguments.idle)).await;
    run.restart_leader().await?;
    served.map(|()| run.figures)
}

struct Run {
    site: Site,
    backups: Backups,
    fleet: Fleet,
    /// The leader's resident memory before the import.
    empty_bytes: u64,
    figures: Figures,
}

impl Run {
    async fn import(&mut self) -> Result<(), BenchError> {
        let fleet = &self.fleet;
        let all_items = || (0..fleet.clients).flat_map(|number| fleet.items(number));
        let root = self.backups.root();
        let charter = charter(root, REBUILT, all_items());
        let admin = self.site.admin()?;
        let timeout = self.site.timeout;

        eprintln!("importing {} items", charter.items);
        let began = Instant::now();
        let mut from = admin.call(wire::BeginRebuild { charter: charter.sign(root) }).await?;
        let mut items = all_items();
        while from < charter.items {
            let call = wire::Import { from, items: items.by_ref().take(limits::IMPORT_ITEMS_MAX).collect() };
            let next = poll("the import", timeout, async || Ok(Some(admin.call(call.clone()).await?))).await?;
            if next * 10 / charter.items > from * 10 / charter.items {
                eprintln!("imported {}% after {:.0} s", next * 100 / charter.items, began.elapsed().as_secs_f64());
            }
            from = next;
        }
        admin.close().await;
        self.figures.add("import, s", began.elapsed().as_secs_f64());

        let backup = self.backups.await_later(REBUILT, UnixMillis::default(), timeout).await?;
        if backup.head.clients != fleet.clients {
            return Err(BenchError(format!("the ledger backup has only {} clients", backup.head.clients)));
        }
        self.figures
            .add("full ledger backup, s", self.site.env.clock.now().millis_since(backup.head.at) as f64 / 1000.0);
        self.figures.add("full ledger backup, MiB", mib(backup.bytes));
        self.figures.add("full ledger backup, volumes", backup.head.volumes.len() as f64);
        self.figures.add("full ledger backup, bytes for each record", (backup.bytes / fleet.snapshots) as f64);
        self.figures.add("full ledger backup, bytes for each client", (backup.bytes / fleet.clients) as f64);
        Ok(())
    }

    async fn serve(&mut self, nuthatch: &Path, idle: Duration) -> Result<(), BenchError> {
        let site = &self.site;
        let leader = site.await_ready().await?;
        site.await_raft_snapshots().await?;
        self.figures.add("idle leader, percent of a core", site.cpu_percent(&leader, idle).await?);
        self.figures.add("memory of the leader, MiB", mib(site.reading(&leader)?.resident));
        self.figures.add("peak memory of the leader, MiB", mib(site.reading(&leader)?.peak));
        self.figures.add("Raft snapshot on disk, MiB", mib(site.raft_snapshot(&leader)?.len()));
        self.figures.add("client list, s", site.list_clients(self.fleet.clients).await?.took.as_secs_f64());
        self.figures.add("fleet page, s", web::time_fleet_page(nuthatch, &site.operator.home())?.as_secs_f64());

        Ok(())
    }

    /// Kills the leader, times the fail-over if the others are a quorum, and then times its start.
    async fn restart_leader(&mut self) -> Result<(), BenchError> {
        let site = &mut self.site;
        let leader = site.await_ready().await?;
        site.nodes.stop(&leader);
        if site.nodes.names().len() > 2 {
            let began = Instant::now();
            let admin = site.admin()?;
            poll("a new leader", site.timeout, async || commit_empty_entry(&admin).await.map(Some)).await?;
            self.figures.add("fail-over, until the next committed entry, s", began.elapsed().as_secs_f64());
            admin.close().await;
        }

        let began = Instant::now();
        site.nodes.again(&leader)?;
        site.await_ready().await?;
        self.figures.add("start-up, until it has caught up, s", began.elapsed().as_secs_f64());
        tokio::time::sleep(SETTLE).await;
        let restarted = site.reading(&leader)?;
        let ledger_bytes = restarted.resident.saturating_sub(self.empty_bytes);
        self.figures.add("memory after the start, MiB", mib(restarted.resident));
        self.figures.add("peak memory of the start, MiB", mib(restarted.peak));
        self.figures.add("memory after the start, bytes for each record", (ledger_bytes / self.fleet.snapshots) as f64);
        self.figures.add("memory after the start, bytes for each client", (ledger_bytes / self.fleet.clients) as f64);
        Ok(())
    }
}
