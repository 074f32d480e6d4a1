//! The first step of `recover`: previews the takeover of a client, and replaces its keys.

use actors_client::{ClientProfile, ClientRecovery};
use control::snapshots::Moment;
use env::Env;
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use node_session::{
    command,
    error::CliError,
    keys::{custody::MachineOwner, new_keys::lock_holder},
    lookup::choose,
    restore::target,
    session::resumable_error,
    terminal::{input, output::CommandOutput},
};
use protocol::{path::Path, replicated::Ownership};

use super::{RecoverArgs, RecoverReport, listing, overwrite_phrase, secret::TakeoverSecret};

/// The state of the client's keys after the first step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TakeoverOutcome {
    /// The user has only seen the preview.
    Declined,
    /// This run has replaced the keys.
    Done,
    /// An earlier run has replaced them.
    DoneBefore,
}

/// Previews the recovery and, if confirmed, takes over the client.
pub async fn take_over(
    env: &Env,
    args: &mut RecoverArgs,
    secret: &TakeoverSecret,
    target: Option<&Path>,
    output: CommandOutput,
) -> Result<TakeoverOutcome, CliError> {
    if let Some(target) = target {
        target::refuse_data_dir(env, &args.data, target).await?;
    }
    ClientRecovery::resume(env, &lock_holder()).await.map_err(resumable_error)?;
    let Some(recovery) = secret.find_recovery(env, args).await? else {
        ClientRecovery::confirm_keys(env).await.map_err(resumable_error)?;
        return Ok(TakeoverOutcome::DoneBefore);
    };

    Box::pin(listing::require_jobs(env, &recovery, &args.with_jobs)).await?;
    choose_owner(env, &recovery, args, output)?;
    let mut would = preview_lines(&recovery, args);
    if !args.yes && !output.is_json() {
        Box::pin(listing::show_newest(env, &recovery, args.moment.unwrap_or_default(), output)).await;
    }
    if let Some(typed) = args.to.as_deref() {
        would.push(format!(
            "list the snapshots that make up its {}, and restore them to {}{}",
            match args.moment.unwrap_or_default() {
                Moment::Now => "last state".to_owned(),
                Moment::At(time) => format!("state at {}", human::time(time)),
                Moment::LastGood => "last good state".to_owned(),
            },
            safe_path(typed),
            overwrite_phrase(args)
        ));
    }
    let status = &recovery.predecessor.status;
    let preview = RecoverReport::Preview {
        name: status.enrollment.name.clone(),
        client: status.enrollment.client.to_string(),
        snapshots: status.snapshots,
    };
    if !choose::confirm_or_preview(output, args.yes, &would, preview) {
        return Ok(TakeoverOutcome::Declined);
    }
    recovery.replace_keys(env, args.new_kit, &lock_holder()).await.map_err(resumable_error)?;
    note_remaining_risks(&recovery, args, output);
    Ok(TakeoverOutcome::Done)
}

/// Has the user choose the owner of a company machine's replacement, which would otherwise leave escrow unnoticed.
/// Only orchestrators say that the old machine was the company's, so their word cannot count as consent.
fn choose_owner(
    env: &Env,
    recovery: &ClientRecovery,
    args: &mut RecoverArgs,
    output: CommandOutput,
) -> Result<(), CliError> {
    let was_company =
        recovery.predecessor.status.custody.is_some_and(|custody| custody.ownership == Ownership::Company);
    let keeps_own_consent = ClientProfile::load_enrolled(&*env.disk).is_ok();
    if !was_company || keeps_own_consent || args.owner.is_some() {
        return Ok(());
    }
    if args.yes || !input::can_ask(output) {
        return Err(CliError::usage("the old machine belonged to the company, so its replacement needs an owner")
            .hint("Add --owner company to keep it in the company's escrow, or --owner personal to leave that."));
    }
    let is_company = input::ask_until_yes_no(
        "The old machine belonged to the company. Does this one too? The company can then decrypt its backups by \
         escrow, and upgrade its program.",
    );
    args.owner = Some(if is_company { MachineOwner::Company } else { MachineOwner::Personal });
    Ok(())
}

/// The effects of the takeover, as lines of the preview.
fn preview_lines(recovery: &ClientRecovery, args: &RecoverArgs) -> Vec<String> {
    let status = &recovery.predecessor.status;
    let newest = status.newest.map(|at| format!(", the newest from {}", human::time(at))).unwrap_or_default();
    let last_seen = recovery.predecessor.machine.as_ref();
    let last_seen = last_seen
        .map(|machine| format!(" ({}, last seen {})", escape_controls(&machine.host), human::time(machine.seen)));
    let mut would = vec![
        format!(
            "make this machine the client {} ({}), with its {}{newest}",
            escape_controls(&status.enrollment.name),
            status.enrollment.client.short(),
            human::counted(status.snapshots, "snapshot")
        ),
        format!("revoke the keys of the old machine{}, and end its shares", last_seen.unwrap_or_default()),
    ];
    if recovery.keeps_escrow() {
        would.push("let this recovery key decrypt its later backups too".into());
    } else if args.new_kit {
        would.push("create a new recovery kit, so that the old kit cannot decrypt later backups".into());
    }
    if args.owner.map(Ownership::from) == Some(Ownership::Company) {
        would.push(
            "mark this machine as the company's, which can then decrypt its backups by escrow and upgrade its program"
                .into(),
        );
    }
    would
}

/// Points out what a thief of the old machine can still do.
fn note_remaining_risks(recovery: &ClientRecovery, args: &RecoverArgs, output: CommandOutput) {
    // The old machine reported its own custody, so a thief may have forged it.
    let custody = recovery.predecessor.status.custody.unwrap_or_default();
    if !args.new_kit {
        let when = if custody.kit_kept {
            "until `key check` was run there"
        } else {
            "because `key check` was never run there"
        };
        output.note(&format!(
            "Note: this kit was on the old machine's disk {when}. Anyone who copied it from there can also take over \
             this client. If that is possible, replace the kit: {}",
            command!("nuthatch key rotate --new-kit").line()
        ));
    }
    let loses_escrow = custody.escrow.is_some() && !recovery.keeps_escrow();
    if loses_escrow && args.owner.is_none() && custody.ownership == Ownership::Personal {
        output.note(&format!(
            "Note: the old machine used a recovery key or escrow. This machine does not inherit that. To enable it, \
             run {}.",
            command!("nuthatch escrow consent")
        ));
    }
    for (client, name) in &recovery.predecessor.copies {
        output.note(&format!(
            "Note: {} ({}) was cloned from the old machine and remains a client. If it is not yours, ask an admin to \
             revoke it.",
            escape_controls(name),
            client.short()
        ));
    }
}
