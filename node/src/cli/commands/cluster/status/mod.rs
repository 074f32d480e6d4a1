//! Making a cluster, and looking at it.

use std::{path::Path, time::Duration};

use actors::{
    client::Trust,
    operator::{self, Candidate, Roster},
};
use protocol::{
    failure::Failure,
    ids::{ClusterId, PublicKey},
    record::{Keyset, Orchestrator, Payload},
    wire::{self, Examination, Inspection, NodeStatus, Speech},
};
use serde_json::{Value, json};

use super::{
    args::{ClusterInit, HomeArgs},
    domain,
    health::{self, Answers, Findings},
    orchestrators, protection, root,
    session::{OperatorSession, operator_env},
    storage, time,
};
use crate::{
    error::{CliError, Exit},
    home::Home,
    passphrase::Passphrase,
    terminal::{human, input, output::Output, text},
};

/// How often `cluster status` looks until something that may pass has passed, and
/// how long it waits in between: an election fits.
const LOOKS: u32 = 6;
const BETWEEN_LOOKS: Duration = Duration::from_millis(500);

/// A cluster that is to be made.
pub struct NewCluster<'a> {
    /// For people.
    pub name: &'a str,
    /// Who is to be an orchestrator.
    pub candidates: &'a [Candidate],
    /// Whose the admin key is.
    pub admin: &'a str,
    /// Seals the root key.
    pub passphrase: &'a Passphrase,
}

impl NewCluster<'_> {
    /// Makes its keys in `home`, and has the nodes adopted. After an interruption it
    /// goes on with the same keys.
    pub async fn make(&self, home: &Path) -> Result<(PublicKey, Keyset), CliError> {
        let real = operator_env(home).await?;
        let made = self.make_in(&real, home).await;
        real.close().await;
        made
    }

    async fn make_in(&self, real: &crate::env::RealEnv, path: &Path) -> Result<(PublicKey, Keyset), CliError> {
        let env = real.env();
        let home = Home::of(env);
        let _guard = home.lock()?;
        home.check_vacant()?;
        home.protect(path)?;
        let root = home.root_key(self.passphrase, &*env.rng)?;
        let admin = home.create_admin_key(self.admin, &*env.rng)?;
        let record = operator::init(env, self.name, self.candidates, &root, *admin, self.admin).await?;
        let Payload::Keyset(keyset) = record.payload().clone() else {
            return Err(Failure::internal("the cluster began with something that is not a keyset").into());
        };
        let addresses = keyset.orchestrators.iter().map(|orchestrator| orchestrator.address.clone()).collect();
        let trust = Trust::new(root.public(), record.version().keyset, addresses);
        home.save_cluster(self.name, &trust)?;
        Ok((root.public(), keyset))
    }
}

/// `cluster init`.
pub async fn init(args: ClusterInit, output: Output) -> Result<(), CliError> {
    let path = args.home.path()?;
    for (place, candidate) in args.orchestrators.iter().enumerate() {
        if args.orchestrators[..place]
            .iter()
            .any(|other| other.address == candidate.address || other.name == candidate.name)
        {
            return Err(CliError::usage(format!("the orchestrator {} is named twice", candidate.name)));
        }
    }
    // Before anyone is asked for a passphrase.
    if path.is_dir() {
        let real = operator_env(&path).await?;
        let vacant = Home::of(real.env()).check_vacant();
        real.close().await;
        vacant?;
    }
    let passphrase = input::new_passphrase(args.passphrase_file.as_deref(), "the root key")?;
    let admin = args.admin.unwrap_or_else(root::user);
    let new = NewCluster { name: &args.name, candidates: &args.orchestrators, admin: &admin, passphrase: &passphrase };
    let (root, keyset) = new.make(&path).await?;
    let orchestrators = keyset.orchestrators.iter().map(|orchestrator| {
        json!({ "name": orchestrator.name, "address": orchestrator.address, "key": orchestrator.key.to_string() })
    });
    let object = json!({
        "name": args.name,
        "cluster": ClusterId::of_root(&root).to_string(),
        "root": root.to_string(),
        "admin": keyset.admins.first().map(|admin| admin.key.to_string()),
        "home": path,
        "orchestrators": orchestrators.collect::<Vec<_>>(),
    });
    output.result(object, || {
        let count = human::counted(keyset.orchestrators.len() as u64, "orchestrator");
        format!(
            "Made the cluster {:?} of {count}.\nIts keys are in {}: keep a copy of root.json there, and the passphrase.\nNext: nuthatch storage add",
            args.name,
            path.display()
        )
    });
    if keyset.orchestrators.len() < 3 {
        output.note("Fewer than three orchestrators: the loss of one stops backups until it is back.");
    }
    Ok(())
}

/// `cluster status`. Failed if some or all backups cannot be made now.
pub async fn status(home: &HomeArgs, output: Output) -> Result<Exit, CliError> {
    let session = OperatorSession::open(&home.path()?).await?;
    let asked = async {
        let mut look = look_twice(&session).await?;
        // The status is most needed when little answers, so a failure here is no reason to withhold it.
        if let (Ok(domains), Ok(storages)) = tokio::join!(domain::domains(&session), storage::storages(&session)) {
            look.findings.warnings.extend([domain::shared_names(&domains), storage::shared_names(&storages)].concat());
            look.findings.warnings.extend(storage::weaknesses(&storages));
        }
        let (mut clients, mut pruning) = (None, None);
        // Without a majority nobody can tell, and the question would wait for one.
        if !look.findings.undecided {
            let untold = |failure: &Failure| {
                look.findings.warnings.push(format!("Who is protected could not be asked: {failure}"))
            };
            clients = session.operator.clients().await.inspect_err(untold).ok();
            // Older orchestrators do not know this call.
            pruning = session.operator.pruning().await.ok();
        }
        Ok((look, clients, pruning))
    }
    .await;
    let trust = session.operator.trust();
    let (Look { roster, answers, findings }, clients, pruning) = session.close(asked).await?;
    let (counts, concerns) =
        (clients.as_deref().map(protection::counts), protection::notes(&clients.unwrap_or_default()));
    // Who was added later has not been told it.
    let name = roster.keyset.name.clone();
    let Answers { inspections, speeches, examinations } = &answers;
    let (keyset, voters) = (roster.record.version().keyset, roster.voters());
    let works = findings.problems.is_empty();
    let mut object = json!({
        "ok": works,
        "name": name,
        "cluster": ClusterId::of_root(&trust.root).to_string(),
        "keyset": keyset,
        "level": health::level(speeches),
        "problems": findings.problems,
        "warnings": findings.warnings,
        "clients": counts,
        "concerns": concerns,
        "may_lose_one": health::may_lose_one(&roster, &findings),
        "time": time_json(&roster),
        "pruning": pruning.as_ref().map(super::storage::usage::status_json),
        "backup": health::backup(inspections).map(|backup| json!({
            "at_ms": backup.at.map(|at| at.0),
            "applied": backup.applied,
            "clients": backup.clients,
            "snapshots": backup.snapshots,
            "trouble": backup.trouble,
            "full": backup.full,
        })),
        "orchestrators": roster.nodes.iter().zip(inspections).zip(speeches).zip(examinations).map(
            |((((node, status), seen), speech), examined)| {
                node_json(node, status, seen.as_ref().ok(), speech.as_ref().ok(), examined.as_ref().ok())
            }
        ).collect::<Vec<_>>(),
    });
    if !works {
        object["code"] = "retry".into();
        object["message"] = findings.problems.join(" ").into();
    }
    output.result(object, || {
        let mut rows = vec![["NAME", "ADDRESS", "STATE", "APPLIED", "RECORDS", "CLIENTS"].map(String::from).to_vec()];
        rows.extend(roster.nodes.iter().map(|(node, status)| node_row(node, status, voters.contains(&node.id()))));
        let table = human::columns(&rows, &[3, 4, 5]);
        let verdict = if findings.problems.is_empty() && findings.warnings.is_empty() && !concerns.is_empty() { "Backups work, and some machines need a look." } else { findings.verdict() };
        let counts = counts.as_ref().map(|counts| protection::summary(counts) + "\n").unwrap_or_default();
        let spare = match (voters.len(), health::may_lose_one(&roster, &findings)) {
            (_, true) => "Any one orchestrator may be stopped now, for an upgrade.",
            (..3, _) => "While one orchestrator is stopped, nothing is backed up; restoring needs none. Of three, one may be lost.",
            _ => "Stop no orchestrator now, if you can help it.",
        };
        let backed_up =
            health::backup(inspections).and_then(|backup| Some((backup.at?, backup.clients, backup.snapshots)));
        let backed_up = backed_up.map(|(at, clients, snapshots)| {
            let (clients, snapshots) = (human::counted(clients, "client"), human::counted(snapshots, "snapshot"));
            format!("The ledger was last backed up at {}, with {clients} and {snapshots}.\n", human::time(at))
        });
        let pruning = pruning.as_ref().map(super::storage::usage::status_text).unwrap_or_default();
        format!("Cluster {name:?}, keyset {keyset}. {verdict}\n{counts}{}{pruning}\n{table}\n{spare}", backed_up.unwrap_or_default())
    });
    for problem in &findings.problems {
        output.note(&format!("Problem: {problem}"));
    }
    for warning in &findings.warnings {
        output.note(&format!("Note: {warning}"));
    }
    concerns.iter().for_each(|concern| output.note(concern));
    Ok(if works { Exit::Success } else { Exit::Failed })
}

/// What was seen of a cluster, and what is wrong with it.
struct Look {
    roster: Roster,
    answers: Answers,
    findings: Findings,
}

/// Looks, and again if what was found may be over in a moment.
async fn look_twice(session: &OperatorSession) -> Result<Look, CliError> {
    let mut looks = 1;
    loop {
        let roster = session.operator.roster().await?;
        let (inspections, speeches, examinations) = tokio::join!(
            session.operator.ask_each(&roster, wire::Inspect {}),
            session.operator.ask_each(&roster, wire::Speak {}),
            session.operator.ask_each(&roster, wire::Examine {}),
        );
        let answers = Answers { inspections, speeches, examinations };
        let findings = health::look(&roster, &answers, session.env().clock.now());
        if !findings.passing || looks >= LOOKS {
            return Ok(Look { roster, answers, findings });
        }
        looks += 1;
        session.env().clock.sleep(BETWEEN_LOOKS).await;
    }
}

/// The cluster's time, and whether that is ahead of the clocks.
fn time_json(roster: &Roster) -> Value {
    let decided = roster.statuses().map(|(_, status)| status.decided).max();
    let mut object = json!({ "at_ms": decided.map(|at| at.0), "ahead": false });
    if let Some((_, ahead)) = time::ahead(roster) {
        object["ahead"] = true.into();
        object["clients"] = ahead.clients.into();
        object["snapshots"] = ahead.snapshots.into();
        object["leases"] = ahead.leases.into();
    }
    object
}

fn node_json(
    node: &Orchestrator,
    status: &Result<NodeStatus, Failure>,
    seen: Option<&Inspection>,
    speech: Option<&Speech>,
    examined: Option<&Examination>,
) -> Value {
    let mut object = json!({ "name": node.name, "address": node.address, "node": node.id().to_string() });
    if let Some(seen) = seen {
        object["agent"] = seen.agent.clone().into();
        object["readiness"] = health::readiness(seen.readiness).into();
        object["incarnation"] = seen.incarnation.into();
    }
    if let Some(speech) = speech {
        object["levels"] = json!([speech.levels.first, speech.levels.last]);
    }
    if let Some(examined) = examined {
        object["disk"] =
            examined.disk.as_ref().map_or(Value::Null, |disk| json!({ "free": disk.free, "total": disk.total }));
        let unreachable = examined.unreachable.iter().map(|one| (one.storage.clone(), one.why.clone().into()));
        object["storages_unreachable"] = Value::Object(unreachable.collect());
    }
    let more = match status {
        Err(failure) => json!({ "reachable": false, "error": failure.message }),
        Ok(status) => json!({
            "reachable": true,
            "leader": status.leader == Some(node.voter),
            "voter": status.peers.iter().any(|peer| peer.node == node.id() && peer.voter),
            "keyset": status.keyset,
            "term": status.term,
            "applied": status.applied,
            "records_digest": status.records.to_string(),
            "records": status.records_count,
            "clients_connected": status.clients_connected,
            "client_bytes_received": status.client_bytes_received,
            "clock_ms": status.clock.0,
            "segments_waiting": status.segments_waiting,
            "objects_doubted": status.objects_doubted,
        }),
    };
    if let (Value::Object(object), Value::Object(more)) = (&mut object, more) {
        object.extend(more);
    }
    object
}

fn node_row(node: &Orchestrator, status: &Result<NodeStatus, Failure>, votes: bool) -> Vec<String> {
    let name = text::safe(&node.name).into_owned();
    let mut row = vec![name, node.address.clone(), orchestrators::state(node, status, votes).into()];
    if let Ok(status) = status {
        row.extend([status.applied, status.records_count, status.clients_connected].map(human::count));
    }
    row
}
