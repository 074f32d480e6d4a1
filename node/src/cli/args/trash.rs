//! The arguments of the commands for deleted objects.

use std::path::PathBuf;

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

/// Permanently remove the objects in the built-in storage's trash.
///
/// The built-in storage keeps deleted objects for 14 days of running time. This command
/// frees their space at once. Run it on the storage's machine, as root or as the storage's
/// user. The storage can keep running.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch node empty-trash --config /etc/nuthatch/storage.toml --yes

JSON: acted, objects, bytes")]
pub struct NodeEmptyTrash {
    /// The storage node's configuration, in TOML.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Empty the trash instead of showing a preview.
    #[arg(long)]
    pub yes: bool,
}

/// Bring back objects from the built-in storage's trash.
///
/// Restores the objects that were deleted since TIME, in all buckets and repositories. Run
/// it on the storage's machine, as root or as the storage's user. The storage can keep
/// running.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch node restore-trash --config /etc/nuthatch/storage.toml \\
    --since 3d --yes

JSON: acted, since_ms, objects, bytes, present")]
pub struct NodeRestoreTrash {
    /// The storage node's configuration, in TOML.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub since: SinceArgs,
    /// Restore the objects instead of showing a preview.
    #[arg(long)]
    pub yes: bool,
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
