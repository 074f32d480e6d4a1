//! What can be asked about shares.

use std::{path::PathBuf, time::Duration};

use clap::{
    Args, Subcommand,
    builder::{OsStringValueParser, TypedValueParser as _},
};

use super::{DataArgs, reading::SnapshotAddress};
use crate::settings::units;

/// Commands about shares.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum ShareCommand {
    Create(ShareCreate),
    /// List what this machine shares.
    #[command(after_long_help = "\
Example:
  nuthatch share list

JSON: shares: [id, path, snapshot, follows, expires_ms]")]
    List(DataArgs),
    End(ShareEnd),
}

/// Let another machine or person read a snapshot, or one path of it.
///
/// Prints one string; hand it over like a password. Whoever has it needs no keys, no token and
/// no credential: `restore`, `snapshot ls` and `snapshot show` take it with --share-file. Of
/// all else in the snapshot nothing can be read but the names of the directories above the path.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch share create latest:/home/ann/photos --output photos.share
  nuthatch share create latest:/srv/books --follow --expires 365d

JSON: id, snapshot, expires_ms, share (not with --output), output")]
pub struct ShareCreate {
    /// The snapshot: the start of its id, or `latest`; and what of it.
    #[arg(value_name = "SNAPSHOT[:PATH]", value_parser = OsStringValueParser::new().map(SnapshotAddress::of))]
    pub source: SnapshotAddress,
    /// Have each later backup of the same sources take the snapshot's place.
    #[arg(long)]
    pub follow: bool,
    /// How long it is good for: s, m, h, d.
    #[arg(long, default_value = "30d", value_name = "DURATION", value_parser = units::lifetime)]
    pub expires: Duration,
    /// Write it to a new file, which only you can read.
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// End a share.
///
/// That concerns later snapshots: what somebody has read, or has got the keys of, cannot be
/// taken back.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch share end 7c3d5e6f

JSON: id, path, snapshot, follows, expires_ms")]
pub struct ShareEnd {
    /// Its path, or the first digits of its id.
    pub share: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}
