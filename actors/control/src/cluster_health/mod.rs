//! What is wrong with a cluster, and what to do about it.
//!
//! Invariant: a problem means that some or all backups cannot be made now, or not be relied on; everything else
//! is a warning.

use std::collections::BTreeMap;

use actors::operator::Roster;
use protocol::{
    decided::Severity,
    failure::Failure,
    ids::NodeId,
    limits,
    record::Orchestrator,
    time::UnixMillis,
    wire::{BackupStatus, DiskRoom, Examination, Inspection, NodeStatus, Readiness, Speech},
};

use super::time;
use crate::terminal::{human, text};

/// Clocks that are further apart than this are wrong, in milliseconds: tickets are
/// refused at 15 minutes.
const CLOCKS_APART_MS_MAX: u64 = 60_000;
/// Entries of the log by which one may lag behind the first without being slow.
const LAG_ENTRIES_MAX: u64 = 200;
/// An orchestrator with less room than this has little, in bytes; or with less than a tenth
/// of a small disk.
const ROOM_BYTES_MIN: u64 = 512 << 20;

/// What was found.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Whether nothing can be decided.
    pub undecided: bool,
    /// Why backups cannot be made.
    pub problems: Vec<String>,
    /// What else is not as it should be.
    pub warnings: Vec<String>,
    /// Whether some of it may be over in a moment: an election, records on their way.
    pub passing: bool,
}

/// What the orchestrators of a roster said, each of itself; all in the roster's order.
pub struct Answers {
    /// How it is.
    pub inspections: Vec<Result<Inspection, Failure>>,
    /// What its program speaks.
    pub speeches: Vec<Result<Speech, Failure>>,
    /// What it works with. Older programs do not tell.
    pub examinations: Vec<Result<Examination, Failure>>,
}

impl Findings {
    fn cannot_decide(&mut self, why: String) {
        self.undecided = true;
        self.problems.push(why);
    }

    /// All of it in a sentence.
    pub fn verdict(&self) -> &'static str {
        match (self.undecided, self.problems.is_empty(), self.warnings.is_empty()) {
            (true, ..) => "Nothing can be decided now.",
            (_, false, _) => "Not all backups work.",
            (_, _, false) => "Backups and restores work.",
            (_, _, true) => "All is well.",
        }
    }
}

/// Whether the others would go on, and have all that was decided, if any one orchestrator were stopped now.
pub fn may_lose_one(roster: &Roster, findings: &Findings) -> bool {
    let (voters, first) = (roster.voters(), roster.statuses().map(|(_, status)| status.applied).max().unwrap_or(0));
    let in_step = roster
        .statuses()
        .filter(|(node, status)| voters.contains(&node.id()) && status.applied + LAG_ENTRIES_MAX >= first);
    !findings.undecided && in_step.count() > voters.len() / 2 + 1
}

/// Looks at what the orchestrators said of the cluster, and each of itself.
/// `now` is what this machine's clock shows.
pub fn look(roster: &Roster, answers: &Answers, now: UnixMillis) -> Findings {
    let Answers { inspections, speeches, examinations } = answers;
    let mut findings = Findings::default();
    silent(roster, inspections, &mut findings);
    majority(roster, &mut findings);
    membership(roster, &mut findings);
    agreement(roster, &mut findings);
    clocks(roster, now, &mut findings);
    hearing(roster, &mut findings);
    chores(roster, &mut findings);
    own_concerns(roster, &mut findings);
    backups(inspections, &mut findings);
    disks(roster, examinations, &mut findings);
    storages(roster, examinations, &mut findings);
    versions(roster, inspections, &mut findings);
    levels(roster, speeches, &mut findings);
    findings
}

/// How the ledger's backups are, as the leader tells.
pub fn backup(inspections: &[Result<Inspection, Failure>]) -> Option<&BackupStatus> {
    inspections.iter().find_map(|seen| seen.as_ref().ok()?.backup.as_ref())
}

/// Whether a node takes part, in a word.
pub fn readiness(readiness: Readiness) -> &'static str {
    match readiness {
        Readiness::Open => "open",
        Readiness::Waiting => "waiting",
        Readiness::Removed => "removed",
        Readiness::Unfit => "unfit",
    }
}

fn name(node: &Orchestrator) -> String {
    text::safe(&node.name).into_owned()
}

fn silent(roster: &Roster, inspections: &[Result<Inspection, Failure>], findings: &mut Findings) {
    for ((node, status), seen) in roster.nodes.iter().zip(inspections) {
        let Err(failure) = status else { continue };
        let (name, said, replace) = (name(node), text::safe(&failure.message), text::word(&node.name));
        let lost = format!("nuthatch orchestrator add NAME=HOST:PORT#CODE --replace {replace}");
        findings.warnings.push(match seen {
            Ok(seen) if seen.readiness == Readiness::Unfit => {
                let why = text::safe(&seen.why).replace("--replace NAME", &format!("--replace {replace}"));
                format!("{name} runs and does not take part: {why}.")
            }
            Ok(seen) if seen.readiness == Readiness::Waiting && !roster.keyset.orchestrators.is_empty() => {
                findings.passing = true;
                format!("{name} runs, and is starting, or has an empty disk. If that was lost: {lost}, with the code that it printed at its start.")
            }
            Ok(seen) if seen.readiness == Readiness::Removed => {
                format!("{name} believes that it was removed, and the roster names it: {lost}.")
            }
            // What runs is not to be replaced. They notice within seconds if it has stopped.
            _ if is_heard(roster, node) => {
                findings.passing = true;
                format!("{name} does not answer here ({said}), but the other orchestrators hear it. Unless it has stopped just now, it runs: check the network between this machine and it, and its router.")
            }
            _ => format!("{name} does not answer ({said}). Start it, or see its log. If its disk is lost: {lost}"),
        });
    }
}

/// Whether another orchestrator hears this one.
fn is_heard(roster: &Roster, node: &Orchestrator) -> bool {
    let mut peers = roster.statuses().flat_map(|(_, status)| &status.peers);
    peers.any(|peer| peer.node == node.id() && peer.alive)
}

/// The ledger's own backup: what is left if all orchestrators are lost.
fn backups(inspections: &[Result<Inspection, Failure>], findings: &mut Findings) {
    if inspections.iter().flatten().any(|seen| seen.importing) {
        findings.passing = true;
        findings.cannot_decide("The ledger is being rebuilt from its backup: run `nuthatch cluster rebuild` again if that was interrupted. Until then nothing is decided.".into());
        return;
    }
    let Some(backup) = backup(inspections) else { return };
    for storage in &backup.full {
        findings.problems.push(format!(
            "The storage {} has no room, and takes no backups. {}.",
            text::safe(storage),
            env::store::HOW_TO_FREE_SPACE
        ));
    }
    if let Some(trouble) = &backup.trouble {
        let last = match backup.at {
            Some(at) => format!("The last backup is of {}.", human::time(at)),
            None => "There is none that the leader knows of.".to_owned(),
        };
        findings.warnings.push(format!(
            "The ledger could not be backed up everywhere, or lacks a secret ({}). {last} It is tried again; what was decided since that backup is lost if all orchestrators are. Look after the storage, or renew its credential with `nuthatch storage add --adopt`.",
            text::safe(trouble)
        ));
    }
}

/// Who has little room left.
fn disks(roster: &Roster, examinations: &[Result<Examination, Failure>], findings: &mut Findings) {
    let is_short = |disk: &&DiskRoom| disk.free < ROOM_BYTES_MIN.min(disk.total / 10);
    for ((node, _), seen) in roster.nodes.iter().zip(examinations) {
        let Some(disk) = seen.as_ref().ok().and_then(|seen| seen.disk.as_ref()).filter(is_short) else { continue };
        findings.warnings.push(format!(
            "{} has {} left of {} where its data lies ({}): make room there. Without any it stops taking part until there is.",
            name(node),
            human::bytes(disk.free),
            human::bytes(disk.total),
            text::safe(&disk.place)
        ));
    }
}

/// Which storages orchestrators cannot read from.
fn storages(roster: &Roster, examinations: &[Result<Examination, Failure>], findings: &mut Findings) {
    let mut cut_off: BTreeMap<&str, Vec<(String, &str)>> = BTreeMap::new();
    for ((node, _), seen) in roster.nodes.iter().zip(examinations) {
        for storage in seen.iter().flat_map(|seen| &seen.unreachable) {
            cut_off.entry(&storage.storage).or_default().push((name(node), &storage.why));
        }
    }
    let asked = examinations.iter().flatten().count();
    for (storage, whom) in cut_off {
        let (storage, why) = (text::safe(storage), text::safe(whom.first().map_or("", |(_, why)| why)));
        if whom.len() == asked {
            findings.problems.push(format!(
                "No orchestrator reaches the storage {storage} ({why}). No backup to it is committed until one does: look after the storage, or renew its credential with `nuthatch storage add --adopt`."
            ));
            continue;
        }
        let names: Vec<&str> = whom.iter().map(|(name, _)| name.as_str()).collect();
        findings.warnings.push(format!(
            "The storage {storage} is not reached from {} ({why}), but from others: check the network there.",
            names.join(", ")
        ));
    }
}

/// Programs of different versions.
fn versions(roster: &Roster, inspections: &[Result<Inspection, Failure>], findings: &mut Findings) {
    let mut agents: Vec<&str> = inspections.iter().flatten().map(|seen| seen.agent.as_str()).collect();
    agents.sort_unstable();
    agents.dedup();
    if let [first, .., last] = agents[..] {
        let old = roster.nodes.iter().zip(inspections);
        let old = old.filter(|(_, seen)| seen.as_ref().is_ok_and(|seen| seen.agent == first));
        let old: Vec<String> = old.map(|((node, _), _)| name(node)).collect();
        findings.warnings.push(format!(
            "The orchestrators run {} and {}: bring {} up to date, one after the other.",
            text::safe(first),
            text::safe(last),
            old.join(", ")
        ));
    }
}

/// The level of the log, as the one tells who has applied most of it.
pub fn level(speeches: &[Result<Speech, Failure>]) -> Option<u8> {
    speeches.iter().flatten().filter_map(|speech| speech.active).max()
}

/// Who cannot read the log, and who holds its next level back.
fn levels(roster: &Roster, speeches: &[Result<Speech, Failure>], findings: &mut Findings) {
    let Some(active) = level(speeches) else { return };
    let next = active.saturating_add(1);
    let (mut back, mut newer) = (Vec::new(), false);
    for ((node, _), speech) in roster.nodes.iter().zip(speeches) {
        match speech {
            Ok(speech) if !speech.levels.speaks(active) => findings.warnings.push(format!(
                "{} cannot take part: the log is at level {active}, and its program speaks {}. Start the newer program there.",
                name(node),
                speech.levels
            )),
            Ok(speech) if speech.levels.speaks(next) => newer = true,
            Ok(_) => back.push(format!("{} is not up to date", name(node))),
            Err(_) => back.push(format!("{} does not answer", name(node))),
        }
    }
    if newer && !back.is_empty() {
        findings.warnings.push(format!(
            "The log stays at level {active} until all programs speak level {next}: {}. What the newer program brings to all waits for that.",
            back.join(", ")
        ));
    }
}

fn majority(roster: &Roster, findings: &mut Findings) {
    let (voters, answering) = (roster.voters(), roster.answering());
    let there = voters.intersection(&answering).count();
    let needed = voters.len() / 2 + 1;
    if there < needed {
        let more = needed - there;
        findings.cannot_decide(format!(
            "{there} of {} orchestrators that vote answer, which is no majority: no backup can begin or be committed until {more} more of them run. Restores wait as well; nothing that is stored is lost. If they have moved, say where one of them is: `nuthatch cluster reconnect HOST:PORT`. If their disks are lost for good, stop those that are left, and begin again with `nuthatch cluster rebuild`.",
            voters.len()
        ));
        return;
    }
    let leads = |status: &NodeStatus| {
        roster.statuses().any(|(node, _)| status.leader == Some(node.voter) && voters.contains(&node.id()))
    };
    if roster.statuses().filter(|(_, status)| leads(status)).count() < needed {
        findings.passing = true;
        findings.cannot_decide(
            "No majority agrees on who leads the log. That takes a few seconds after a loss; if it stays so, the orchestrators do not reach each other: check the network between them (UDP).".into(),
        );
    }
}

fn membership(roster: &Roster, findings: &mut Findings) {
    let voters = roster.voters();
    for (node, _) in roster.statuses().filter(|(node, _)| !voters.contains(&node.id())) {
        findings.passing = true;
        findings.warnings.push(format!(
            "{} does not vote yet. It joins once it has caught up; if that takes long, see its log.",
            name(node)
        ));
    }
    let gone = voters.iter().filter(|voter| roster.keyset.orchestrators.iter().all(|node| node.id() != **voter));
    let gone = gone.count();
    if gone > 0 {
        findings.passing = true;
        findings.warnings.push(format!(
            "{} that the roster does not name any more still vote: the change is under way.",
            human::counted(gone as u64, "orchestrator")
        ));
    }
    for (node, status) in roster.statuses().filter(|(_, status)| status.keyset < roster.record.version().keyset) {
        findings.passing = true;
        findings.warnings.push(format!(
            "{} knows keyset {} and not {} yet.",
            name(node),
            status.keyset,
            roster.record.version().keyset
        ));
    }
}

fn agreement(roster: &Roster, findings: &mut Findings) {
    let mut digests: Vec<_> = roster.statuses().map(|(_, status)| status.records).collect();
    digests.sort_unstable();
    digests.dedup();
    if digests.len() > 1 {
        findings.passing = true;
        findings.warnings.push(
            "The orchestrators' records differ. They exchange them within seconds; if it stays so, they do not reach each other.".into(),
        );
    }
    let first = roster.statuses().map(|(_, status)| status.applied).max().unwrap_or(0);
    for (node, status) in roster.statuses().filter(|(_, status)| status.applied.saturating_add(LAG_ENTRIES_MAX) < first)
    {
        findings.passing = true;
        findings.warnings.push(format!(
            "{} is {} behind in the log: its disk or its network is slow, or it has just started.",
            name(node),
            human::counted(first - status.applied, "decision")
        ));
    }
}

/// What the clocks of most of the orchestrators show; of one or two, this machine's says which is right.
pub fn reference(roster: &Roster, now: UnixMillis) -> UnixMillis {
    let mut shown: Vec<UnixMillis> = roster.statuses().map(|(_, status)| status.clock).collect();
    match &mut shown[..] {
        [] => now,
        [one] => *one,
        [one, other] => {
            if one.0.abs_diff(now.0) < other.0.abs_diff(now.0) {
                *one
            } else {
                *other
            }
        }
        shown => {
            shown.sort_unstable();
            shown[shown.len() / 2]
        }
    }
}

/// Whose clock is off, and what a wrong one has left behind.
fn clocks(roster: &Roster, now: UnixMillis, findings: &mut Findings) {
    let right = reference(roster, now);
    let is_off = |clock: UnixMillis| clock.0.abs_diff(right.0) > CLOCKS_APART_MS_MAX;
    for (node, status) in roster.statuses().filter(|(_, status)| is_off(status.clock)) {
        let until = if status.clock.0.abs_diff(right.0) > limits::CLOCKS_APART_MS_MAX {
            " Until then it sends clients that store or read to the others."
        } else {
            ""
        };
        let (name, off) = (name(node), time::apart(status.clock, right));
        findings.warnings.push(format!("{name}'s clock is {off} the others: set it by NTP.{until}"));
    }
    if is_off(now) {
        let whose = if roster.statuses().count() == 1 { "orchestrator's" } else { "orchestrators'" };
        findings.warnings.push(format!(
            "This machine's clock is {} the {whose}: set whichever is wrong by NTP. Storages refuse what comes with a date that is 15 minutes off.",
            time::apart(now, right)
        ));
    }
    if let Some((status, ahead)) = time::ahead(roster) {
        findings.warnings.push(format!(
            "The cluster's time is {}, which is {} the clocks: most of them were wrong once. New tokens have expired before anyone can use them. Dated wrongly: {}. Once all clocks are right: nuthatch cluster set-time",
            status.decided,
            time::apart(status.decided, status.clock),
            time::told(&ahead)
        ));
    }
}

/// Who answers us, but not the others.
fn hearing(roster: &Roster, findings: &mut Findings) {
    let answering = roster.answering();
    let of = |id: &NodeId| roster.keyset.orchestrators.iter().find(|node| node.id() == *id);
    for (node, status) in roster.statuses() {
        let deaf = status.peers.iter().filter(|peer| !peer.alive && answering.contains(&peer.node));
        for other in deaf.filter_map(|peer| of(&peer.node)) {
            findings.passing = true;
            findings.warnings.push(format!(
                "{} does not hear {}, though both answer here: check the network between them (UDP, port of {}).",
                name(node),
                name(other),
                other.address
            ));
        }
    }
}

/// What each knows alone.
fn own_concerns(roster: &Roster, findings: &mut Findings) {
    for (node, status) in roster.statuses() {
        for concern in status.concerns() {
            let told = text::safe(&format!("{}: {} {}", node.name, concern.text, concern.advice)).into_owned();
            match concern.severity {
                Severity::Critical => findings.problems.push(told),
                Severity::Warning | Severity::Info => findings.warnings.push(told),
            }
        }
    }
}

fn chores(roster: &Roster, findings: &mut Findings) {
    let overused = roster.statuses().map(|(_, status)| status.tokens_overused).max().unwrap_or(0);
    if overused > 0 {
        findings.warnings.push(format!(
            "{} shown by more machines than may join with it: it may have been stolen. `nuthatch token list` says which, `nuthatch token revoke` ends it.",
            if overused == 1 { "A token was".to_owned() } else { format!("{} were", human::counted(overused, "token")) }
        ));
    }
    let shared = roster.statuses().map(|(_, status)| status.clients_shared).max().unwrap_or(0);
    if shared > 0 {
        findings.warnings.push(format!(
            "{} used by several machines with the same keys: copies of one disk, whose snapshots are mixed. `nuthatch client list` says which; `nuthatch separate` on one of them ends it.",
            if shared == 1 { "A client is".to_owned() } else { format!("{} are", human::counted(shared, "client")) }
        ));
    }
    let overdue = roster.statuses().map(|(_, status)| status.leases_overdue).min().unwrap_or(0);
    if overdue > 0 {
        findings.passing = true;
        findings.warnings.push(format!(
            "{} outlived their time and were not closed: the log does not decide, or a clock is wrong.",
            human::counted(overdue, "lease")
        ));
    }
    let doubted = roster.statuses().map(|(_, status)| status.objects_doubted).max().unwrap_or(0);
    if doubted > 0 {
        findings.warnings.push(format!(
            "Missing or damaged in the storage: {}. No new backup relies on that. The next backup of each client stores again what its files still have; `nuthatch verify` on a client says which files of older snapshots need them. Look after the storage: what comes back is in use again by itself.",
            human::counted(doubted, "object")
        ));
    }
}

#[cfg(test)]
mod tests;
