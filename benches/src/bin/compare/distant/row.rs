//! The measurements of one command, and the targets that are derived from them.
//!
//! Invariant: a command that did not finish meets no target, because its figures are NaN.

use benches::{error::BenchError, process::mib, relay::Counts, target::Target};

use crate::{
    contender::Tool,
    measure::{Ending, Usage},
};

/// One of the figures of a row.
pub type Figure = fn(&Row) -> f64;

pub struct Row {
    pub tool: Tool,
    pub usage: Usage,
    pub ending: Ending,
    pub counts: Counts,
    /// The sequential round trips of the client and the orchestrators.
    pub round_trips: u64,
}

pub fn print_heading() {
    println!("{:37} seconds   CPU s peak MiB requests  MB down    MB up | leader: requests  MB down", "");
}

pub fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

impl Row {
    pub fn print(&self, step: &str) {
        let Usage { seconds, cpu_seconds, peak_bytes, .. } = self.usage;
        let Counts { client, leader } = &self.counts;
        let remark = match &self.ending {
            Ending::Finished => String::new(),
            Ending::Killed => "  KILLED".to_owned(),
            Ending::Failed(BenchError(text)) => format!("  FAILED\n  {text}"),
        };
        println!(
            "{step:28} {:8}{seconds:8.2}{cpu_seconds:8.2}{:9.0}{:9}{:9.1}{:9.1} |{:17}{:9.1}{remark}",
            self.tool.name(),
            mib(peak_bytes),
            client.requests.total(),
            megabytes(client.downloaded),
            megabytes(client.uploaded),
            leader.requests.total(),
            megabytes(leader.downloaded),
        );
    }

    pub fn is_finished(&self) -> bool {
        matches!(self.ending, Ending::Finished)
    }

    pub fn seconds(&self) -> f64 {
        self.if_finished(self.usage.seconds)
    }

    pub fn cpu_seconds(&self) -> f64 {
        self.if_finished(self.usage.cpu_seconds)
    }

    /// The requests of the client and the leader.
    pub fn requests(&self) -> f64 {
        let Counts { client, leader } = &self.counts;
        self.if_finished((client.requests.total() + leader.requests.total()) as f64)
    }

    /// The bytes of the client and the leader, in both directions.
    pub fn bytes(&self) -> f64 {
        let Counts { client, leader } = &self.counts;
        self.if_finished((client.downloaded + client.uploaded + leader.downloaded + leader.uploaded) as f64)
    }

    /// Holds a value of this command to a limit.
    pub fn target(&self, name: &str, value: f64, limit: f64) -> Target {
        Target::new(format!("{:8} {name}", self.tool.name()), self.if_finished(value), limit)
    }

    fn if_finished(&self, value: f64) -> f64 {
        if self.is_finished() { value } else { f64::NAN }
    }
}

/// Holds a figure of each release to a multiple of restic's, if restic took part.
pub fn beside_restic(rows: &[Row], name: &str, figure: Figure, limit: f64) -> Vec<Target> {
    let Some(restic) = rows.iter().find(|row| row.tool == Tool::Restic) else { return Vec::new() };
    let releases = rows.iter().filter(|row| !row.tool.is_peer());
    releases.map(|row| row.target(&format!("{name} / restic's"), figure(row) / figure(restic), limit)).collect()
}
