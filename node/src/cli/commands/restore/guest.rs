//! Restores a guest and defines it, or takes files out of its disks.

use actors_client::RestoreRequest;
use node_host::{
    guests::{self, RestoredGuest},
    human,
    text::{escape_controls, safe_path},
};
use node_session::{
    error::{CliError, CommandExit},
    reader::ReaderSession,
    restore::{summary, target::OverwriteMode},
    terminal::{output::CommandOutput, signals::StopSignals},
};
use protocol::{
    format::guest::{self, TPM_DIRECTORY},
    path::{Path, PathBuf},
};
use repo::RestoreOutcome;

use super::{
    RestoreArgs,
    files::{restore_options, run_restore},
    report::RestoreCommandReport,
};
use crate::cli::commands::boot::open_guest;

/// The name below a guest's directory that stands for the files in its disks.
const INNER_FILES: &str = "files";

/// The part of a guest that an address names.
pub(super) enum GuestPart<'a> {
    Whole(&'a str),
    /// An absolute path in the guest's own file systems.
    Inner(&'a str, PathBuf),
}

impl<'a> GuestPart<'a> {
    /// `None` if the command restores ordinary files, which may be those of a guest's directory.
    pub(super) fn of(args: &'a RestoreArgs) -> Result<Option<Self>, CliError> {
        let has_selection = !(args.paths.is_empty() && args.include.is_empty() && args.exclude.is_empty());
        let part = args.source.path.as_deref().and_then(|path| {
            let name = guest::name_in(path)?;
            let below = path.strip_prefix(guest::directory(name)).ok()?;
            match below.strip_prefix(INNER_FILES) {
                Ok(inner) => Some(Self::Inner(name, Path::new("/").join(inner))),
                Err(_) => (below.as_os_str().is_empty() && !has_selection).then_some(Self::Whole(name)),
            }
        });
        let may_keep = matches!(args.overwrite, Some(OverwriteMode::Never | OverwriteMode::IfNewer));
        let refusal = match (&part, &args.name) {
            (Some(Self::Whole(_)), Some(name)) if name.contains('/') || ["", ".", ".."].contains(&&**name) => {
                "--name must be a name without a slash"
            }
            (Some(Self::Whole(_)), _) if args.delete || may_keep => {
                "a guest needs all its disks from one snapshot: leave out --delete, and overwrite only with if-changed"
            }
            (Some(Self::Inner(..)) | None, Some(_)) => "--name applies only to a whole guest, as in latest:vm:NAME",
            (Some(Self::Inner(..)), _) if has_selection || args.delete || args.dry_run || args.overwrite.is_some() => {
                "files in a guest are restored whole, and replace nothing: leave out --path, --include, --exclude, \
                 --overwrite, --delete and --dry-run"
            }
            _ => return Ok(part),
        };
        Err(CliError::usage(refusal))
    }

    pub(super) async fn restore(
        self,
        session: &ReaderSession,
        args: &RestoreArgs,
        target: &Path,
        output: CommandOutput,
    ) -> Result<CommandExit, CliError> {
        match self {
            Self::Whole(name) => Box::pin(restore_guest(session, args, name, target, output)).await,
            Self::Inner(name, path) => Box::pin(restore_inner_files(session, args, name, &path, target, output)).await,
        }
    }
}

async fn restore_guest(
    session: &ReaderSession,
    args: &RestoreArgs,
    name: &str,
    target: &Path,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let (record, guest) = Box::pin(open_guest(session, args.source.snapshot.clone(), name, output)).await?;
    let plan = RestoredGuest::plan(&guest, args.name.as_deref(), target).map_err(|error| {
        let images: Vec<String> = guest.disks.iter().map(|disk| safe_path(&disk.path).to_string()).collect();
        CliError::invalid(format!("nothing was restored, because the guest cannot be defined here: {error}"))
            .hint(format!("To get only its disks, restore these paths: {}", images.join(", ")))
    })?;
    if let Some(rival) = &plan.rival {
        return Err(CliError::exists(format!(
            "nothing was restored, because the guest {} on this host has the same name, UUID or directory",
            escape_controls(rival)
        ))
        .hint("To restore a copy beside it, give --name a name that no guest has."));
    }
    if args.overwrite.is_none() && node_session::restore::target::is_occupied(session.env(), &plan.directory).await {
        return Err(CliError::exists(format!(
            "nothing was restored, because {} is not empty",
            safe_path(&plan.directory)
        ))
        .hint("Restore to another directory, or add --overwrite if-changed to replace the guest's files there."));
    }

    let request = |path: PathBuf, target: &Path| RestoreRequest {
        snapshot: record.clone(),
        path: Some(path),
        target: target.into(),
        options: restore_options(args, output),
        limits: args.download.limits(),
    };
    let directory = guest::directory(name);
    let (tpm_files, own_files): (Vec<_>, Vec<_>) =
        guest.files.iter().map(|(path, _)| path).partition(|path| path.starts_with(TPM_DIRECTORY));
    let mut requests = vec![request(directory.clone(), &plan.directory)];
    requests[0].options.selection.paths = own_files.into_iter().cloned().collect();
    let disks = guest.disks.iter().zip(&plan.disk_directories);
    requests.extend(disks.map(|(disk, directory)| request(disk.path.clone(), directory)));
    if args.overwrite.is_none() {
        // The first request fills the directory. It was empty before.
        for request in &mut requests[1..] {
            request.options.overwrite = repo::OverwritePolicy::Never;
        }
    }
    if !tpm_files.is_empty() {
        let mut of_tpm = request(directory.join(TPM_DIRECTORY), &plan.tpm_directory);
        // No guest has this UUID, so state that is there was left by an earlier one, and does not match these disks.
        of_tpm.options.overwrite = repo::OverwritePolicy::IfChanged;
        requests.push(of_tpm);
    }

    let resume = format!("restore {} again with --overwrite if-changed", record.id.short());
    let mut reader = session.catalog.lock_reader().await?;
    let (outcome, seconds, progress) =
        run_restore(session, &mut **reader, args, requests, None, &resume, output).await?;
    drop(reader);
    for warning in progress.warnings() {
        output.note(&format!("Warning: {}", escape_controls(&warning)));
    }
    summary::print_notes(&outcome, output);
    if outcome.problems.count > 0 {
        summary::finish(&outcome, output);
        return Err(CliError::invalid("the guest was not defined, because some of its files could not be restored")
            .hint(format!("Deal with the errors above, and {resume}.")));
    }
    if !args.dry_run {
        plan.define().map_err(|error| {
            let path = plan.definition_path();
            CliError::invalid(format!("the guest's files are restored, but libvirt refuses its definition: {error}"))
                .hint(format!("Adapt {} to this host, and pass it to `virsh define`.", safe_path(&path)))
        })?;
    }

    let is_whole = plan.missing_disks.is_empty();
    let mut report = RestoreCommandReport::new(session, &record, &outcome, seconds);
    report.complete &= is_whole;
    output.result(report, || {
        let files = summary::text_with_target(&outcome, &plan.directory);
        let name = node_host::text::shell_word(&plan.name);
        if args.dry_run {
            format!("Would restore {files}\nWould define the guest {name}")
        } else {
            format!("Restored {files}\nDefined the guest. To start it: virsh start {name}")
        }
    });
    if !is_whole {
        let disks = escape_controls(&plan.missing_disks.join(", ")).into_owned();
        output
            .note(&format!("Warning: the guest lacks these disks, because the snapshot does not have them: {disks}."));
    }
    let exit = summary::finish(&outcome, output);
    Ok(if is_whole { exit } else { CommandExit::FileErrors })
}

async fn restore_inner_files(
    session: &ReaderSession,
    args: &RestoreArgs,
    name: &str,
    path: &Path,
    target: &Path,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    node_session::restore::target::refuse_data_dir(session.env(), &args.read.data, target).await?;
    let (record, guest) = Box::pin(open_guest(session, args.source.snapshot.clone(), name, output)).await?;
    output.status("Opening the guest's file systems.");
    let started = session.env().clock.monotonic();
    let path = path.to_string_lossy();
    let extraction = Box::pin(guests::extract_files(guest, &path, target));
    let extracted = StopSignals::listen()?.run_until_signal(extraction).await;
    let extracted = extracted.ok_or_else(|| CliError::cancelled("nothing was restored"))?.map_err(|error| {
        let message = format!("nothing was restored: {error}");
        match error.kind() {
            std::io::ErrorKind::NotFound => CliError::not_found(message),
            std::io::ErrorKind::AlreadyExists => CliError::exists(message),
            _ => CliError::invalid(message),
        }
    })?;

    let seconds = (session.env().clock.monotonic() - started).as_secs_f64();
    let outcome = RestoreOutcome { files: extracted.files, bytes: extracted.bytes, ..RestoreOutcome::default() };
    output.result(RestoreCommandReport::new(session, &record, &outcome, seconds), || {
        let files = human::counted(extracted.files, "file");
        format!("Restored {files} ({}) to {}", human::bytes(extracted.bytes), safe_path(target))
    });
    Ok(CommandExit::Success)
}
