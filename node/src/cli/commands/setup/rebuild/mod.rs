//! `setup` on a disk or bucket that holds a cluster: makes this machine that cluster's server again.
//!
//! Invariant: nothing is written before the preview is confirmed, and from then on `setup.json` lets any later run
//! continue. A copy is only read until the new primary has its objects, and is never made the primary.

mod attached_copies;
mod fill;
mod former_client;
mod in_place;
mod lost_keys;
pub mod own_folders;
mod plan;
pub mod source;

use std::path::{Path, PathBuf};

use actors_operator::AdoptionCandidate;
use env::Env;
use node_admin::{
    cluster::rebuild,
    storage::copy::{AdoptingServer, reattach},
};
use node_host::{host_name, human};
use node_s3::client::StorageAddress;
use node_session::{
    command,
    error::{CliError, CommandExit},
    home::OperatorHome,
    lookup::choose,
    remote::RemoteAddress,
    selection::moment::TypedMoment,
    session::{OperatorSession, operator_env},
    storage::{location, probe, storages},
    systemd::STORAGE_CONFIG,
    terminal::output::CommandOutput,
};
use protocol::{replicated::CopyRequest, wire};

use self::{fill::PrimaryFill, plan::ServerRebuildPlan, source::RebuildSource};
use super::{
    ReadyCluster, SetupArgs, answers, cluster, conclude,
    household::open_home,
    start_server_and,
    state::{ReturnStage, SetupStage, SetupState},
    storage, web,
};

/// The options of `setup` for a lost server.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Rebuilding a lost server")]
pub struct RebuildArgs {
    /// Rebuild the cluster of this root key: the recovery sheet, a copy of root.json, or - to type it from the sheet.
    #[arg(long, value_name = "FILE", conflicts_with_all = FOR_FIRST_SERVER)]
    root_key: Option<PathBuf>,
    /// The copy to rebuild from: a disk's mount point, or an S3, sftp: or rclone: address. Its objects fill the new
    /// storage, and it stays a copy.
    #[arg(long, value_name = "LOCATION", conflicts_with_all = FOR_FIRST_SERVER)]
    from: Option<String>,
    /// Rebuild this server from its own storage, after it was rolled back to an earlier state.
    #[arg(long = "rebuild", conflicts_with_all = FOR_FIRST_SERVER, conflicts_with_all = ["from", "dir", "storage"])]
    in_place: bool,
    /// Also bring back the server's own folders, with the recovery key or the server's kit in this file, or - to type
    /// it. A terminal asks without this option. Give it alone if the rebuild has skipped that step.
    #[arg(long, value_name = "FILE", conflicts_with_all = FOR_FIRST_SERVER, conflicts_with = "in_place")]
    kit_file: Option<PathBuf>,
    /// The machine that the lost server was, if the cluster does not remember it.
    #[arg(long, value_name = "NAME", requires = "kit_file")]
    client: Option<String>,
    /// Bring back the server's own folders as they were at this time. After an alarm, a script has to give `last-good`,
    /// or `now` for the newest files.
    #[arg(long, value_name = "TIME", value_parser = TypedMoment::parse, conflicts_with_all = FOR_FIRST_SERVER)]
    at: Option<TypedMoment>,
    /// Leave out another storage or location that is lost, as for `cluster rebuild`. Can be repeated.
    #[arg(long, value_name = "NAME", conflicts_with = "join")]
    without: Vec<String>,
    /// Keep this admin, whose key was not on the lost server. All others are removed. Can be repeated.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["join", "in_place"])]
    keep_admin: Vec<String>,
    /// Rebuild without asking. Without it, a script gets only a preview.
    #[arg(long, conflicts_with = "join")]
    yes: bool,
}

/// The options whose values a rebuild takes from the lost cluster.
const FOR_FIRST_SERVER: [&str; 6] = ["name", "sources", "machines", "compression", "irreversible", "recovery_key"];

/// Refuses those options in a rebuild that is continued, or that a terminal has offered. Such a rebuild has no flag
/// with which they could conflict.
fn refuse_first_server_options(args: &SetupArgs) -> Result<(), CliError> {
    let options = [
        ("--name", args.name.is_some()),
        ("--source", !args.sources.is_empty()),
        ("--machines", args.machines.is_some()),
        ("--compression", args.compression.is_some()),
        ("--irreversible", args.irreversible),
        ("--recovery-key", args.recovery_key),
    ];
    let Some((flag, _)) = options.into_iter().find(|(_, is_given)| *is_given) else { return Ok(()) };
    Err(CliError::usage(format!("{flag} does not apply to a rebuild, which keeps the settings of the cluster"))
        .hint("Leave it out."))
}

/// Whether the flags ask for a rebuild, or an earlier run has left one unfinished.
pub fn is_wanted(args: &SetupArgs, earlier: Option<&SetupState>) -> Result<bool, CliError> {
    let is_unfinished = earlier.is_some_and(|state| state.rebuild.is_some() && state.stage < SetupStage::Done);
    let RebuildArgs { root_key, from, in_place, without, yes, .. } = &args.rebuild;
    if earlier.is_some_and(|state| lacks_only_own_folders(args, state)) {
        return Ok(true);
    }
    // An earlier run has saved the root key.
    let has_key = root_key.is_some() || *in_place || earlier.is_some_and(|state| state.rebuild.is_some());
    if !has_key && (*yes || !without.is_empty()) {
        return Err(CliError::usage("--yes and --without apply only to a rebuild, which needs --root-key"));
    }
    Ok(is_unfinished || *in_place || root_key.is_some() || from.is_some() || args.rebuild.kit_file.is_some())
}

/// Whether the server works, and this run is only to bring its own folders back.
fn lacks_only_own_folders(args: &SetupArgs, state: &SetupState) -> bool {
    let RebuildArgs { root_key, from, in_place, kit_file, .. } = &args.rebuild;
    let asks_for_rebuild = root_key.is_some() || from.is_some() || *in_place;
    let is_wanted = kit_file.is_some() || state.return_stage() == Some(ReturnStage::Begun);
    state.stage == SetupStage::Done && is_wanted && !asks_for_rebuild
}

/// Rebuilds the cluster. `found_source` is the location that the questions for a new cluster have come across.
pub async fn run(
    args: &SetupArgs,
    home: &Path,
    found_source: Option<RebuildSource>,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    refuse_first_server_options(args)?;
    // There is no plan if an earlier run has rebuilt the cluster, and only the last steps remain.
    let rolled_back = if args.rebuild.in_place { in_place::begin_again(home)? } else { None };
    let has_old_ledger = rolled_back.is_some();
    let earlier = if has_old_ledger { rolled_back } else { earlier_rebuild(args, home)? };
    let (mut state, plan) = match earlier {
        Some(state) if state.stage > SetupStage::Begun => {
            check_same_cluster(args, home, output).await?;
            if !names_same_locations(args, &state)? {
                return Err(already_server_error(home, &state));
            }
            (answers::require_same_address(args, state)?, None)
        }
        earlier => {
            let begun = earlier.as_ref().filter(|_| !has_old_ledger);
            let confirmed_source = begun.and_then(|state| Some(state.rebuild.as_ref()?.source.clone()));
            let (plan, state) = Box::pin(make_plan(args, home, found_source, earlier, output)).await?;
            if has_old_ledger {
                in_place::check_plan(&plan)?;
                in_place::note_absent_copies(&plan.remains, output);
            }
            let is_confirmed = args.rebuild.yes || confirmed_source.as_ref() == Some(&plan.source.address);
            rebuild::print_findings(&plan.remains, output);
            note_shared_disks(&plan, &state, output);
            let preview = rebuild::RebuildPlanJson::of(&plan.remains, plan.root_key.trust.keyset_floor);
            if !choose::confirm_or_preview(output, is_confirmed, &plan.preview_lines(&state), preview) {
                return Ok(CommandExit::Success);
            }
            (state, Some(plan))
        }
    };
    state.is_household |= args.web.is_household();
    let page = web::ask(args, &state, home, plan.as_ref().map(|plan| &plan.passphrase), output).await?;
    let remains = plan.as_ref().map(|plan| &plan.remains);
    let own_keys = Box::pin(own_folders::ask(args, &mut state, home, remains, output)).await?;
    let is_rebuilt = state.stage < SetupStage::Done || state.rebuild.is_some() && !state.is_rebuilt_in_place();
    if let Some(plan) = &plan {
        if has_old_ledger {
            if let Some(stored) = SetupState::load(home)? {
                SetupState { is_retiring: true, ..stored }.save(home)?;
            }
            in_place::retire_orchestrator(&mut state, home, &plan.remains, output).await?;
        }
        save_for_resuming(home, &mut state, plan)?;
    }

    let steps = async |state: &mut SetupState| {
        let mut exit = CommandExit::Success;
        if let Some(plan) = plan {
            let real = operator_env(home).await?;
            let done = Box::pin(carry_out(args, (real.env(), home), state, plan, output)).await;
            real.close().await;
            exit = done?;
        }
        OperatorSession::with(&args.home, async |session| {
            if exit == CommandExit::FileErrors {
                request_full_read(session, state).await?;
            }
            if state.stage < SetupStage::Done && !Box::pin(reattach_disks(session, home, state, output)).await? {
                exit = CommandExit::Failed;
            }
            state.stage = SetupStage::Done;
            state.save(home)?;
            Ok((cluster::describe_cluster(session, state).await?, exit))
        })
        .await
    };
    let (running, (outcome, exit)) = Box::pin(start_server_and(args, home, &mut state, steps, output)).await?;
    let ready = ReadyCluster { outcome, page, unshown_key: None, is_rebuilt, own_keys };
    let concluded = Box::pin(conclude(args, home, &mut state, running, ready, output)).await?;
    Ok(if concluded == CommandExit::Success { exit } else { concluded })
}

/// The state of an earlier rebuild. A server that `setup` has made for a new cluster is refused.
fn earlier_rebuild(args: &SetupArgs, home: &Path) -> Result<Option<SetupState>, CliError> {
    match SetupState::load(home)? {
        Some(state) if lacks_only_own_folders(args, &state) => Ok(Some(state)),
        Some(state) if state.is_rebuilt_in_place() && state.stage == SetupStage::Done => {
            Err(already_server_error(home, &state))
        }
        Some(state) if state.rebuild.is_some() => Ok(Some(state)),
        Some(state) if answers::has_cluster(home)? || answers::is_adopted(&state.data_dir)? => {
            Err(already_server_error(home, &state))
        }
        _ => Ok(None),
    }
}

fn already_server_error(home: &Path, state: &SetupState) -> CliError {
    let mut files = home.display().to_string();
    if state.is_service {
        files += &format!(", {} and {STORAGE_CONFIG}", super::systemd::DATA_DIRECTORIES);
    }
    CliError::invalid("`setup` has made this machine the server of a cluster. Nothing was changed").hint(format!(
        "If it was rolled back, run {}. To rebuild here from elsewhere, stop that server, and move {files} aside.",
        command!("nuthatch setup --rebuild")
    ))
}

/// Whether the flags only repeat those of the rebuild that has made this server.
fn names_same_locations(args: &SetupArgs, state: &SetupState) -> Result<bool, CliError> {
    let source = state.rebuild.as_ref().map(|rebuild| rebuild.source.clone()).unwrap_or_default();
    let primary = match &state.directory {
        Some(directory) => directory.display().to_string(),
        None => state.bucket.clone().unwrap_or_default(),
    };
    let is_source = |given: &str| names_location(args, given, &source);
    let is_primary = |given: &str| names_location(args, given, &primary);
    Ok(match (&args.rebuild.from, args.storage_address()) {
        (Some(from), Some(given)) => is_source(from)? && is_primary(&given)?,
        (Some(from), None) => is_source(from)?,
        (None, Some(given)) => is_source(&given)? || is_primary(&given)?,
        (None, None) => true,
    })
}

/// Whether a flag's value means the recorded location. It may leave out the subdirectory or the prefix.
fn names_location(args: &SetupArgs, given: &str, recorded: &str) -> Result<bool, CliError> {
    if RemoteAddress::has_remote_scheme(given) {
        let readings = RemoteAddress::parse(given)?.interpretations();
        return Ok(readings.iter().any(|reading| reading.to_string() == recorded));
    }
    let given = match location::parse(given)? {
        StorageAddress::Directory(path) => path.canonicalize().unwrap_or(path),
        StorageAddress::Bucket(_) => location::read_storage(given, &args.options, storage::STORAGE_NAME)?.url().into(),
    };
    Ok(Path::new(recorded).starts_with(given))
}

/// Refuses the root key of another cluster than the one that has been rebuilt here.
async fn check_same_cluster(args: &SetupArgs, home: &Path, output: CommandOutput) -> Result<(), CliError> {
    let home = open_home(home)?;
    if args.rebuild.root_key.is_none() {
        return Ok(());
    }
    let given = plan::encrypted_key(args, &home, output).await?.trust(Vec::new())?;
    // For another root key, `check_vacant` supplies the error that the directory already has a cluster.
    if given.root == home.admin_key_and_cluster()?.1.trust()?.root { Ok(()) } else { home.check_vacant() }
}

/// Makes the plan without creating the operator's directory, whose mere existence changes what `status` does.
async fn make_plan(
    args: &SetupArgs,
    home: &Path,
    found_source: Option<RebuildSource>,
    earlier: Option<SetupState>,
    output: CommandOutput,
) -> Result<(ServerRebuildPlan, SetupState), CliError> {
    let scratch = tempfile::tempdir().map_err(|error| CliError::file("write to", &std::env::temp_dir(), &error))?;
    let real = operator_env(if home.is_dir() { home } else { scratch.path() }).await?;
    let planned = Box::pin(ServerRebuildPlan::make(args, (real.env(), home), found_source, earlier, output)).await;
    real.close().await;
    planned
}

/// Points out a new primary that shares its disk with the system or the copy, while the choice can still be changed.
fn note_shared_disks(plan: &ServerRebuildPlan, state: &SetupState, output: CommandOutput) {
    let has_new_primary = plan.objects_to_copy.is_some();
    if !has_new_primary {
        return;
    }
    let Some(primary) = state.directory.as_deref() else { return };
    storage::note_system_disk(primary, output);
    let copy_device = plan.source.directory.as_deref().and_then(storage::device_of);
    if copy_device.is_some() && copy_device == storage::device_of(primary) {
        output.note("Note: The new storage is on the copy's disk, so one failure can take both.");
    }
}

/// Saves what a later run needs to continue, so that nobody types the root key twice.
fn save_for_resuming(home: &Path, state: &mut SetupState, plan: &ServerRebuildPlan) -> Result<(), CliError> {
    if plan.objects_to_copy.is_some() {
        storage::create_directory(state)?;
    }
    let operator = open_home(home)?;
    operator.make_private(home)?;
    let is_from_elsewhere = !operator.has_root_key();
    state.save(home)?;
    operator.put_root_key(&plan.root_key.encrypted)?;
    if state.is_household {
        operator.mark_household()?;
    }
    // The sheet that was just used names the server's address and the primary.
    let is_sheet_current = plan.old_addresses().contains(&state.host_port(state.port)) && plan.new_bucket.is_none();
    if is_from_elsewhere && is_sheet_current {
        operator.record_copy_of_root_key()?;
    }
    Ok(())
}

/// Fills the primary if it is new, and rebuilds the cluster on this server's orchestrator.
async fn carry_out(
    args: &SetupArgs,
    (env, home): (&Env, &Path),
    state: &mut SetupState,
    mut plan: ServerRebuildPlan,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let _guard = OperatorHome::of(env).lock()?;
    if state.is_rebuilt_in_place() {
        // The old orchestrator may have taken commits since the preview.
        plan.read_again(args, (env, home), output).await?;
        // The report of this rebuild says why pruning is off.
        plan.remains.prune_schedules.clear();
    }
    let mut exit = if plan.remains.damaged_commits.is_empty() { CommandExit::Success } else { CommandExit::FileErrors };
    let mut created_key = location::CreatedKey::default();
    let primary = match (plan.new_bucket.take(), &state.directory) {
        (Some((mut bucket, keys)), _) => {
            let (credential, key) = keys.prepare(&mut bucket, &args.options, output).await?;
            created_key = key;
            Some((bucket, credential))
        }
        (None, Some(directory)) => Some(cluster::built_in_storage(state, directory).await?),
        (None, None) => None,
    };
    if let Some((mut primary, credential)) = primary {
        let findings = probe::adapt(env, &mut primary, &credential).await;
        let findings = created_key.delete_on_failure(findings, output).await?;
        for danger in probe::risk_warnings(&findings) {
            output.note(&format!("Note: {danger}"));
        }
        plan.remains.relocate(env, &primary, &credential)?;
        if let Some(objects) = &plan.objects_to_copy
            && !answers::is_adopted(&state.data_dir)?
        {
            output.status(&format!(
                "Filling the new storage. If you interrupt this, {} continues it.",
                command!("nuthatch setup")
            ));
            let to = env.storages.store(&primary, &credential)?;
            let fill = PrimaryFill { from: &*plan.source.store, to: &*to, clock: &*env.clock };
            let unreadable = fill.run(objects, output).await?;
            if let Some(first) = unreadable.first() {
                output.note(&format!(
                    "Warning: {} of the copy turned out to be damaged or unreadable; for example, {first}. {verify} on \
                     each machine lists the affected files.",
                    human::counted(unreadable.len() as u64, "object"),
                    verify = command!("nuthatch verify")
                ));
                exit = CommandExit::FileErrors;
            }
            // Filling may take a day.
            plan.check_lost(env).await?;
        }
    }

    output.status("Rebuilding the cluster.");
    let address = state.host_port(state.port);
    let is_moved = !plan.old_addresses().contains(&address);
    let ServerRebuildPlan { root_key: key, mut remains, .. } = plan;
    if let [only] = &remains.keyset.1.orchestrators[..] {
        remains.public_address = only.public_address();
    }
    let candidates = [AdoptionCandidate {
        name: host_name(),
        address: address.clone(),
        public_address: None,
        code: cluster::adoption_code(state).await?,
    }];
    remains.may_lack_backups |= exit != CommandExit::Success;
    Box::pin(rebuild::carry_out(env, home, &remains, &candidates, (&key.root, Some(&key)), &key.trust, output)).await?;
    state.stage = SetupStage::StorageAdded;
    state.save(home)?;

    if state.is_rebuilt_in_place() {
        in_place::print_next_steps(&remains, output);
        return Ok(exit);
    }
    rebuild::print_next_steps(&remains, key.trust.keyset_floor, output);
    output.note(&lost_keys::closing_note(&remains));
    if is_moved {
        output.note(&format!("Note: On each remaining machine, run {}.", command!("nuthatch reconnect {}", address)));
    }
    Ok(exit)
}

/// Has the leader read the whole primary, so that the cluster learns of the damage that the rebuild has met. That may
/// take a day, so nothing waits for it.
async fn request_full_read(session: &OperatorSession, state: &SetupState) -> Result<(), CliError> {
    let storage = cluster::own_storage(state, storages(session).await?)?;
    let request = CopyRequest { prune: false, read: true };
    let call = wire::RunCopy { repository: storage.repository, slot: storage.primary().slot, request };
    session.operator.call(call).await?;
    Ok(())
}

/// Reattaches the cluster's disk copies to the new server. Returns whether every mounted disk works.
async fn reattach_disks(
    session: &OperatorSession,
    home: &Path,
    state: &SetupState,
    output: CommandOutput,
) -> Result<bool, CliError> {
    let server = AdoptingServer { home, address: &state.address, is_service: state.is_service };
    let given = state.rebuild.as_ref().and_then(|rebuild| Path::new(&rebuild.source).parent());
    reattach(session, &server, given, output).await
}
