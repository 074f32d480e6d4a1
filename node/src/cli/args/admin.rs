//! What can be asked about admins.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use protocol::ids::PublicKey;

use super::{
    HomeArgs, RootKeyArgs,
    operator::{address, label},
};

/// Commands about admins.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum AdminCommand {
    Create(AdminCreate),
    Add(AdminAdd),
    Remove(AdminRemove),
    Recover(AdminRecover),
    /// List the admins: whose signatures count.
    #[command(after_long_help = "\
Example:
  nuthatch admin list

JSON: keyset, root, later_root, admins: [name, key, me]")]
    List(HomeArgs),
}

/// Make an operator's directory for another person, with a key of its own.
///
/// Run it on that person's machine. It prints a public key, which whoever has the root
/// key then lets in with `nuthatch admin add`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch admin create bob --root 4be1... --orchestrator 10.0.0.1:7300

JSON: name, key, home")]
pub struct AdminCreate {
    /// Whose key it is, for people.
    #[arg(value_parser = label)]
    pub name: String,
    /// The cluster's root key, as `cluster init` and `admin list` show it.
    #[arg(long, value_name = "KEY")]
    pub root: PublicKey,
    /// Where an orchestrator listens. May be given several times.
    #[arg(long = "orchestrator", value_name = "HOST:PORT", required = true)]
    pub orchestrators: Vec<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Let another key sign for this cluster. Needs the root key.
///
/// An admin decides on domains, storages, tokens and revocations; the domains' secrets are
/// sealed to it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch admin add bob 91d3...

JSON: name, key, keyset")]
pub struct AdminAdd {
    /// Whose key it is, for people.
    #[arg(value_parser = label)]
    pub name: String,
    /// The public key that `nuthatch admin create` printed.
    pub key: PublicKey,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub root: RootKeyArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// End what an admin may do, and cut it off. Needs the root key.
///
/// What it signed counts no more; what of it is in force is signed again with your key
/// first, so that nothing changes for anyone else. Shows first what that is, and acts with
/// --yes. If the key may be in other hands, look through the list: what a thief may have
/// signed you leave out with --except, and what others had signed before counts again.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch admin remove bob
  nuthatch admin remove bob --yes
  nuthatch admin remove bob --except 3fa2c01b --yes

JSON: acted, name, key, signed: [id, what, again]; without --yes also: would;
else: keyset, signed_again")]
pub struct AdminRemove {
    /// Its name, or the first digits of its key.
    #[arg(value_name = "ADMIN")]
    pub admin: String,
    /// Do not sign this again: the first digits of its id, as the list shows it.
    #[arg(long, value_name = "ID")]
    pub except: Vec<String>,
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

/// Become an admin with a copy of the root key, when the operator's machine is gone.
///
/// Makes a new operator's directory, with a new admin key, and lets that in. It can do all that
/// the old one could: the domains' secrets are in the cluster, sealed to the root key. Remove
/// the old admin afterwards. If the orchestrators are gone too: `cluster rebuild --root-key`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch admin recover ann --root-key root.json \\
    --orchestrator one.example.org:7300

JSON: name, key, keyset, others: [name]")]
pub struct AdminRecover {
    /// Whose the new key is, for people: another name than the old one had.
    #[arg(value_parser = label)]
    pub name: String,
    /// A copy of the file root.json of the operator's directory.
    #[arg(long, value_name = "FILE")]
    pub root_key: PathBuf,
    /// Where an orchestrator listens. May be given several times.
    #[arg(long = "orchestrator", value_name = "HOST:PORT", required = true, value_parser = address)]
    pub orchestrators: Vec<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub root: RootKeyArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}
