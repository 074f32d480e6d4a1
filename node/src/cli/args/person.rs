//! What can be asked about people who are no admins.

use std::time::Duration;

use clap::{Args, Subcommand};
use protocol::ids::PublicKey;

use super::{
    HomeArgs,
    operator::{keyword, label},
};
use crate::settings::units::lifetime;

/// Commands about people.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum PersonCommand {
    Add(PersonAdd),
    /// End somebody's role.
    #[command(after_long_help = "\
Example:
  nuthatch person remove ada

JSON: name, key")]
    Remove(PersonRemove),
    /// List who has a role.
    #[command(after_long_help = "\
Example:
  nuthatch person list

JSON: people: [name, key, role, client, expires_ms]")]
    List(HomeArgs),
}

/// Give somebody a role for a while, or renew it.
///
/// A viewer looks at the cluster, its clients, policies and alerts. An operator gives orders
/// as well, and changes nothing. An owner sees one machine, and gives orders to that. None of
/// them sees a secret. The key is what `nuthatch admin create` has printed on their machine.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch person add helpdesk KEY --role operator --expires 90d
  nuthatch person add ada KEY --role owner --client ada-laptop

JSON: name, key, role, client, expires_ms")]
pub struct PersonAdd {
    /// Their name, for people.
    #[arg(value_parser = label)]
    pub name: String,
    /// Their key.
    pub key: PublicKey,
    /// What they may do.
    #[arg(long, value_parser = keyword(["viewer", "operator", "owner"]), ignore_case = true)]
    pub role: String,
    /// The machine of an owner.
    #[arg(long, required_if_eq("role", "owner"))]
    pub client: Option<String>,
    /// After what time the role ends.
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = lifetime)]
    pub expires: Duration,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Whose.
#[derive(Debug, Args)]
pub struct PersonRemove {
    /// Their name, or the first digits of their key.
    pub person: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}
