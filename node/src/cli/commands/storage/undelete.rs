//! `storage undelete`, which removes recent delete markers from a versioned bucket.

use env::store::StoreError;
use protocol::record::StorageCredential;
use serde_json::json;

use super::{check::chosen, read_credential, storages};
use crate::{
    cli::{
        args::StorageUndelete,
        choose,
        session::OperatorSession,
        trash::{amount, reindex_advice},
    },
    error::{CliError, Exit},
    s3::{S3Storages, UndeleteError, UndeleteStats},
    terminal::{human, output::Output, text::word},
};

/// `storage undelete`.
pub async fn undelete(args: StorageUndelete, output: Output) -> Result<Exit, CliError> {
    let credential = read_credential(&args.credential)?;
    let session = OperatorSession::open(&args.home.path()?).await?;
    let done = undelete_in(&session, &args, &credential, output).await;
    session.close(done).await
}

async fn undelete_in(
    session: &OperatorSession,
    args: &StorageUndelete,
    credential: &StorageCredential,
    output: Output,
) -> Result<Exit, CliError> {
    let env = session.env();
    let since = args.since.time.resolve(env.clock.now())?;
    let storage = chosen(&storages(session).await?, args.name.as_deref())?;
    let s3 = S3Storages::new(env.clock.clone(), env.blocking.clone());
    let failed = |error| explain(error, &storage.name);
    let object = |stats: UndeleteStats| {
        json!({
            "name": storage.name,
            "acted": args.yes,
            "since_ms": since.0,
            "markers": stats.markers,
            "objects": stats.objects,
            "bytes": stats.bytes,
            "expired": stats.expired,
        })
    };
    let restored = |stats: UndeleteStats| format!("{} deleted since {since}", amount(stats.objects, stats.bytes));

    // The dry run also rejects an unsuitable storage or credential before anything is changed.
    let preview = s3.undelete(&storage, credential, since, true).await.map_err(failed)?;
    if preview.expired > 0 {
        let expired = human::counted(preview.expired, "deleted object");
        output.note(&format!("Warning: {expired} cannot be restored, because the bucket keeps no old version."));
    }
    let would = [
        format!("remove {}", human::counted(preview.markers, "delete marker")),
        format!("restore {}", restored(preview)),
    ];
    if !choose::decided(output, args.yes, &would, object(preview)) {
        return Ok(Exit::Success);
    }

    let stats = s3.undelete(&storage, credential, since, false).await.map_err(failed)?;
    output.result(object(stats), || format!("Restored {}.\n{}", restored(stats), reindex_advice(&word(&storage.name))));
    Ok(if stats.expired == 0 { Exit::Success } else { Exit::FileErrors })
}

fn explain(error: UndeleteError, name: &str) -> CliError {
    match error {
        UndeleteError::BuiltIn => CliError::invalid(format!(
            "{name:?} is the built-in storage, whose trash cannot be reached over the network"
        ))
        .hint("On the storage's machine, run: nuthatch node restore-trash --config FILE --since TIME"),
        UndeleteError::NotVersioned => {
            CliError::invalid(format!("the bucket of {name:?} is not versioned, so deleted objects cannot be restored"))
                .hint("Turn on bucket versioning to be able to undo future deletes.")
        }
        UndeleteError::Store(error @ StoreError::Refused { .. }) => CliError::from(error).hint(
            "Give the credential of the bucket's owner. It needs s3:ListBucketVersions and s3:DeleteObjectVersion.",
        ),
        UndeleteError::Store(error) => error.into(),
    }
}
