//! What can be asked when a machine is gone.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use protocol::decided::Ownership;

use super::{DataArgs, operator::address};
use crate::cli::restore_target::OverwriteMode;

/// Take the place of a machine that is gone, with its recovery kit.
///
/// This machine becomes that client, with its name, tags and snapshots, and the keys of the
/// old one end. It takes no token and no admin: the kit, and the address of an orchestrator,
/// which stands on the kit's page. With --to the newest snapshot of everything that it backed
/// up comes back below that directory, under its absolute paths, and what --first names before
/// all else. Shows first what would happen, and asks; or acts with --yes. After an
/// interruption the same command goes on.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch recover --orchestrator one.example.org:7300 --to /srv/back
  nuthatch recover --orchestrator one.example.org:7300 --kit-file kit \\
    --to / --overwrite if-changed --first /home/ann/thesis --yes

If no orchestrator is left: nuthatch restore --kit-file - --from-storage

JSON: acted, name, client; without --yes: snapshots, would; else: tags,
has_kit, in_escrow; with --to: first_seconds, seconds, restored: [as
`restore` tells of one snapshot]")]
pub struct Recover {
    /// Where an orchestrator listens. May be given several times.
    #[arg(long = "orchestrator", value_name = "HOST:PORT", value_parser = address)]
    pub orchestrators: Vec<String>,
    /// A file with the recovery kit. Without it the words are typed, or come from standard input.
    #[arg(long, value_name = "FILE", default_value = "-", hide_default_value = true)]
    pub kit_file: PathBuf,
    /// Restore below this directory. It is created if it does not exist.
    #[arg(long, value_name = "DEST")]
    pub to: Option<PathBuf>,
    /// What is wanted most: an absolute path of the old machine. May be given several times.
    #[arg(long, value_name = "PATH", requires = "to")]
    pub first: Vec<PathBuf>,
    /// What becomes of what is in DEST already.
    #[arg(long, value_name = "WHEN", value_enum, ignore_case = true, requires = "to")]
    pub overwrite: Option<OverwriteMode>,
    /// As root, restore into directories whose owner or permissions differ from the snapshot, even where another
    /// user could have swapped them. Use it only if nobody else is working in DEST.
    #[arg(long, requires = "to")]
    pub trust_directories: bool,
    /// Make a new recovery kit, too: if others may have this one.
    #[arg(long)]
    pub new_kit: bool,
    /// Whose this machine is. Default: a person's own, which seals to no escrow key until somebody agrees here.
    #[arg(long, value_enum, ignore_case = true)]
    pub owner: Option<Owner>,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Whose a machine is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Owner {
    /// A person's own: nobody can switch on escrow later without consent here.
    Personal,
    /// The company's: it follows its domain's escrow, whenever that is switched on, and runs as root the programs that it releases.
    Company,
}

impl From<Owner> for Ownership {
    fn from(owner: Owner) -> Self {
        match owner {
            Owner::Personal => Self::Personal,
            Owner::Company => Self::Company,
        }
    }
}
