//! Restores databases whose chunks a month of daily backups has scattered over many packs.

use benches::{error::BenchError, target::Target};

use super::{
    aged::back_up_together,
    lab::Lab,
    row::{Row, beside_restic},
};
use crate::{
    churn::source::{Source, Workload},
    measure::EDIT_AGE,
};

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let workload = Workload { root: lab.path("sources"), scale: lab.arguments.scale, changes: 1 };
    let mut all = Vec::new();
    for source in Source::DATABASES {
        all.push((source, lab.writers()?));
    }
    for day in 0..=lab.arguments.days {
        workload.advance_databases(&Source::DATABASES, day)?;
        for (source, writers) in &all {
            back_up_together(writers, &workload.path(*source), EDIT_AGE.as_secs())?;
        }
        eprintln!("day {day} of {} is backed up", lab.arguments.days);
    }
    for (_, writers) in &all {
        writers[0].await_leader()?;
    }

    let mut targets = Vec::new();
    for (source, writers) in &all {
        let step = format!("{} restore", source.name());
        let mut rows = Vec::new();
        for writer in writers {
            rows.push(writer.restore(&step, &workload.path(*source), lab.link())?);
        }
        let times = beside_restic(&rows, &format!("{step}: time"), Row::seconds, 1.0);
        targets.extend(times.into_iter().map(|target| target.with_aim(0.6)));
    }
    Ok(targets)
}
