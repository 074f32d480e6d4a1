//! The arguments of the commands for deleted objects.

use std::path::PathBuf;

use clap::Args;

use crate::cli::since::SinceArgs;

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
