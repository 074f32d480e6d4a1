//! What can be asked about escrow.

use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use protocol::format::escrow::EscrowKey;

use super::{DataArgs, HomeArgs, RootKeyArgs};

/// Commands about escrow, in the order in which they are needed.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "explained at its arguments")]
pub enum EscrowCommand {
    Create(EscrowCreate),
    Set(EscrowSet),
    Consent(EscrowConsent),
    Request(EscrowRequest),
    Recover(EscrowRecover),
}

/// Make an escrow key, on a machine that is offline.
///
/// Prints its public half, and writes the private half in parts, one file for each person who
/// is to keep one. Fewer parts than it takes tell nothing of the key. Needs no cluster.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch escrow create --parts 3 --needed 2 --output escrow

JSON: key, parts: [file], needed")]
pub struct EscrowCreate {
    /// How many parts there are.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    pub parts: u8,
    /// How many of them it takes. Default: most.
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..))]
    pub needed: Option<u8>,
    /// The directory for the parts.
    #[arg(long, value_name = "DIR")]
    pub output: PathBuf,
}

/// Have a domain's machines seal what opens their backups to an escrow key. Needs the root key.
///
/// The company's machines follow at once, or with their next backup; people's own only if
/// somebody agrees there. Machines that join later are told so, and do it. What is sealed only
/// reads: nobody can act as a machine with it. Shows first what would happen, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch escrow set laptops nuthatch-escrow-key-ae... --yes
  nuthatch escrow set laptops --off --yes

JSON: acted, domain, key, company, personal; without --yes also: would")]
pub struct EscrowSet {
    /// The domain's name.
    pub domain: String,
    /// The public half, as `escrow create` printed it.
    #[arg(required_unless_present = "off")]
    pub key: Option<EscrowKey>,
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

/// Agree, on a person's own machine, to its domain's escrow key.
///
/// Shows first which key that is, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch escrow consent --yes
  nuthatch escrow consent --withdraw --yes

JSON: acted, key; without --yes also: would")]
pub struct EscrowConsent {
    /// Agree to none any more.
    #[arg(long)]
    pub withdraw: bool,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}

/// Fetch what a machine has sealed to the escrow key, for the machine that is offline.
///
/// Without a client it is that of all: a file to be kept beside the key's parts, for a day when
/// there is no cluster. It is good until a machine gets new keys.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch escrow request laptop --output request

JSON: clients: [name], output")]
pub struct EscrowRequest {
    /// Its name, or the first digits of its id.
    pub client: Option<String>,
    /// The file to be written.
    #[arg(long, value_name = "FILE")]
    pub output: PathBuf,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Open a machine's keys with the parts of the escrow key, offline.
///
/// Writes a file that `restore --kit-file` takes in the place of that machine's recovery kit.
/// It opens the backups of this one machine, and tells nothing of the escrow key.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch escrow recover request --part part-1 --part part-3 --output keys

JSON: name, client, output, closed (sets of its keys that stay shut)")]
pub struct EscrowRecover {
    /// What `escrow request` wrote.
    pub request: PathBuf,
    /// A file with a part of the escrow key. As many as it takes.
    #[arg(long = "part", value_name = "FILE", required = true)]
    pub parts: Vec<PathBuf>,
    /// Which client, if the request is for several.
    #[arg(long)]
    pub client: Option<String>,
    /// The file to be written.
    #[arg(long, value_name = "FILE")]
    pub output: PathBuf,
}
