//! What a machine that is backed up can ask.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use control::policy::Change;

use super::{DataArgs, ReadArgs, reading::SnapshotDiff, recover::Owner, sources::SourceArgs};
use crate::cli::value_parsers::{address, label};
use crate::settings::units::{duration, size};

/// Join a cluster with this machine.
///
/// The token comes from a file or from standard input, never as an argument, which
/// others on this machine could read. Joining may be repeated after any
/// interruption, with the same token. Where the unit nuthatch-client is installed,
/// it is started: the machine is backed up from then on, as its policy says.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch enroll --token-file token
  ssh operator nuthatch token create --domain laptops | nuthatch enroll

JSON: client, name, domain, tags, enrolled_ms, data_dir, escrow, started")]
pub struct Enroll {
    /// A file with the token on its first line. Without it: standard input.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// The machine's name, for people. Default: its host name.
    #[arg(long, value_parser = label)]
    pub name: Option<String>,
    /// Whose the machine is. Default: personal.
    #[arg(long, value_enum, ignore_case = true)]
    pub owner: Option<Owner>,
    /// Do not start the resident client.
    #[arg(long)]
    pub no_start: bool,
    /// Without the systemd service: stay in the foreground, and back up as the policy says until Ctrl-C.
    #[arg(long, conflicts_with = "no_start")]
    pub run: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Say where an orchestrator is, after all of them have moved.
///
/// One that moves alone is found by the others, and so by this machine. If all of them got
/// new addresses at once, the new address of any one is enough: it is checked by
/// its key, kept, and the others are learnt from it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch reconnect one.example.org:7300

JSON: name, address, node")]
pub struct Reconnect {
    /// Where an orchestrator is now.
    #[arg(value_name = "HOST:PORT", value_parser = address)]
    pub address: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Make this machine a client of its own, after its disk was copied.
///
/// A cloned machine, or a data directory that was restored while the original goes on,
/// has the other's keys: both are one client, their snapshots are mixed, and each ends the
/// other's backups. Run this on one of the two. It gets keys of its own, without a token,
/// and goes on in the same domain; the client that there was stays to the other, with all
/// snapshots. Those that this machine made can still be read here. Shows first what would
/// happen, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch separate --name laptop-2 --yes

JSON: acted, name, was, was_name, snapshots; with --yes: client; without it:
would")]
pub struct Separate {
    /// Its new name, for people. Default: its host name.
    #[arg(long, value_parser = label)]
    pub name: Option<String>,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Commands about snapshots.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum SnapshotCommand {
    #[command(alias = "backup")]
    Create(SnapshotCreate),
    /// List this machine's snapshots, oldest first.
    #[command(after_long_help = "\
Example:
  nuthatch snapshot list

JSON: snapshots: [id, at_ms, complete, decided, host, paths, description,
tags, files, bytes_source, bytes_stored, problems, error, own, state, lacks],
missing: [number], damaged: [object, reason], machines: [host, since_ms,
seen_ms]. `state` is what orchestrators found: stored, present or lacking;
then so many chunks are not in the storage as `lacks` says, and it exits with
3. Only with --from-storage is anything undecided, missing or damaged.
`machines` are others that work as this client; what they made is not `own`.
Each snapshot also has `pinned`. With --forgotten: snapshots: [id, at_ms,
complete, bytes_stored, purged, grace_ends_ms]")]
    List(super::SnapshotList),
    Show(SnapshotShow),
    Ls(SnapshotLs),
    Diff(SnapshotDiff),
    Forget(super::SnapshotForget),
    /// Bring forgotten snapshots back, and pin them.
    #[command(after_long_help = "\
Example:
  nuthatch snapshot undelete --client laptop 3fa9

JSON: client, snapshots: [id]")]
    Undelete(super::SnapshotMark),
    /// Keep snapshots from expiring and from being forgotten.
    #[command(after_long_help = "\
Example:
  nuthatch snapshot pin --client laptop 3fa9

JSON: client, snapshots: [id]")]
    Pin(super::SnapshotMark),
    /// Remove the pins of snapshots, so that retention applies to them again.
    #[command(after_long_help = "\
Example:
  nuthatch snapshot unpin --client laptop 3fa9

JSON: client, snapshots: [id]")]
    Unpin(super::SnapshotMark),
    Retention(super::SnapshotRetention),
}

/// Back up files and directories.
///
/// Files that have not changed since the last snapshot are not read. A file that
/// cannot be read is named and does not stop the rest: the exit code is then 3.
/// Stopping a backup harms no snapshot that there is: run it again, and it goes on
/// from what it has stored. A very long one commits what it has now and then; these
/// parts are listed as partial snapshots.
///
/// With a PATH, the policy's limits hold, and what admins have it leave out; its sources,
/// actions and default exclusions do not. What is said here wins, for this run.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch snapshot create
  nuthatch snapshot create --set bandwidth=none --set before=
  nuthatch snapshot create /home /etc
  nuthatch snapshot create /srv --description 'before the upgrade' --tag keep
  nuthatch snapshot create / --one-file-system --exclude-caches \\
    --exclude '*.tmp' --exclude /var/cache --exclude '!important.tmp'
  nuthatch snapshot create --stdin-filename db.sql \\
    --stdin-from-command -- pg_dump db

Patterns are those of gitignore, relative to each PATH: /name only there, name
anywhere below, name/ directories only, ** any number of directories, ! takes
back in. A PATH within another is never left out; they are relative to the
outer one. A pattern that starts with / also matches as an absolute path, and
~/, $HOME/ and ./ are expanded. Files named .nuthatchignore hold patterns for
their directory; --exclude takes precedence over them. The client's data
directory is never backed up.

JSON: snapshot, files, files_unchanged, directories, others, bytes_source,
bytes_read, bytes_new, bytes_stored, chunks_new, packs, excluded, vanished,
seconds, problems, problem_list: [path, reason], has_kit, overridden: [text]")]
pub struct SnapshotCreate {
    #[command(flatten)]
    #[allow(missing_docs)]
    pub source: SourceArgs,
    /// What this snapshot is, for people.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub description: String,
    /// A tag. May be given several times. A tag keeps nothing from expiring: `snapshot pin` does.
    #[arg(long = "tag", value_name = "TAG", value_parser = label)]
    pub tags: Vec<String>,
    /// For this run, have a field of the policy be something else, as `policy set` takes it.
    #[arg(long = "set", value_name = "FIELD=VALUE", value_parser = Change::parse)]
    pub overrides: Vec<Change>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub stamina: StaminaArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// What a backup does about what comes in its way.
#[derive(Debug, Args)]
#[command(next_help_heading = "What comes in its way")]
pub struct StaminaArgs {
    /// Wait if another backup of this machine is under way, or no orchestrator is reached yet.
    #[arg(long, conflicts_with = "take_over")]
    pub wait: bool,
    /// Have that one stop, and go on with what it has stored.
    #[arg(long)]
    pub take_over: bool,
    /// How long to wait for a storage or orchestrators that do not answer.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
    pub retry_for: Duration,
    /// After what time to commit a part.
    #[arg(long, value_name = "DURATION", default_value = "45m", value_parser = duration, hide = true)]
    pub part_after: Duration,
    /// After how much to commit a part.
    #[arg(long, value_name = "SIZE", value_parser = size, hide = true)]
    pub part_size: Option<u64>,
}

/// Show what a snapshot says of itself.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch snapshot show latest
  nuthatch snapshot show 3fa9

JSON: as in `snapshot list`, and sequence, previous, program, started_ms,
finished_ms, files_unchanged, directories, others, bytes_read, bytes_new,
chunks_new, packs")]
pub struct SnapshotShow {
    /// The snapshot: the start of its id, or `latest`.
    #[arg(value_name = "SNAPSHOT")]
    pub snapshot: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub read: ReadArgs,
}

/// List the files in a snapshot.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch snapshot ls latest
  nuthatch snapshot ls 3fa9 /etc --recursive

JSON: one object per file and line: path, kind, mode, uid, gid, size, mtime_s,
mtime_ns, target. Bytes that are not UTF-8 are replaced in path and target.")]
pub struct SnapshotLs {
    /// The snapshot: the start of its id, or `latest`.
    #[arg(value_name = "SNAPSHOT")]
    pub snapshot: String,
    /// Where to look: an absolute path in the snapshot.
    #[arg(default_value = "/")]
    pub path: PathBuf,
    /// Directories below as well.
    #[arg(long, short)]
    pub recursive: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub read: ReadArgs,
}
