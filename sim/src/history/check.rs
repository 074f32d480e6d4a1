//! Checks of the system's guarantees against a whole history.
//!
//! Invariant: an unclear outcome is interpreted in the system's favour, so a reported violation is real whether or not
//! those requests took effect.

use std::collections::{BTreeMap, BTreeSet};

use protocol::record::Version;

use super::{Event, NEVER_MS, Outcome, What, is_refused_as_revoked, models};

/// A client's requests must fail if they start more than this long after its revocation.
const CUT_MS: u64 = 2_000;

/// Runs all checks, and returns a message for each violation.
pub fn violations(history: &[Event]) -> Vec<String> {
    let mut found = Vec::new();
    invariant_tokens_are_used_up(history, &mut found);
    invariant_enrollments_stay(history, &mut found);
    invariant_snapshots_stay_in_order(history, &mut found);
    invariant_restores_are_what_was_backed_up(history, &mut found);
    invariant_the_revoked_stay_out(history, &mut found);
    invariant_replicas_agree(history, &mut found);
    invariant_policies_never_go_back(history, &mut found);
    invariant_acts_are_audited(history, &mut found);
    models::invariant_tokens_are_linearizable(history, &mut found);
    models::invariant_leases_are_linearizable(history, &mut found);
    models::invariant_rosters_are_linearizable(history, &mut found);
    invariant_calm_means_everything_works(history, &mut found);
    found
}

/// I4: no more machines join than a token has uses, and a valid token is refused only if it may have been used up.
fn invariant_tokens_are_used_up(history: &[Event], found: &mut Vec<String>) {
    for event in history {
        let What::Token { token, uses, .. } = &event.what else { continue };
        let attempts = join_attempts(history, token);
        let succeeded = attempts.iter().filter(|attempt| attempt.outcome == Outcome::Done);
        let joined: BTreeSet<&str> = succeeded.map(|attempt| attempt.machine).collect();
        if joined.len() > *uses as usize {
            found.push(format!("I4: {} machines joined with {token}, which has {uses} uses", joined.len()));
        }

        for refusal in attempts.iter().filter(|attempt| attempt.outcome == Outcome::Refused) {
            let refused_at = refusal.event.to_ms;
            if is_refused_as_revoked(history, refusal.event) || may_be_void(history, token, refused_at) {
                continue;
            }
            // The other machines that may have consumed a use before this refusal.
            let mut consumers = BTreeSet::new();
            for other in &attempts {
                if other.outcome != Outcome::Refused
                    && other.machine != refusal.machine
                    && other.event.from_ms <= refused_at
                {
                    consumers.insert(other.machine);
                }
            }
            if consumers.len() < *uses as usize {
                found.push(format!(
                    "I4: {} was refused at {refused_at} ms, when at most {} of {uses} uses of {token} were taken",
                    refusal.machine,
                    consumers.len()
                ));
            }
        }
    }
}

struct JoinAttempt<'a> {
    event: &'a Event,
    machine: &'a str,
    outcome: Outcome,
}

fn join_attempts<'a>(history: &'a [Event], token: &str) -> Vec<JoinAttempt<'a>> {
    let mut attempts = Vec::new();
    for event in history {
        if let What::Join { machine, token: used, outcome, .. } = &event.what
            && used == token
        {
            attempts.push(JoinAttempt { event, machine, outcome: *outcome });
        }
    }
    attempts
}

/// Whether a revocation of the token may have taken effect by this time.
fn may_be_void(history: &[Event], token: &str, at_ms: u64) -> bool {
    history.iter().any(|event| match &event.what {
        What::Void { token: voided, outcome } => {
            voided == token && *outcome != Outcome::Refused && event.from_ms <= at_ms
        }
        _ => false,
    })
}

/// I3: the final client list has every acknowledged enrollment, and no more clients than machines asked to join.
fn invariant_enrollments_stay(history: &[Event], found: &mut Vec<String>) {
    let Some((observation, listed)) = history.iter().rev().find_map(|event| match &event.what {
        What::Clients { clients } => Some((event, clients)),
        _ => None,
    }) else {
        return;
    };
    let mut asked = BTreeSet::new();
    let mut distinct = BTreeMap::new();
    for event in history {
        let What::Join { machine, outcome, client, .. } = &event.what else { continue };
        if *outcome != Outcome::Refused {
            asked.insert(machine);
        }
        let Some(client) = client else { continue };
        let was_before = event.to_ms <= observation.from_ms;
        if *outcome == Outcome::Done && was_before && !listed.contains(client) {
            found.push(format!("I3: {machine} was told that it joined as {client}, and is gone"));
        }
        if let Some(other) = distinct.insert(client, machine).filter(|other| *other != machine) {
            found.push(format!("I4: {other} and {machine} both joined as {client}"));
        }
    }
    if listed.len() > asked.len() {
        found.push(format!("I4: {} clients are listed, but only {} machines asked to join", listed.len(), asked.len()));
    }
}

/// I3: the final list has every acknowledged snapshot, after all that were acknowledged before its backup started.
fn invariant_snapshots_stay_in_order(history: &[Event], found: &mut Vec<String>) {
    let mut lists: BTreeMap<&String, (&Event, &Vec<String>)> = BTreeMap::new();
    for event in history {
        if let What::Snapshots { client, snapshots } = &event.what {
            lists.insert(client, (event, snapshots));
        }
    }
    for (client, (observation, list)) in lists {
        let mut backups = 0;
        let mut acknowledged: Vec<(&Event, &String)> = Vec::new();
        for event in history {
            let What::Backup { client: owner, outcome, snapshot, .. } = &event.what else { continue };
            if owner != client {
                continue;
            }
            backups += 1;
            if let Some(snapshot) = snapshot
                && *outcome == Outcome::Done
                && event.to_ms <= observation.from_ms
            {
                acknowledged.push((event, snapshot));
            }
        }
        acknowledged.sort_by_key(|(event, _)| event.to_ms);

        let position_of = |snapshot: &String| list.iter().position(|listed| listed == snapshot);
        for (event, snapshot) in &acknowledged {
            let Some(at) = position_of(snapshot) else {
                found.push(format!("I3: snapshot {snapshot} of {client} was acknowledged, and is gone"));
                continue;
            };
            let earlier = acknowledged.iter().filter(|(before, _)| before.to_ms < event.from_ms);
            for (_, other) in earlier.filter(|(_, other)| position_of(other).is_some_and(|other| other >= at)) {
                found.push(format!("I3: snapshot {snapshot} of {client} is listed before {other}, which is older"));
            }
        }

        if backups > 0 && list.len() > backups {
            found.push(format!("{client} has {} complete snapshots, but backed up {backups} times", list.len()));
        }
    }
}

/// I8, I11: a restore yields the data that was backed up. A snapshot that was never acknowledged must match one of the
/// client's backups with an unclear outcome.
fn invariant_restores_are_what_was_backed_up(history: &[Event], found: &mut Vec<String>) {
    let mut contents = BTreeMap::new();
    let mut unclear = BTreeSet::new();
    for event in history {
        match &event.what {
            What::Backup { snapshot: Some(snapshot), digest, .. } => _ = contents.insert(snapshot, digest),
            What::Backup { client, outcome: Outcome::Unclear, digest, .. } => _ = unclear.insert((client, digest)),
            What::Restore { client, snapshot, outcome: Outcome::Done, digest } => match contents.get(snapshot) {
                Some(before) if *before == digest => {}
                Some(_) => found.push(format!("I11: {client} restored {snapshot}, and it is not what was backed up")),
                None if unclear.contains(&(client, digest)) => {}
                None => found.push(format!("I11: {client} restored {snapshot}, which nobody made")),
            },
            _ => {}
        }
    }
}

/// A revocation is permanent, and takes effect everywhere within two seconds.
fn invariant_the_revoked_stay_out(history: &[Event], found: &mut Vec<String>) {
    for event in history {
        let What::Revoke { client, outcome: Outcome::Done } = &event.what else { continue };
        for later in history.iter().filter(|later| later.from_ms > event.to_ms + CUT_MS) {
            let did = match &later.what {
                What::Backup { client: who, outcome: Outcome::Done, .. } if who == client => "backed up",
                What::Restore { client: who, outcome: Outcome::Done, .. } if who == client => "restored",
                What::Join { client: Some(who), outcome: Outcome::Done, .. } if who == client => "joined again",
                What::Use { client: who, outcome: Outcome::Done } if who == client => "was served",
                What::Grant { client: who, outcome: Outcome::Done, .. } if who == client => "was granted a lease",
                What::Commit { client: who, outcome: Outcome::Done, .. } if who == client => "made a snapshot",
                _ => continue,
            };
            found.push(format!("{client} {did} at {} ms, though it was revoked at {} ms", later.from_ms, event.to_ms));
        }
    }
}

/// I2: all orchestrators end with the same records and applied log index.
fn invariant_replicas_agree(history: &[Event], found: &mut Vec<String>) {
    let mut replicas = history.iter().filter_map(|event| match &event.what {
        What::Replica { node, records, applied } => Some((node, records, applied)),
        _ => None,
    });
    let Some((first, records, applied)) = replicas.next() else { return };
    for (node, other_records, other_applied) in replicas {
        if other_records != records {
            found.push(format!("I2: the records of {first} and {node} differ"));
        }
        if other_applied != applied {
            found.push(format!("{first} has applied {applied}, and {node} {other_applied}"));
        }
    }
}

/// I1: no node follows an older version of a policy than it has followed before.
fn invariant_policies_never_go_back(history: &[Event], found: &mut Vec<String>) {
    let mut newest: BTreeMap<(&String, &String), Version> = BTreeMap::new();
    for event in history {
        let What::GoesBy { who, policy, version } = &event.what else { continue };
        let floor = newest.entry((who, policy)).or_default();
        if version < floor {
            found.push(format!("I1: {who} went by version {floor} of {policy}, and goes by {version}"));
        }
        *floor = (*floor).max(*version);
    }
}

/// Every accepted admin action appears in the audit trail, and the trail is append-only.
fn invariant_acts_are_audited(history: &[Event], found: &mut Vec<String>) {
    let mut trails = history.iter().filter_map(|event| match &event.what {
        What::Audit { entries } => Some((event, entries)),
        _ => None,
    });
    let Some((mut observation, mut last)) = trails.next() else { return };
    for (event, entries) in trails {
        if event.from_ms > observation.to_ms && !entries.starts_with(last) {
            found.push(format!("the audit trail of {} ms is another at {} ms", observation.to_ms, event.to_ms));
        }
        observation = event;
        last = entries;
    }
    for event in history.iter().filter(|event| event.to_ms < observation.from_ms) {
        let What::Act { subject, version, outcome: Outcome::Done } = &event.what else { continue };
        if !last.iter().any(|(about, number)| (about, number) == (subject, version)) {
            let at = event.to_ms;
            found.push(format!("version {version} of {subject} was taken at {at} ms, and the audit trail lacks it"));
        }
    }
}

/// Liveness: once faults stop, every request succeeds or is refused for a valid reason.
fn invariant_calm_means_everything_works(history: &[Event], found: &mut Vec<String>) {
    let Some(calm) = history.iter().find(|event| event.what == What::Calm) else { return };
    let trouble = history.iter().find(|event| event.what == What::Trouble).map_or(NEVER_MS, |event| event.from_ms);
    // Skip requests that were still in flight when faults resumed or the run ended.
    let asked = history.iter().filter(|event| event.from_ms >= calm.to_ms && event.to_ms < trouble);
    for event in asked {
        let revoked = |client: &String| {
            history.iter().any(|other| matches!(&other.what, What::Revoke { client: who, .. } if who == client))
        };
        match &event.what {
            What::Backup { client, outcome, .. } | What::Restore { client, outcome, .. }
                if *outcome != Outcome::Done && !revoked(client) && !has_concurrent_backup(history, event) =>
            {
                found.push(format!("after all faults were over, at {} ms: {:?}", event.from_ms, event.what));
            }
            What::Token { outcome, .. } | What::Join { outcome, .. } if *outcome == Outcome::Unclear => {
                found.push(format!("after all faults were over, at {} ms: {:?}", event.from_ms, event.what));
            }
            _ => {}
        }
    }
}

/// Whether another backup of the same client overlapped this one, in which case either may displace the other.
fn has_concurrent_backup(history: &[Event], backup: &Event) -> bool {
    let What::Backup { client, .. } = &backup.what else { return false };
    history.iter().any(|other| {
        *other != *backup
            && matches!(&other.what, What::Backup { client: whose, .. } if whose == client)
            && other.from_ms <= backup.to_ms
            && backup.from_ms <= other.to_ms
    })
}
