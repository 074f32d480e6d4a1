//! Backs up very many directories twice. The first backup shows what the leader downloads to check them, and the second
//! whether the client's cache holds them.

use benches::{error::BenchError, target::Target};

use super::{
    lab::{Lab, Link},
    sources,
};

const DIRECTORIES: u64 = 300_000;

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let source = lab.path("source");
    sources::directories(&source, lab.scaled(DIRECTORIES))?;
    sources::settle();

    let mut targets = Vec::new();
    for tool in lab.arguments.tools() {
        let subject = lab.subject(tool)?;
        let first = subject.back_up("first backup", &source, Link::DIRECT)?;
        if !tool.is_peer() {
            // The source has no files, so the client uploads only metadata.
            let ratio = first.counts.leader.downloaded as f64 / first.counts.client.uploaded as f64;
            targets.push(first.target("first: leader's downloads / metadata", ratio, 1.5));
        }
        if first.is_finished() {
            let unchanged = subject.back_up("unchanged backup", &source, Link::DIRECT)?;
            let downloads = unchanged.counts.client.requests.downloads("pack");
            targets.push(unchanged.target("unchanged: client's pack downloads", downloads as f64, 0.0));
        }
    }
    Ok(targets)
}
