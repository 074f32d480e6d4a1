//! The arguments of the commands for deleted objects.

use clap::Args;

use super::{CredentialArgs, HomeArgs};
use crate::cli::since::Since;
use crate::cli::value_parsers::label;

/// Bring back objects that were deleted from a versioned bucket.
///
/// Removes the delete markers below the repository's domain/ and client/ that were made
/// since TIME. This needs the credential of the bucket's owner, which may list and delete
/// versions. For the built-in storage, use `nuthatch node restore-trash`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch storage undelete main --since 3d --credentials-file owner
  nuthatch storage undelete main --since 2026-01-31 \\
    --credentials-file owner --yes

Exit code 3 if the bucket no longer keeps a version of some deleted objects.

JSON: name, acted, since_ms, markers, objects, bytes, expired")]
pub struct StorageUndelete {
    /// The storage. It can be omitted if there is only one.
    #[arg(value_parser = label)]
    pub name: Option<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub since: SinceArgs,
    /// Remove the markers instead of showing a preview.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub credential: CredentialArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// The time from which deletes are undone.
#[derive(Debug, Args)]
pub struct SinceArgs {
    /// Undo the deletes since this time: 2026-01-31, "2026-01-31 14:30", or a duration ago such as 3d.
    ///
    /// A time is local unless it ends with Z or an offset.
    #[arg(long = "since", value_name = "TIME", value_parser = Since::parse)]
    pub time: Since,
}
