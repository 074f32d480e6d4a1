//! `storage policy`: prints the access policy that the orchestrators' credential needs.

use protocol::names::is_path;
use serde_json::json;

use super::{check::chosen, storages};
use crate::{
    cli::{args::StoragePolicy, session::OperatorSession},
    error::CliError,
    s3,
    terminal::output::Output,
};

/// `storage policy`.
pub async fn policy(args: StoragePolicy, output: Output) -> Result<(), CliError> {
    let (bucket, prefix) = match args.bucket {
        Some(bucket) => (bucket, args.prefix.trim_matches('/').to_owned()),
        None => {
            let known = OperatorSession::with(&args.home, async |session| storages(session).await).await;
            let storage = chosen(&known?, args.name.as_deref())?;
            (storage.bucket, storage.prefix)
        }
    };
    // A wildcard in either would widen the policy.
    if !s3::is_bucket(&bucket) || !prefix.is_empty() && !is_path(&prefix) {
        return Err(CliError::usage(format!("{bucket:?} with the prefix {prefix:?} is not a storage's location"))
            .hint("Give the bucket's name alone to --bucket, and a path such as home/laptops to --prefix."));
    }
    let policy = match &args.principal {
        Some(principal) => s3::bucket_policy(&bucket, &prefix, principal),
        None => s3::user_policy(&bucket, &prefix),
    };
    output.result(json!({ "policy": policy }), || format!("{policy:#}"));
    Ok(())
}
