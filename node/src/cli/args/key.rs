//! What can be asked about keys: a client's recovery kit, and the passphrase for those on a disk.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::DataArgs;

/// Commands about keys on this machine, and off it.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "explained at its arguments")]
pub enum KeyCommand {
    Export(KeyExport),
    Check(KeyCheck),
    Rotate(KeyRotate),
    ChangePassphrase(KeyChangePassphrase),
}

/// Show this machine's recovery kit, to be written down or printed.
///
/// Fifteen words, which open everything that this machine has backed up and will back up.
/// They never change, and need nothing from this machine or the orchestrators: with them
/// and a credential that reads the storage, files come back when all else is lost. Whoever
/// has them can read the backups. Keep them as you keep a key to your home, and not here.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch key export
  nuthatch key export --page kit.html

Then, with what you keep: nuthatch key check

JSON: client, name, words: [word], earlier: [[word]] (kits of the clients that
this machine was before), storage: as in `storage list`, or null if no
orchestrator answered.")]
pub struct KeyExport {
    /// Make a page to be printed, in HTML, with the words as a QR code, too.
    #[arg(long, value_name = "FILE", conflicts_with = "output")]
    pub page: Option<PathBuf>,
    /// Write it to a new file, which only you can read.
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// A file with the recovery kit, which is not on this machine once it was checked. With `-` it is typed.
    #[arg(long, value_name = "FILE")]
    pub kit_file: Option<PathBuf>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Read the recovery kit back, from where you keep it.
///
/// Asks for the words from the paper, or takes them from standard input. Until this has gone
/// well, each backup says that there is no kit. Then it is taken off this machine's disk: whoever
/// has it can take the machine's place.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch key check
  ssh other cat kit | nuthatch key check

JSON: client, name, checked_ms")]
pub struct KeyCheck {
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Give this machine new keys, with its recovery kit.
///
/// It stays the client that it is. Copies of its old keys, and what it had sealed to an escrow
/// key that it no longer agrees to, open nothing that is backed up from then on. Shows first
/// what would happen, and asks; or acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch key rotate
  nuthatch key rotate --new-kit --kit-file kit --yes

JSON: acted, client; with --yes: name, tags, has_kit, in_escrow; without it:
would")]
pub struct KeyRotate {
    /// A file with the recovery kit, which is not on this machine once it was checked. With `-` it is typed.
    #[arg(long, value_name = "FILE")]
    pub kit_file: Option<PathBuf>,
    /// Make a new recovery kit, too: if others may have this one.
    #[arg(long)]
    pub new_kit: bool,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Seal the keys on this machine's disk with a passphrase, or with another one.
///
/// Whoever has only the disk, or a copy of these files, has no keys then. Every command that
/// works with them needs the passphrase: from the file that NUTHATCH_PASSPHRASE_FILE names, from
/// the command in NUTHATCH_PASSPHRASE_COMMAND, or typed. With one of the two set when a machine
/// joins, its keys never lie open on the disk. If the passphrase is forgotten, only the recovery
/// kit still opens the backups.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch key change-passphrase
  nuthatch key change-passphrase --home ~/.config/nuthatch
  NUTHATCH_PASSPHRASE_COMMAND='pass show nuthatch' \\
    nuthatch snapshot create /home

Nodes have to be stopped meanwhile, and need one of the two variables then.

JSON: directory, files, sealed")]
pub struct KeyChangePassphrase {
    /// A file with the new passphrase on its first line. Without it you are asked.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Leave the keys open, without any passphrase.
    #[arg(long, conflicts_with = "passphrase_file")]
    pub remove: bool,
    /// An operator's directory, instead of a data directory.
    #[arg(long, value_name = "DIR", help_heading = "Where")]
    pub home: Option<PathBuf>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}
