//! `storage usage`, and the lines about retention and pruning in `cluster status`.

use protocol::{
    decided::{PruneAction, PruneOptions, Usage},
    failure::Code,
    wire::{DomainPruning, NamedUsage, PruningStatus, StoragePruning},
};
use serde_json::{Value, json};

use super::prune::{activity, follow, named};
use crate::{
    cli::{args::StorageUsage, session::OperatorSession},
    error::CliError,
    terminal::{human, output::Output},
};

/// `storage usage`.
pub async fn usage(args: StorageUsage, output: Output) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let storage = named(session, args.name.as_deref()).await?;
        let options = (!args.cached).then(|| storage.schedule.unwrap_or_default());
        show(session, storage, options, output).await
    })
    .await
}

/// Shows the usage. With `options` it is measured anew, with what a run of those options would free.
pub(super) async fn show(
    session: &OperatorSession,
    mut storage: StoragePruning,
    options: Option<PruneOptions>,
    output: Output,
) -> Result<(), CliError> {
    if let Some(options) = options {
        match session.operator.order_prune(storage.repository, PruneAction::Measure(options)).await {
            Err(failure) if failure.code == Code::Denied => {
                output.note("Only an admin can measure anew. These are the last figures.")
            }
            ordered => {
                ordered?;
                storage = follow(session, storage.repository, output, |domain| domain.is_measuring).await?;
                if let Some((name, error)) =
                    storage.domains.iter().find_map(|it| Some((&it.name, it.measure_error.as_ref()?)))
                {
                    return Err(CliError::invalid(format!("the domain {name:?} could not be measured: {error}")));
                }
            }
        }
    }
    let mut clients = session.operator.usage(storage.repository).await?;
    clients.sort_by_key(|client| std::cmp::Reverse(client.usage.own.saturating_add(client.usage.shared)));
    let object = json!({
        "storage": storage.name,
        "scheduled": storage.schedule.is_some(),
        "domains": storage.domains.iter().map(domain_json).collect::<Value>(),
        "clients": clients.iter().map(client_json).collect::<Value>(),
    });
    output.result(object, || match &storage.domains[..] {
        [] => format!("Nothing is stored in {:?} yet.", storage.name),
        domains => {
            domains.iter().map(|domain| domain_text(&storage.name, domain, &clients)).collect::<Vec<_>>().join("\n")
        }
    });
    Ok(())
}

/// The unneeded bytes that a run leaves, each with the reason.
pub(super) fn remaining(usage: &Usage) -> [(u64, String); 4] {
    let forgotten = human::counted(usage.snapshots_forgotten, "forgotten snapshot");
    [
        (
            usage.forgotten,
            format!("stay for {forgotten} that can still be undeleted (`snapshot forget --forgotten --now` ends that)"),
        ),
        (
            usage.unused,
            "stay unused in packs that are mostly needed (`storage prune --max-unused 0` frees them)".into(),
        ),
        (usage.pending, "stay for running or interrupted backups".into()),
        (usage.unreadable, "stay in packs that cannot be read".into()),
    ]
}

fn domain_text(storage: &str, domain: &DomainPruning, clients: &[NamedUsage]) -> String {
    let head = format!("Storage {storage:?}, domain {:?}", domain.name);
    let Some(usage) = &domain.usage else { return format!("{head}: not measured yet.\n") };
    let saved = usage.referenced.saturating_sub(usage.live);
    let purged = human::counted(usage.snapshots_due, "snapshot");
    let mut rows = vec![
        (usage.stored, "are stored".to_owned()),
        (usage.live, format!("are needed by {}", human::counted(usage.snapshots, "snapshot"))),
        (saved, format!("are saved by deduplication ({})", human::percent(saved, usage.referenced))),
        (
            usage.freeable,
            format!("would be freed by a prune, which purges {purged} and repacks {}", human::bytes(usage.to_copy)),
        ),
    ];
    rows.extend(remaining(usage).into_iter().filter(|(bytes, _)| *bytes > 0));
    let rows: Vec<_> = rows.into_iter().map(|(bytes, what)| vec![String::new(), human::bytes(bytes), what]).collect();
    let mut text = format!("{head}, measured at {}:\n{}", human::time(usage.at), human::columns(&rows, &[1]));
    text.extend(usage.blocked.iter().map(|why| format!("A prune would stop: {why}.\n")));
    let mut rows = vec![["CLIENT", "OWN", "SHARED", "QUOTA"].map(String::from).to_vec()];
    rows.extend(clients.iter().filter(|client| client.domain == domain.domain).map(|client| {
        let quota = client.quota.map_or_else(|| "-".into(), human::bytes);
        vec![client.name.clone(), human::bytes(client.usage.own), human::bytes(client.usage.shared), quota]
    }));
    format!("{text}\n{}", human::columns(&rows, &[1, 2, 3]))
}

pub(super) fn domain_json(domain: &DomainPruning) -> Value {
    let figure = |figure: fn(&Usage) -> u64| domain.usage.as_ref().map(figure);
    json!({
        "name": domain.name,
        "domain": domain.domain.to_string(),
        "measured_ms": figure(|it| it.at.0),
        "snapshots": figure(|it| it.snapshots),
        "snapshots_forgotten": figure(|it| it.snapshots_forgotten),
        "snapshots_due": figure(|it| it.snapshots_due),
        "bytes_stored": figure(|it| it.stored),
        "bytes_live": figure(|it| it.live),
        "bytes_referenced": figure(|it| it.referenced),
        "bytes_forgotten": figure(|it| it.forgotten),
        "bytes_freeable": figure(|it| it.freeable),
        "bytes_to_copy": figure(|it| it.to_copy),
        "bytes_unused": figure(|it| it.unused),
        "bytes_pending": figure(|it| it.pending),
        "bytes_unreadable": figure(|it| it.unreadable),
        "blocked": domain.usage.as_ref().and_then(|it| it.blocked.as_ref()),
        "running": domain.is_pruning,
        "waiting_until_ms": domain.wait.and_then(|wait| wait.until).map(|until| until.0),
        "last_run": domain.last.as_ref().map(|last| json!({
            "at_ms": last.at.0,
            "snapshots_purged": last.totals.snapshots,
            "bytes_freed": last.totals.bytes_freed(),
            "problem": last.problem,
        })),
    })
}

fn client_json(client: &NamedUsage) -> Value {
    json!({
        "name": client.name,
        "client": client.client.to_string(),
        "domain": client.domain.to_string(),
        "bytes_own": client.usage.own,
        "bytes_shared": client.usage.shared,
        "quota": client.quota,
    })
}

/// The part of `cluster status --json` about retention and pruning.
pub fn status_json(status: &PruningStatus) -> Value {
    let storage = |storage: &StoragePruning| {
        let domains: Value = storage.domains.iter().map(domain_json).collect();
        json!({ "storage": storage.name, "scheduled": storage.schedule.is_some(), "domains": domains })
    };
    json!({ "retention": status.has_retention, "storages": status.storages.iter().map(storage).collect::<Value>() })
}

/// The same for a person, as whole lines.
pub fn status_text(status: &PruningStatus) -> String {
    let mut lines = Vec::new();
    if !status.has_retention && status.storages.iter().any(|storage| !storage.domains.is_empty()) {
        lines.push(
            "No retention is set, so every snapshot stays. To set one: nuthatch policy set cluster --preset retention"
                .into(),
        );
    }
    for StoragePruning { name, schedule, domains, .. } in &status.storages {
        if status.has_retention && schedule.is_none() && !domains.is_empty() {
            lines.push(format!("{name:?} is not pruned by a schedule, so no space is freed. To change that: nuthatch storage prune --enable"));
        }
        for domain in domains {
            let state = match (activity(domain).filter(|_| domain.is_pruning), &domain.last) {
                (Some((activity, count)), _) => format!("{activity}{count}"),
                (None, Some(last)) => match &last.problem {
                    Some(problem) => format!("the last run stopped at {}: {problem}", human::time(last.at)),
                    None => format!(
                        "the last run ended at {} and freed {}",
                        human::time(last.at),
                        human::bytes(last.totals.bytes_freed())
                    ),
                },
                (None, None) => continue,
            };
            let error = domain
                .progress
                .as_ref()
                .and_then(|it| it.error.as_ref())
                .map(|error| format!("; it keeps failing: {error}"));
            lines.push(format!("Pruning of {name:?}, domain {:?}: {state}{}.", domain.name, error.unwrap_or_default()));
        }
    }
    lines.into_iter().map(|line: String| line + "\n").collect()
}
