//! What can be asked about releases.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use protocol::ids::PublicKey;
use semver::Version;

use super::{HomeArgs, RootKeyArgs};

/// Commands about releases, in the order in which they are needed.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum ReleaseCommand {
    Key(ReleaseKey),
    Trust(ReleaseTrust),
    Sign(ReleaseSign),
    /// Show the release key, and how far each machine has come with its upgrade.
    #[command(after_long_help = "\
Example:
  nuthatch release status

JSON: key, clients: [name, client, has, wanted, state, cause]
A state is none, done, waiting, newer or failed.")]
    Status(HomeArgs),
}

/// Make a release key, sealed with a passphrase.
///
/// Prints its public half. Keep the file where releases are built, and apart from the admins'
/// keys: it takes both to have machines run a program. Needs no cluster.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch release key release-key.json

JSON: key, file")]
pub struct ReleaseKey {
    /// The file that is to have it.
    pub file: PathBuf,
    /// A file with its passphrase on the first line. Without it you are asked.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// Name the key whose releases machines install. Needs the root key.
///
/// It takes the place of the one before. Shows first what would happen, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch release trust 91d3... --yes
  nuthatch release trust --off --yes

JSON: acted, key; without --yes also: would")]
pub struct ReleaseTrust {
    /// The public half, as `release key` printed it.
    #[arg(required_unless_present = "off")]
    pub key: Option<PublicKey>,
    /// No key any more.
    #[arg(long, conflicts_with = "key")]
    pub off: bool,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub root: RootKeyArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Sign the programs and packages of one version.
///
/// They are named as deploy/release makes them: nuthatch-1.2.0-linux-x86_64, nuthatch_1.2.0_arm64.deb.
/// The signature is put beside them. Sign them where they were built, and only then copy all to a
/// web server: any will do, as machines believe it nothing. Needs no cluster.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch release sign 1.2.0 dist --key release-key.json

JSON: version, key, release, files: [name]")]
pub struct ReleaseSign {
    /// Their version.
    #[arg(id = "of", value_name = "VERSION")]
    pub version: Version,
    /// Where they lie.
    pub dir: PathBuf,
    /// The file of the release key.
    #[arg(long, value_name = "FILE")]
    pub key: PathBuf,
    /// A file with its passphrase on the first line. Without it you are asked.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}
