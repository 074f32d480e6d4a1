//! `storage prune`: asks the leader for a run, and follows it.

use std::{collections::BTreeMap, time::Duration};

use protocol::{
    decided::{PruneAction, PruneOptions, PruneTotals},
    ids::{DomainId, RepositoryId},
    wire::{DomainPruning, StoragePruning},
};
use serde_json::{Value, json};

use super::usage;
use crate::{
    cli::{args::StoragePrune, choose::choose, session::OperatorSession},
    error::CliError,
    terminal::{
        human,
        output::{Output, say},
    },
};

/// The time between two questions about the progress, and between two lines about the same activity.
const POLL: Duration = Duration::from_millis(500);
const REPEAT: Duration = Duration::from_secs(10);

/// The state of the storage that was named, or of the only one.
pub(super) async fn named(session: &OperatorSession, name: Option<&str>) -> Result<StoragePruning, CliError> {
    let all = session.operator.pruning().await?.storages;
    match (name, &all[..]) {
        (Some(name), _) => {
            choose(&all, name, "storage", "nuthatch storage list", |it| &it.name, |it| it.repository.to_string())
                .cloned()
        }
        (None, [only]) => Ok(only.clone()),
        (None, []) => Err(CliError::not_found("there is no storage yet").hint("First: nuthatch storage add")),
        (None, _) => {
            Err(CliError::usage("there are several storages, so name one").hint("`nuthatch storage list` shows them."))
        }
    }
}

/// Asks for the state until `is_busy` holds for no domain, and prints the progress meanwhile.
pub(super) async fn follow(
    session: &OperatorSession,
    repository: RepositoryId,
    output: Output,
    is_busy: impl Fn(&DomainPruning) -> bool,
) -> Result<StoragePruning, CliError> {
    let (clock, mut said) = (&session.env().clock, BTreeMap::<DomainId, (String, Duration)>::new());
    loop {
        let storage = named(session, Some(&repository.to_string())).await?;
        if !storage.domains.iter().any(&is_busy) {
            return Ok(storage);
        }
        for domain in storage.domains.iter().filter(|domain| is_busy(domain) && !output.is_json()) {
            let Some((activity, count)) = activity(domain) else { continue };
            let now = clock.monotonic();
            if said
                .get(&domain.domain)
                .is_none_or(|(last, at)| *last != activity || !count.is_empty() && now >= *at + REPEAT)
            {
                say(&format!("{}: {activity}{count}", domain.name));
                said.insert(domain.domain, (activity, now));
            }
        }
        clock.sleep(POLL).await;
    }
}

/// The activity in a domain, and how far it has come.
pub(super) fn activity(domain: &DomainPruning) -> Option<(String, String)> {
    let activity = match (domain.wait, &domain.progress) {
        _ if domain.is_reindexing => "rebuilding the index from the packs".into(),
        _ if domain.is_measuring => "measuring".into(),
        (Some(wait), _) => match wait.until {
            Some(until) => {
                format!("waiting until {} before deleting, so that running restores can finish", human::time(until))
            }
            None => {
                let backups = human::counted(wait.backups, "running backup");
                format!("waiting for {backups}, until {} at the latest", human::time(wait.backups_until))
            }
        },
        (None, Some(progress)) if progress.total > 0 => {
            let count = format!(" ({} of {})", human::count(progress.done), human::count(progress.total));
            return Some((progress.activity.clone(), count));
        }
        (None, progress) => progress.as_ref().map(|it| it.activity.clone()).filter(|activity| !activity.is_empty())?,
    };
    Some((activity, String::new()))
}

/// `storage prune`.
pub async fn prune(args: StoragePrune, output: Output) -> Result<(), CliError> {
    let StoragePrune { now, irreversible, ignore_unknown, max_unused, .. } = args;
    let options = PruneOptions { now, irreversible, ignore_unknown, max_unused };
    OperatorSession::with(&args.home, async |session| {
        let before = named(session, args.name.as_deref()).await?;
        if args.dry_run {
            return usage::show(session, before, Some(options), output).await;
        }
        if args.enable || args.disable {
            return schedule(session, &args, &before, options, output).await;
        }
        session.operator.order_prune(before.repository, PruneAction::Run(options)).await?;
        let is_busy = |domain: &DomainPruning| {
            let has_failed = domain.progress.as_ref().is_some_and(|progress| progress.error.is_some());
            domain.is_pruning && !has_failed && domain.wait.is_none_or(|wait| wait.until.is_none())
        };
        report(&before, &follow(session, before.repository, output, is_busy).await?, options, output)
    })
    .await
}

async fn schedule(
    session: &OperatorSession,
    args: &StoragePrune,
    storage: &StoragePruning,
    options: PruneOptions,
    output: Output,
) -> Result<(), CliError> {
    let (operator, name) = (&session.operator, &storage.name);
    operator
        .order_prune(storage.repository, if args.enable { PruneAction::Enable(options) } else { PruneAction::Disable })
        .await?;
    if args.reindex {
        operator.order_prune(storage.repository, PruneAction::Reindex).await?;
        follow(session, storage.repository, output, |domain| domain.is_reindexing).await?;
    }
    let has_retention = operator.pruning().await?.has_retention;
    output.result(json!({ "storage": name, "scheduled": args.enable }), || match (args.enable, args.reindex) {
        (true, _) => {
            format!("{name:?} is pruned every week from now on. `nuthatch cluster status` shows the last run.")
        }
        (false, false) => format!("Pruning of {name:?} is off. A run that has not begun to delete is cancelled."),
        (false, true) => format!("Pruning of {name:?} is off, and its index was rebuilt from the packs."),
    });
    if args.enable && !has_retention {
        output.note("No retention is set, so only snapshots that you forget by hand will go. To set one: nuthatch policy set cluster --preset retention");
    }
    Ok(())
}

/// Says what a run did, what it waits for, and what stays.
fn report(
    before: &StoragePruning,
    after: &StoragePruning,
    options: PruneOptions,
    output: Output,
) -> Result<(), CliError> {
    let mut sum = PruneTotals::default();
    let (mut lines, mut problems) = (Vec::new(), Vec::new());
    for domain in &after.domains {
        let earlier = before.domains.iter().find(|it| it.domain == domain.domain);
        let done = domain.totals.since(&earlier.map(|it| it.totals).unwrap_or_default());
        sum = PruneTotals {
            snapshots: sum.snapshots + done.snapshots,
            objects: sum.objects + done.objects,
            bytes_deleted: sum.bytes_deleted + done.bytes_deleted,
            bytes_copied: sum.bytes_copied + done.bytes_copied,
        };
        let error = domain.progress.as_ref().and_then(|progress| progress.error.as_ref());
        let stopped = domain.last.as_ref().and_then(|last| last.problem.as_ref()).filter(|_| !domain.is_pruning);
        problems.extend(
            error.map(|error| format!("in the domain {:?} it keeps failing, and is retried: {error}", domain.name)),
        );
        problems.extend(stopped.map(|problem| format!("in the domain {:?} it stopped: {problem}", domain.name)));
        lines.push(domain_text(domain, done));
    }
    if !problems.is_empty() {
        let freed = format!("Until then it freed {}.", human::bytes(sum.bytes_freed()));
        let trouble = CliError::invalid(format!("the prune did not finish: {}", problems.join("; ")));
        return Err(if sum.objects > 0 { trouble.hint(freed) } else { trouble });
    }
    let waiting = after.domains.iter().filter_map(|domain| domain.wait?.until).max();
    let object = json!({
        "storage": after.name,
        "scheduled": after.schedule.is_some(),
        "snapshots_purged": sum.snapshots,
        "objects_deleted": sum.objects,
        "bytes_deleted": sum.bytes_deleted,
        "bytes_copied": sum.bytes_copied,
        "bytes_freed": sum.bytes_freed(),
        "waiting_until_ms": waiting.map(|until| until.0),
        "domains": after.domains.iter().map(usage::domain_json).collect::<Value>(),
    });
    output.result(object, || {
        lines.extend(after.domains.is_empty().then(|| format!("Nothing is stored in {:?} yet.", after.name)));
        lines.extend(waiting.map(|_| "The leader goes on by itself. To delete at once: nuthatch storage prune --now".into()));
        if sum.objects > 0 && !options.irreversible && !after.schedule.is_some_and(|it| it.irreversible) {
            lines.push(
                "The storage keeps deleted objects for a while. To have the space today, run `nuthatch node empty-trash` on \
                 the built-in storage, or remove the old versions at your provider."
                    .into(),
            );
        }
        lines.join("\n")
    });
    Ok(())
}

fn domain_text(domain: &DomainPruning, done: PruneTotals) -> String {
    let (name, purged) = (&domain.name, human::counted(done.snapshots, "snapshot"));
    let mut text = match (domain.wait.and_then(|wait| wait.until), &domain.usage) {
        (Some(until), usage) => {
            let bytes = usage.as_ref().map_or(0, |usage| usage.freeable);
            format!("{name}: purged {purged}. About {} will be freed at {}.", human::bytes(bytes), human::time(until))
        }
        (None, _) if done.objects == 0 => format!("{name}: purged {purged}. There is nothing to delete."),
        (None, _) => format!(
            "{name}: purged {purged} and freed {} ({} deleted, {} repacked).",
            human::bytes(done.bytes_freed()),
            human::bytes(done.bytes_deleted),
            human::bytes(done.bytes_copied)
        ),
    };
    if let Some(usage) = domain.usage.as_ref().filter(|_| !domain.is_pruning) {
        text += &format!(" It stores {}.", human::bytes(usage.stored));
        let freeable = (usage.freeable, "can be freed by another run".to_owned());
        for (bytes, why) in usage::remaining(usage).into_iter().chain([freeable]).filter(|(bytes, _)| *bytes > 0) {
            text += &format!("\n  {} {why}.", human::bytes(bytes));
        }
    }
    text
}
