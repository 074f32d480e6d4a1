//! Counts the periodic requests of an orchestrator that has a copy, and nothing to do.

use std::{thread, time::Duration};

use benches::{error::BenchError, target::Target};

use super::{lab::Lab, row::megabytes, sources};
use crate::contender::Tool;

/// The longest period of a request that is not daily.
const SECONDS: u64 = 3600;
const FILES: u64 = 100;

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let source = lab.path("source");
    sources::chunked_files(&source, FILES)?;
    let subject = lab.subject(Tool::Nuthatch)?;
    let cluster = subject.cluster()?;
    let (copy_relay, copy) = lab.repository()?;
    subject.prepare(subject.backup_command(&source))?;
    subject.await_leader()?;
    subject.prepare(cluster.add_copy("offsite", &copy)?)?;
    cluster.operator(&["storage", "copy", "run", "offsite"])?;
    subject.await_leader()?;

    let relays = [("primary", &subject.relay), ("copy", &copy_relay)];
    for (_, relay) in relays {
        relay.set_orchestrators(Vec::new());
        relay.take_counts();
    }
    let seconds = lab.scaled(SECONDS);
    thread::sleep(Duration::from_secs(seconds));
    for (location, relay) in relays {
        let traffic = relay.take_counts().client;
        println!(
            "In {seconds} s, the {location} had {} requests, of which {} were uploads or listings, and sent {:.3} MB: {}",
            traffic.requests.total(),
            traffic.requests.uploads_and_listings(),
            megabytes(traffic.downloaded),
            traffic.requests.breakdown(1),
        );
    }
    Ok(Vec::new())
}
