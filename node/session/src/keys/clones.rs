//! Warnings about clones: several machines that use the keys of one client.

use actors_client::SnapshotReader;
use node_host::{host_name, human, text};
use protocol::replicated::{Clones, Machine};

use crate::command;

/// Finds the other machines that use this client's keys, and logs a warning if there are any.
pub async fn detect_and_warn(reader: &dyn SnapshotReader) -> Clones {
    let clones = reader.detect_clones(&host_name()).await;
    if let Some(warning) = warning(&clones) {
        tracing::warn!("{warning}");
    }
    clones
}

fn warning(clones: &Clones) -> Option<String> {
    let others: Vec<String> = clones.others.iter().map(describe_machine).collect();
    let others = others.join(", ");
    match (clones.others.is_empty(), clones.are_concurrent) {
        (true, _) => None,
        (_, true) => Some(format!(
            "this client's keys are also in use on {others}, so one machine is a clone of the other. Their snapshots \
             are mixed, and a backup on one interrupts a backup on the other. On one of them, run: {}",
            command!("nuthatch separate").as_written().line()
        )),
        (_, false) => Some(format!(
            "this machine's keys were copied, or the machine or its server was restored to an earlier state: the keys \
             were last used on {others}. If that is this machine, no action is needed. If it is another machine that is \
             still in use, run this here: {}",
            command!("nuthatch separate").line()
        )),
    }
}

fn describe_machine(machine: &Machine) -> String {
    format!("{} (last seen {})", text::escape_controls(&machine.host), human::time(machine.seen))
}

#[cfg(test)]
mod tests {
    use protocol::time::UnixMillis;

    use super::*;

    #[test]
    fn a_restored_copy_and_an_active_clone_get_different_warnings() {
        let other = Machine { host: "attic".into(), since: UnixMillis(0), seen: UnixMillis(1_798_761_599_000) };
        let seen = human::time(other.seen);
        assert_eq!(warning(&Clones::default()), None);
        for (are_concurrent, words) in
            [(true, ["mixed", "also in use"]), (false, ["its server was restored", "no action is needed"])]
        {
            let text = warning(&Clones { others: vec![other.clone()], are_concurrent }).unwrap();
            let common = ["attic", seen.as_str(), "nuthatch separate"];
            assert!(words.iter().chain(&common).all(|word| text.contains(word)), "{text}");
        }
    }
}
