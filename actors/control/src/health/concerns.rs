//! What an orchestrator finds wrong by itself, in words.

use std::{net::SocketAddr, time::Duration};

use protocol::{
    decided::{Concern, Severity},
    time::UnixMillis,
};

use crate::units::duration_text;

fn concern(kind: &str, severity: Severity, text: String, advice: String) -> Concern {
    Concern { kind: kind.into(), severity, text, advice }
}

/// Something about the cluster, of which `cluster status` knows more.
pub fn of_cluster(kind: &str, severity: Severity, text: &str) -> Concern {
    concern(kind, severity, text.into(), "`nuthatch cluster status` says what to do.".into())
}

/// The ledger says of a client's backups what the storage or the clocks do not bear out.
pub fn unfounded() -> Concern {
    let text =
        "Its newest snapshot in the ledger is not in the storage as the machine has signed it, or is dated ahead.";
    let advice = "Try `nuthatch verify` on the machine. If the storage has lost nothing, an orchestrator lies.";
    concern("unfounded", Severity::Critical, text.into(), advice.into())
}

/// No new commit was seen for so long, though the ledger may say otherwise.
pub fn unseen(overdue: Duration) -> Concern {
    let text = format!(
        "An orchestrator has looked in vain for a new snapshot of it in the storage for {}.",
        duration_text(overdue)
    );
    let advice = "Look at `nuthatch schedule status` on the machine. If `client list` calls it good, and `cluster status` the \
                  storage, an orchestrator lies.";
    concern("late", Severity::Critical, text, advice.into())
}

/// The leader of this name, if it is in the roster still, has handed over a ledger with so many contradictions.
pub fn forged(by: Option<&str>, at: UnixMillis, first: &str, count: u64) -> Concern {
    let by = by.unwrap_or("a former orchestrator");
    let more = if count > 1 { format!(", and {} more", count - 1) } else { String::new() };
    let text = format!("At {at}, {by} has handed it a ledger that contradicts what was decided: {first}{more}.");
    let advice = "That one, or a leader before it, was taken over: believe no list of clients, and do as THREATS.md \
                  says under \"Forged ledger\".";
    concern("unfounded", Severity::Critical, text, advice.into())
}

/// A second process with the keys of this orchestrator runs at this address.
pub fn copied_orchestrator(name: &str, at: &SocketAddr) -> Concern {
    let text = format!("A copy of the orchestrator {name} runs at {at} with the same keys, and is shut out.");
    let advice = "Stop the one of the two that you do not want, and delete its data directory. Restart the other if \
                  it does not take part. To add an orchestrator, start it with an empty data directory.";
    concern("copied", Severity::Warning, text, advice.into())
}

/// Alerts do not arrive at the target of this name. Why they do not may tell where it is, which is for admins.
pub fn unreached(target: &str) -> Concern {
    let text = format!("Its alerts do not arrive at {target:?}, and are sent again.");
    concern("unreached", Severity::Warning, text, "`nuthatch alert test NAME` or its log says why.".into())
}

/// A prune run in this storage has stopped early.
pub fn prune_stopped(storage: &str, problem: &str) -> Concern {
    let advice = "No space is freed until that is fixed. `nuthatch storage prune` tries again.";
    concern("prune", Severity::Warning, format!("Pruning of {storage:?} has stopped: {problem}"), advice.into())
}

/// An orchestrator's own audit has found that data was deleted, or expired, that should have stayed.
pub fn audit_failed(finding: &str) -> Concern {
    let advice = "Run `nuthatch storage prune --disable` now. The storage keeps deleted objects for 14 days: see \"Undoing a \
                  prune\" in docs/retention.md.";
    concern("audit", Severity::Critical, format!("Its audit has found that {finding}."), advice.into())
}

/// A storage refuses to read this object, because it is in an archive class.
pub fn archived(example: &str) -> Concern {
    let text =
        format!("A storage has moved objects to an archive class, such as {example}. They cannot be restored now.");
    let advice = "Remove the bucket's transition rule and thaw the objects. If they are archived on purpose, run \
                  `nuthatch storage add` with --adopt --allow-archive.";
    concern("archived", Severity::Critical, text, advice.into())
}
