//! Backs up and restores one large file, which shows how well a program fills a distant link.

use benches::{error::BenchError, process::mib, target::Target};

use super::{
    lab::Lab,
    row::{Row, beside_restic, megabytes},
    sources,
};

const BYTES: u64 = 2_000_000_000;

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let source = lab.path("source");
    let bytes = lab.scaled(BYTES);
    sources::noise(&source, bytes)?;
    sources::settle();

    let stretch = lab.arguments.stretch;
    let link = lab.link().stretched(stretch);
    let mut backups = Vec::new();
    let mut restores = Vec::new();
    for tool in lab.arguments.tools() {
        let subject = lab.subject(tool)?;
        let backup = subject.back_up("backup", &source, link)?;
        if backup.is_finished() {
            restores.push(subject.restore("restore", &source, link)?);
        }
        backups.push(backup);
    }

    let mut targets = Vec::new();
    for (step, rows) in [("backup", backups), ("restore", restores)] {
        targets.extend(beside_restic(&rows, &format!("{step}: time"), Row::seconds, 0.7));
        for row in rows {
            let rate = megabytes(bytes) * f64::from(stretch) / row.seconds();
            println!("Without the stretch of {stretch}, the {step} of {} moves {rate:.0} MB/s.", row.tool.name());
            targets.push(row.target(&format!("{step}: peak MiB"), mib(row.usage.peak_bytes), 320.0));
        }
    }
    Ok(targets)
}
