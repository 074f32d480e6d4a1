//! Times an unchanged backup of a file system with the latency of NFS.

use benches::{error::BenchError, target::Target};

use super::{
    lab::{Lab, Link},
    slow_mount::{FILES_PER_DIRECTORY, SlowMount},
};

const FILES: u64 = 20_000;
const TARGET_FILES_PER_SECOND: f64 = 8000.0;

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let source = lab.path("source");
    let directories = lab.scaled(FILES).div_ceil(FILES_PER_DIRECTORY);
    let files = (directories * FILES_PER_DIRECTORY) as f64;
    let mount =
        SlowMount::new(&source, directories).map_err(|error| BenchError::about("mount FUSE on", &source, &error))?;

    let mut targets = Vec::new();
    for tool in lab.arguments.tools() {
        let subject = lab.subject(tool)?;
        mount.set_slow(false);
        subject.prepare(subject.backup_command(&source))?;
        subject.await_leader()?;

        mount.set_slow(true);
        let row = subject.measure(subject.backup_command(&source), Link::DIRECT, |_| false)?;
        row.print("unchanged backup");
        let rate = files / row.seconds();
        let calls = mount.take_delayed_calls() as f64 / files;
        println!("That is {rate:.0} files a second, with {calls:.2} delayed calls for each.");
        let name = format!("seconds for {TARGET_FILES_PER_SECOND} files");
        targets.push(row.target(&name, TARGET_FILES_PER_SECOND / rate, 1.0));
    }
    Ok(targets)
}
