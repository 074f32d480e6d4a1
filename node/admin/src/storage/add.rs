//! `storage add`, which adds a bucket to the cluster or updates a known storage.

use node_s3::client::PLAIN_HTTP_RISK;
use node_session::{
    command,
    error::CliError,
    lookup::choose,
    options::{args::HomeArgs, value_parsers::label},
    session::OperatorSession,
    storage::{
        AddedStorage, NewStorage,
        args::{ProvisionArgs, StorageLocationArgs, UseRoleArgs},
        location,
        location::StorageKeys,
        name_taken,
        probe::{ProbeResultJson, require_role_credential, risk_warnings},
        storages,
    },
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    record::{Storage, StorageFlag},
    replicated::PruneAction,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::copy::refill::require_newest_copy;
use crate::erase::{erased_files_warning, relisting_notes};

/// Add an S3 bucket, or a prefix in one, as a storage.
///
/// The storage and its credential are tested first, as by `nuthatch storage check`. The credential is then encrypted to
/// the orchestrators' keys and sent to them, unless they use a role.
///
/// The credential must allow put, get and list. Pruning also needs permission to delete, on a storage that delays
/// deletion: a versioned bucket whose versions the credential cannot delete, or the built-in storage.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<StorageAddReport<'_>>("\
Examples:
  nuthatch storage add main --endpoint https://s3.example.org \\
    --bucket backups --prefix fleet --region us-east-1 \\
    --access-key-file access-key --secret-key-file secret-key
  nuthatch storage add main --endpoint s3://backups/fleet --profile backup
  nuthatch storage add main --endpoint https://minio.example.org/backups \\
    --admin-credentials-file admin
  nuthatch storage add main --endpoint https://10.0.0.9:9300 \\
    --ca-file ca.pem --bucket nuthatch --credentials-file credentials
After the storage's disk has failed and been replaced with an empty one:
  nuthatch storage add main --endpoint https://s3.example.org \\
    --bucket backups --credentials-file ~/.aws/credentials \\
    --start-over --yes"))]
pub struct StorageAddArgs {
    /// A name for the storage.
    #[arg(value_parser = label)]
    name: String,
    #[command(flatten)]
    location: StorageLocationArgs,
    #[command(flatten)]
    provision: ProvisionArgs,
    #[command(flatten)]
    role: UseRoleArgs,
    /// Do not report objects in an archive storage class as damaged.
    ///
    /// Archived objects must be thawed before a restore, and cannot be pruned, so this turns pruning off. --adopt keeps
    /// this setting, unless you give --allow-archive=no.
    #[arg(long, value_name = "yes|no", num_args = 0..=1, require_equals = true, default_missing_value = "yes",
          value_parser = node_session::settings::units::parse_switch)]
    allow_archive: Option<bool>,
    /// Use the repository that already exists in the bucket, or update a storage's credential, CA or address.
    #[arg(long)]
    adopt: bool,
    /// Restart an existing storage as empty, after all of its data has been permanently lost.
    ///
    /// Its snapshots can no longer be restored. Clients stay enrolled, and upload everything again in their next
    /// backup.
    #[arg(long, conflicts_with = "adopt")]
    start_over: bool,
    /// Accept an existing storage as empty, and fill it again from its copies. Use this after replacing its disk.
    #[arg(long, conflicts_with = "start_over")]
    refill: bool,
    /// Carry out --start-over instead of showing a preview.
    #[arg(long, requires = "start_over")]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct StorageAddReport<'a> {
    name: &'a str,
    repository: String,
    warnings: Vec<String>,
    checks: Vec<ProbeResultJson>,
    /// After --refill, the listed snapshots that may have files which a rewrite has removed.
    unerased: Vec<String>,
}

/// The keys in the preview of `--start-over`.
#[derive(Serialize)]
struct StartOverPlan<'a> {
    name: &'a str,
}

pub async fn run(args: StorageAddArgs, output: CommandOutput) -> Result<(), CliError> {
    let mut storage = location::read_storage(&args.location.endpoint, &args.location.options, &args.name)?;
    let asks_for_role = args.role.asks_for_role(&args.location.options.credential, &args.provision)?;
    storage.set_flag(StorageFlag::Role, asks_for_role);
    let keys = StorageKeys::read(&args.location.options, &args.provision)?;
    if args.start_over && !confirm_start_over(&storage, args.yes, output) {
        return Ok(());
    }

    let (AddedStorage { storage, is_renewal: is_known, findings, unerased, relistings }, was_pruned) =
        OperatorSession::with(&args.home, async |session| {
            let added = add_storage(session, &args, storage, keys, output).await?;
            let was_pruned = end_pruning_of_archive(session, &added).await?;
            Ok((added, was_pruned))
        })
        .await?;

    // The warnings of a refill precede a failure, because a second attempt would not repeat all of them.
    if !unerased.is_empty() {
        output.note(&format!("Warning: {}", erased_files_warning(&unerased)));
    }
    for note in relisting_notes(&relistings) {
        output.note(&note);
    }
    require_role_credential(&storage, &findings)?;

    let possibly_unerased = relistings.iter().flat_map(|plan| &plan.possibly_unerased);
    let report = StorageAddReport {
        name: &storage.name,
        repository: storage.repository.to_string(),
        warnings: risk_warnings(&findings).collect(),
        checks: findings.iter().map(ProbeResultJson::new).collect(),
        unerased: unerased.iter().chain(possibly_unerased).map(|snapshot| snapshot.id.to_string()).collect(),
    };
    output.result_with_advice(report, || result_text(&args, &storage, is_known));
    for danger in risk_warnings(&findings) {
        output.note(&format!("Note: {danger}"));
    }
    if was_pruned {
        output.note("Note: Pruning of this storage is now off, because archived packs cannot be pruned.");
    }
    if storage.has_flag(StorageFlag::PlainHttp) {
        output.note(&format!("Note: {PLAIN_HTTP_RISK}"));
    }
    Ok(())
}

/// Returns whether `--start-over` may go ahead. Without `--yes`, it prints a preview instead.
fn confirm_start_over(storage: &Storage, yes: bool, output: CommandOutput) -> bool {
    let would = [
        format!("restart the storage {:?} as empty, at {}/{}", storage.name, storage.bucket, storage.prefix),
        "make every client upload everything again in its next backup".into(),
        "give up all earlier snapshots, whose data exists only on what is left of the old disk".into(),
    ];
    choose::proceed_or_preview(output, yes, &would, StartOverPlan { name: &storage.name })
}

async fn add_storage(
    session: &OperatorSession,
    args: &StorageAddArgs,
    mut storage: Storage,
    keys: StorageKeys,
    output: CommandOutput,
) -> Result<AddedStorage, CliError> {
    // No bucket or key is created for a storage that cannot be added.
    let may_exist = args.adopt || args.start_over || args.refill;
    let existing = storages(session).await?;
    let namesake = existing.iter().find(|other| other.name == args.name);
    if !may_exist && let Some(namesake) = namesake {
        return Err(name_taken(namesake));
    }
    // Otherwise the admin's own key, which was only meant for the test, would go to every orchestrator.
    if args.role.keeps_role(&args.provision) && namesake.is_some_and(|known| known.has_flag(StorageFlag::Role)) {
        storage.set_flag(StorageFlag::Role, true);
    }

    let (credential, created_key) = keys.prepare(&mut storage, &args.location.options, output).await?;
    if let Some(lost) = namesake.filter(|_| args.refill)
        && !matches!(session.operator.is_unmarked(&storage, &credential).await, Ok(false))
        && let Err(refusal) = Box::pin(require_newest_copy(session, &args.home.path()?, lost)).await
    {
        return created_key.delete_on_failure(Err(refusal), output).await;
    }
    let new_storage = NewStorage {
        storage,
        credential,
        adopt: args.adopt || args.refill,
        start_over: args.start_over,
        refill: args.refill,
        allow_archive: args.allow_archive,
    };
    let added = Box::pin(new_storage.add(session)).await;
    if namesake.is_none() {
        return created_key.delete_on_failure(added, output).await;
    }
    let added = created_key.keep(added, output)?;
    if args.refill && require_role_credential(&added.storage, &added.findings).is_ok() {
        await_ledger_backup(session, output).await;
    }
    Ok(added)
}

/// Turns pruning off if a known storage now allows archived objects. Returns whether pruning was on.
async fn end_pruning_of_archive(session: &OperatorSession, added: &AddedStorage) -> Result<bool, CliError> {
    if !added.is_renewal || !added.storage.has_flag(StorageFlag::Archive) {
        return Ok(false);
    }
    end_pruning(session, &added.storage).await.map_err(|error| {
        error.hint(format!(
            "The storage was updated, but its pruning may still be on. Run {}.",
            command!("nuthatch storage prune --disable")
        ))
    })
}

fn result_text(args: &StorageAddArgs, storage: &Storage, is_known: bool) -> String {
    if args.start_over {
        return format!(
            "The storage {:?} has started over and is empty.\nEvery client uploads everything again in its next \
             backup. Earlier snapshots can no longer be restored.",
            storage.name
        );
    }
    if args.refill {
        return refill_text(storage);
    }
    if is_known && storage.has_flag(StorageFlag::Role) {
        return format!(
            "Updated the storage {:?}: repository {}.\nThe orchestrators use their role for it, and store no key.",
            storage.name, storage.repository
        );
    }
    if is_known {
        return format!(
            "Updated the storage {:?}: repository {}.\nClients receive the change automatically. If you replaced \
             a credential, you can disable the old one now.",
            storage.name, storage.repository
        );
    }
    format!(
        "Added the storage {:?}: repository {}.\nNext: {}",
        storage.name,
        storage.repository,
        command!("nuthatch domain create NAME --storage {}", storage.name).line()
    )
}

/// Advises a round of every copy, because each may have snapshots that the others lack.
fn refill_text(storage: &Storage) -> String {
    let mut text = format!("The storage {:?} is filled again from its copies. Run a round of each.", storage.name);
    for copy in storage.copies() {
        text += &format!(
            "\nTo start now and follow it: {}",
            command!("nuthatch storage copy run {}", copy.storage.name).line()
        );
    }
    text
}

/// Waits for the first ledger backup in a refilled primary, and warns if there is none. Copies do not bring one along,
/// and without it no cluster can be rebuilt from that primary.
async fn await_ledger_backup(session: &OperatorSession, output: CommandOutput) {
    output.status("Waiting for the first ledger backup in the new primary.");
    if let Err(failure) = session.operator.await_ledger_backup().await {
        output.note(&format!("Warning: For now, a lost server can be rebuilt only from a copy, because {failure}."));
    }
}

/// Ends a storage's weekly runs and cancels its current one. Returns whether there were any.
async fn end_pruning(session: &OperatorSession, storage: &Storage) -> Result<bool, CliError> {
    let state = super::prune::fetch_pruning(session, Some(&storage.repository.to_string())).await?;
    let is_pruned = state.schedule.is_some() || state.domains.iter().any(|domain| domain.is_pruning);
    if is_pruned {
        session.operator.order_prune(storage.repository, PruneAction::Disable).await?;
    }
    Ok(is_pruned)
}
