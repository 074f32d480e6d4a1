//! Backing up: what a person names, or what the policy does.

use std::sync::Arc;

use actors::client::{
    BackupRequest, Contention, Means, Stamina,
    policy::{Followed, places},
};
use control::policy::{Change, Resolved};
use protocol::record::{Layer, Selector};
use repo::{CancellationToken, Outcome, Progress, Rules};
use serde_json::Value;

use super::{
    args::{SnapshotCreate, StaminaArgs},
    policy, separate,
    snapshot::{contents_text, finish, problems_json, stats_json, stopped},
    sources::sources,
};
use crate::{
    env::host_name,
    error::{CliError, Exit},
    terminal::{
        human,
        output::Output,
        progress::{Shown, follow},
        text,
    },
};

/// `snapshot create`.
pub async fn create(args: SnapshotCreate, output: Output) -> Result<Exit, CliError> {
    let (overrides, mut session) = (overrides(&args)?, args.data.open().await?);
    let source = match sources(args.source, &*session.env().clock, output) {
        Ok(source) => source,
        Err(trouble) => return session.close(Err(trouble)).await,
    };
    let request = BackupRequest {
        sources: source.paths,
        rules: source.rules,
        stream: source.stream,
        host: host_name(),
        description: args.description,
        tags: args.tags,
        means: Means::default(),
        stamina: stamina(&args.stamina),
        overrides,
    };
    let (is_by_policy, overridden) = (request.sources.is_empty(), policy::lines(&request.overrides));
    let is_stream = request.stream.is_some();
    let (has_rules, overrides) = (request.rules != Rules::default(), request.overrides.clone());
    let (clock, progress, cancel) =
        (session.env().clock.clone(), Arc::new(Progress::new(!output.is_json())), CancellationToken::new());
    session.client.link().try_for(args.stamina.retry_for);
    separate::warn(&session.client).await;
    let started = clock.monotonic();
    let shown = Shown { verb: "backing up", moved: "stored", bytes_total: None };
    let mut finished = None;
    let backup = Box::pin(async {
        if !is_by_policy {
            return session.client.backup(request, progress.clone(), cancel.clone()).await;
        }
        let ran = Box::pin(session.client.run(request, progress.clone(), cancel.clone())).await?;
        if ran.is_noted
            && let Err(failure) = session.client.tell_runs().await
        {
            tracing::debug!(%failure, "the orchestrators have no report");
        }
        finished = Some(ran.finished);
        ran.made
    });
    let done = follow(output, clock.clone(), shown, &progress, &cancel, backup).await;
    let done = done.and_then(|done| {
        done.map_err(stopped(
            "backup",
            "The snapshots that there are stay as they were. Run it again: it goes on from what is stored.",
        ))
    });
    if let Some(followed) = session.client.followed() {
        tell_of_policy(&followed, &overrides, is_by_policy, has_rules, output);
    }
    progress.warnings().iter().for_each(|warning| output.note(&format!("Warning: {}", text::safe(warning))));
    if done.as_ref().is_ok_and(|Outcome { stats, .. }| stats.files == 0 || is_stream && stats.bytes_source == 0) {
        output.note("Warning: The snapshot has no file content. Check that the sources are mounted and not excluded.");
        if !is_by_policy && let Err(failure) = session.client.report_empty_snapshot().await {
            tracing::warn!(%failure, "the orchestrators were not told that the snapshot is empty");
        }
    }
    let has_kit = session.client.profile().present().is_kit_kept();
    let is_in_escrow = session.client.deposited().is_some_and(|custody| custody.escrow.is_some());
    let outcome = session.close(done).await?;
    let seconds = (clock.monotonic() - started).as_secs_f64();
    let mut object = outcome_json(&outcome, seconds);
    object["has_kit"] = has_kit.into();
    object["in_escrow"] = is_in_escrow.into();
    object["overridden"] = overridden.into();
    let failed = finished.and_then(|finished| Some((finished.run.failed?, finished.details)));
    if let Some((cause, details)) = &failed {
        (object["ok"], object["code"]) = (false.into(), "invalid".into());
        object["message"] = format!("a snapshot was made, but {}: {details}", control::health::words(*cause).0).into();
    }
    output.result(object, || outcome_text(&outcome, seconds));
    if !has_kit && !is_in_escrow {
        output.note("No recovery kit: if this machine is lost, nobody can read this. Make one: nuthatch key export");
    }
    if let Some((cause, details)) = failed {
        output.note(&format!("\nThe run has failed all the same, as {}:", control::health::words(cause).0));
        details.lines().for_each(|line| output.note(&format!("  {}", text::safe(line))));
        return Ok(Exit::Failed);
    }
    Ok(finish(&outcome.problems, "could not be backed up", output))
}

/// What a person says for one run in the place of the policy.
fn overrides(args: &SnapshotCreate) -> Result<Layer, CliError> {
    let mut layer = Layer::default();
    Change::apply_all(&args.overrides, &mut layer, None, None);
    control::policy::check(&Selector::Cluster, &layer, None).map_err(CliError::usage)?;
    super::patterns::check_policy(&layer, None).map_err(CliError::usage)?;
    match ["storage", "least_version"].into_iter().find(|field| layer.settings.contains_key(*field)) {
        Some(field) => {
            Err(CliError::usage(format!("{field} is not this machine's to say: orchestrators go by the policy")))
        }
        None => Ok(layer),
    }
}

/// Says where the command line has won over the policy, and where that has had a say though paths were named.
fn tell_of_policy(followed: &Followed, overrides: &Layer, is_by_policy: bool, has_rules: bool, output: Output) {
    let note = |line: String| output.note(&text::safe(&line));
    let (own, resolved) = (followed.layers.resolve(), followed.with(overrides).resolve());
    for field in overrides.settings.keys() {
        note(match (own.texts(field).join(" "), resolved.texts(field).join(" ")) {
            _ if resolved.unheeded.iter().skip(own.unheeded.len()).any(|it| it.field == *field) => {
                format!("An admin has fixed {field}: it stays so.")
            }
            (policy, now) => format!("For this run {field} is {now:?}; the policy says {policy:?}."),
        });
    }
    let has_places = !places(&followed.layers, Resolved::without_default_exclusions).is_empty();
    match is_by_policy {
        true if has_rules || !overrides.is_empty() => note("The options win over the policy for this run, which does not count as a scheduled one.".into()),
        false if has_places => note("The paths take the place of the policy's sources and actions. What it leaves out is left out: `snapshot show` says what.".into()),
        _ => {}
    }
}

fn stamina(args: &StaminaArgs) -> Stamina {
    let contention = match (args.wait, args.take_over) {
        (true, _) => Contention::Wait,
        (_, true) => Contention::TakeOver,
        _ => Contention::Refuse,
    };
    Stamina {
        me: format!("process {}", std::process::id()),
        contention,
        patience: args.retry_for,
        part_after: args.part_after,
        part_bytes: args.part_size.unwrap_or(u64::MAX),
    }
}

fn outcome_json(outcome: &Outcome, seconds: f64) -> Value {
    let mut object = stats_json(&outcome.stats);
    object["snapshot"] = outcome.snapshot.to_string().into();
    object["seconds"] = seconds.into();
    object["problems"] = outcome.problems.count.into();
    object["problem_list"] = problems_json(&outcome.problems);
    object
}

fn outcome_text(outcome: &Outcome, seconds: f64) -> String {
    let stats = &outcome.stats;
    format!(
        "Snapshot {}\n{}\nRead {}, new {}, stored {} in {} ({})",
        outcome.snapshot.short(),
        contents_text(stats),
        human::bytes(stats.bytes_read),
        human::bytes(stats.bytes_new),
        human::bytes(stats.bytes_stored),
        human::seconds(seconds),
        human::speed(stats.bytes_source, seconds),
    )
}
