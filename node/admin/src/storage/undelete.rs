//! `storage undelete`, which brings back the deleted and overwritten objects of a versioned bucket.

use env::{Clock as _, store::StoreError};
use node_host::{SystemClock, human};
use node_s3::client::{S3Storages, UndeleteError, UndeleteStats};
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::{choose, choose::PreviewJson},
    options::{args::HomeArgs, since::SinceArgs, value_parsers::label},
    render::trash::{amount, reindex_advice},
    session::OperatorSession,
    storage::{args::BucketArgs, find_or_only, read_credential, read_location, storages},
    terminal::{json_help, output::CommandOutput},
};
use protocol::record::{Storage, StorageCredential};
use schemars::JsonSchema;
use serde::Serialize;

/// The bucket does not record why an object was deleted, and undoing a prune is one purpose of the command.
const ERASURE_NOTE: &str = "Note: An undelete also brings back pruned data, including any file that was erased in this \
    period. To delete that again, see \"After an undelete\" in docs/safety/erasing.md.";

/// Restore objects that were deleted or overwritten in a versioned bucket.
///
/// Removes the delete markers of the repository's data, ledger backups and marker that were made
/// since TIME, and stores the originals of overwritten objects again. This needs the credential of the bucket's owner, which may list and delete
/// versions. For the built-in storage, use `nuthatch node restore-trash`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<StorageUndeleteReport>>("\
Examples:
  nuthatch storage undelete main --since 3d --credentials-file owner
  nuthatch storage undelete main --since 2026-01-31 \\
    --credentials-file owner --yes
Without a cluster:
  nuthatch storage undelete --endpoint https://s3.example.org/offsite \\
    --since 3d --credentials-file owner --yes

Exit code 3 if the bucket no longer keeps the originals of some objects."))]
pub struct StorageUndeleteArgs {
    /// The storage or the copy. Default: the only storage.
    #[arg(value_parser = label)]
    name: Option<String>,
    #[command(flatten)]
    since: SinceArgs,
    /// Remove the markers instead of showing a preview.
    #[arg(long)]
    yes: bool,
    /// The address of the bucket, written as for `storage add`. With it, no cluster is needed.
    #[arg(long, value_name = "URL", conflicts_with = "name")]
    endpoint: Option<String>,
    #[command(flatten)]
    options: BucketArgs,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct StorageUndeleteReport {
    name: String,
    acted: bool,
    since_ms: u64,
    markers: u64,
    objects: u64,
    bytes: u64,
    overwritten: u64,
    expired: u64,
}

pub async fn run(args: StorageUndeleteArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let options = &args.options;
    if let Some(endpoint) = &args.endpoint {
        let (storage, credential) = read_location(endpoint, options, endpoint).await?;
        let next_step =
            format!("Next, restore files with --from-storage, or run {}.", command!("nuthatch cluster rebuild"));
        return undelete_in(&storage, &credential, &args, &next_step, output).await;
    }
    let has_address_options =
        options.bucket.is_some() || !options.prefix.is_empty() || options.region.is_some() || options.ca_file.is_some();
    if has_address_options {
        return Err(CliError::usage("--bucket, --prefix, --region and --ca-file need --endpoint"));
    }
    let credential = read_credential(&options.credential)?;
    let all_storages = OperatorSession::with(&args.home, storages).await;
    let all_storages =
        all_storages.map_err(|error| error.hint("Without a cluster, give the bucket's address with --endpoint."))?;
    let storage = match args.name.as_deref().and_then(|name| super::copy::find_location(&all_storages, name)) {
        Some((storage, copy)) if copy.slot != storage.primary().slot => {
            let next_step = format!(
                "Next, bring it up to date: {}",
                command!("nuthatch storage copy run {}", copy.storage.name).line()
            );
            return undelete_in(&copy.storage, &credential, &args, &next_step, output).await;
        }
        // After a promotion, the primary has another name than its storage, and `chosen` would not find it.
        Some((storage, primary)) if primary.storage.name != storage.name => storage,
        _ => find_or_only(&all_storages, args.name.as_deref())?,
    };
    undelete_in(&storage, &credential, &args, &reindex_advice(&storage.name), output).await
}

/// Undeletes in one location. `next_step` is the advice that follows a success.
async fn undelete_in(
    storage: &Storage,
    credential: &StorageCredential,
    args: &StorageUndeleteArgs,
    next_step: &str,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let since = args.since.time.resolve(SystemClock::new().now())?;
    let s3 = S3Storages::standalone()?;
    let explain_failure = |error| explain_error(error, &storage.name);
    let report = |UndeleteStats { markers, objects, bytes, overwritten, expired }| StorageUndeleteReport {
        name: storage.name.clone(),
        acted: args.yes,
        since_ms: since.0,
        markers,
        objects,
        bytes,
        overwritten,
        expired,
    };
    let since_text = if output.is_json() { since.to_string() } else { human::time(since) };
    let describe_restored = |stats: UndeleteStats| {
        let deleted = format!("{} deleted since {since_text}", amount(stats.objects, stats.bytes));
        match stats.overwritten {
            0 => deleted,
            count => format!("{deleted}, and {}", human::counted(count, "overwritten object")),
        }
    };

    // The dry run also rejects an unsuitable storage or credential before anything is changed.
    let preview = s3.undelete(storage, credential, since, true).await.map_err(explain_failure)?;
    if preview.markers == 0 && preview.overwritten == 0 {
        output
            .note(&format!("Note: Nothing was deleted at {} since then. Check the prefix and --since.", storage.url()));
    }
    if preview.expired > 0 {
        let expired = human::counted(preview.expired, "deleted object");
        output.note(&format!("Warning: {expired} cannot be restored, because the bucket keeps no old version."));
    }
    if preview.objects > 0 {
        output.note(ERASURE_NOTE);
    }
    let would = [
        format!("remove {}", human::counted(preview.markers, "delete marker")),
        format!("restore {}", describe_restored(preview)),
    ];
    if !choose::proceed_or_preview(output, args.yes, &would, report(preview)) {
        return Ok(CommandExit::Success);
    }

    let stats = s3.undelete(storage, credential, since, false).await.map_err(explain_failure)?;
    // Only the real run looks for the originals of overwritten objects.
    if stats.expired > preview.expired {
        let lost = human::counted(stats.expired - preview.expired, "overwritten object");
        output.note(&format!("Warning: {lost} cannot be restored, because the bucket keeps no intact version."));
    }
    output.result_with_advice(report(stats), || format!("Restored {}.\n{next_step}", describe_restored(stats)));
    Ok(if stats.expired == 0 { CommandExit::Success } else { CommandExit::FileErrors })
}

fn explain_error(error: UndeleteError, name: &str) -> CliError {
    match error {
        UndeleteError::BuiltIn => CliError::invalid(format!(
            "{name:?} is the built-in storage, whose trash cannot be reached over the network"
        ))
        .hint(format!(
            "On the storage's machine, run: {}",
            command!("nuthatch node restore-trash --config FILE --since TIME").line()
        )),
        UndeleteError::NotVersioned => {
            CliError::invalid(format!("the bucket of {name:?} is not versioned, so deleted objects cannot be restored"))
                .hint("If the provider has bucket versioning, turn it on to be able to undo future deletes.")
        }
        UndeleteError::NoMarkers => {
            CliError::invalid(format!("the bucket of {name:?} keeps deleted objects without delete markers"))
                .hint(format!("Restore their old versions with the provider's tools. {}", reindex_advice(name)))
        }
        UndeleteError::Store(error @ StoreError::Refused { .. }) => CliError::from(error).hint(
            "Give the credential of the bucket's owner. It needs s3:ListBucketVersions and s3:DeleteObjectVersion.",
        ),
        UndeleteError::Store(error) => error.into(),
    }
}
