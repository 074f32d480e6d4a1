//! What an operator can ask.

use std::{path::PathBuf, time::Duration};

use actors::operator::Candidate;
use clap::{
    Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use protocol::{
    crypto::adoption::NotACode,
    limits::{LABEL_BYTES_MAX, TOKEN_USES_MAX},
    names::ObjectName,
    record::is_address,
};

use super::{HomeArgs, RootKeyArgs, StoragePlaceArgs};
use crate::settings::units;

/// Commands about the cluster.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum ClusterCommand {
    Init(ClusterInit),
    /// Ask every orchestrator how it sees the cluster.
    #[command(after_long_help = "\
Example:
  nuthatch cluster status

Exit code 1 if nothing can be decided now, or a storage is full or reached by
no orchestrator; 0, with warnings, if something else is not as it should be.

JSON: name, cluster, keyset, problems: [text], warnings: [text],
backup: at_ms, applied, clients, snapshots, trouble, full: [storage],
orchestrators: [name, address, node, reachable, error, leader, voter, keyset,
term, applied, records, clients_connected, client_bytes_received, clock_ms,
agent, readiness, incarnation], time: at_ms, ahead, and if it is, what it has
dated wrongly: clients, snapshots, leases")]
    Status(HomeArgs),
    Reconnect(ClusterReconnect),
    Rebuild(Box<ClusterRebuild>),
    SetTime(ClusterSetTime),
    RotateRoot(ClusterRotateRoot),
}

/// Have a new root key follow the one that there is.
///
/// The old one signs that, and is worth nothing from then on to every machine that has heard of
/// it; those that are away learn it when they are back. Do it before a thief does: if root.json
/// and its passphrase may be in other hands, or who knew them has left. Shows first what would
/// happen, and acts with --yes. An attempt that was interrupted is gone on with by the same command.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch cluster rotate-root --yes

JSON: acted, was; with --yes: root, keyset; without it: would")]
pub struct ClusterRotateRoot {
    /// A file with the new key's passphrase on its first line. Without it you are asked.
    #[arg(long, value_name = "FILE")]
    pub new_passphrase_file: Option<PathBuf>,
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

/// Set the cluster's time back, after a clock was ahead.
///
/// The orchestrators date everything by a time that never goes back by itself. If most of
/// their clocks were ahead once, or the only one was, that time stays ahead: new tokens
/// have expired before anyone can use them, and snapshots bear the wrong date. Once all
/// clocks are right, this sets it back to them, and dates again what was dated wrongly.
/// Shows first what would happen, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch cluster set-time --yes

JSON: acted, time_ms; if it was ahead: from_ms, clients, snapshots, leases;
without --yes also: would")]
pub struct ClusterSetTime {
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

/// Say where an orchestrator is, after all of them have moved.
///
/// One that moves alone is found by the others, and so by you. If all of them got new
/// addresses at once, the new address of any one is enough: it is checked by its key, kept,
/// and the others are learnt from it. Orchestrators find each other by the storage; if that
/// has moved as well, name the new addresses of all of them, and they are told of each other.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch cluster reconnect one.example.org:7300

JSON: orchestrators: [name, address, node]")]
pub struct ClusterReconnect {
    /// Where an orchestrator is now.
    #[arg(value_name = "HOST:PORT", required = true, value_parser = address)]
    pub addresses: Vec<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Begin a cluster again on new orchestrators, when all of them are lost.
///
/// Orchestrators write what they know into every storage, sealed to the root key. This
/// reads the newest of it, and the snapshots that came later, and makes nodes that wait
/// with empty data directories the cluster's orchestrators. Clients find them at the
/// addresses of the old ones and go on; tokens that were not used are void.
///
/// Give a fresh credential for the storage and disable the old one there: whoever has a
/// disk of a lost orchestrator has that. Shows first what would happen, and acts with
/// --yes. An attempt that was interrupted is gone on with by the same command.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch cluster rebuild --endpoint https://s3.example.org \\
    --bucket backups --prefix fleet --credentials-file new-credentials \\
    --orchestrator a=10.0.0.1:7300#k7qm-2xpa-nd4e-w6zt \\
    --orchestrator b=10.0.0.2:7300#3vha-7mqe-cx2k-pr5w \\
    --orchestrator c=10.0.0.3:7300#nn4t-yq6s-2bga-5ejz

JSON: acted, backup_ms, backup, backup_author, incarnation, moved, clients,
snapshots, later, unknown: [id], succeeded: [name], damaged: [path],
skipped: [text];
without --yes also: would; else: keyset, voters")]
pub struct ClusterRebuild {
    /// A node that is to be an orchestrator.
    #[arg(long = "orchestrator", value_name = "[NAME=]HOST:PORT#CODE", required = true, value_parser = candidate)]
    pub orchestrators: Vec<Candidate>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub place: StoragePlaceArgs,
    /// A copy of root.json, if the operator's machine is lost as well: its directory is made anew.
    #[arg(long, value_name = "FILE")]
    pub root_key: Option<PathBuf>,
    /// Another storage that is lost as well. May be given several times.
    #[arg(long, value_name = "NAME")]
    pub without: Vec<String>,
    /// A backup of the ledger that is not to be believed, by its name. May be given several times.
    #[arg(long, value_name = "NAME", value_parser = ledger_backup)]
    pub skip_backup: Vec<ObjectName>,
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

/// Make a cluster of nodes that wait to be adopted.
///
/// Makes the root key, sealed with a passphrase, and an admin key in the operator's
/// directory; has the root sign who the orchestrators are; and tells them. Keep a
/// copy of its file root.json and of the passphrase: nothing replaces them.
///
/// The code behind `#` is what the node printed at its start: by it both sides know
/// that nobody else answers, or asks.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch cluster init --name office \\
    --orchestrator a=10.0.0.1:7300#k7qm-2xpa-nd4e-w6zt \\
    --orchestrator b=10.0.0.2:7300#3vha-7mqe-cx2k-pr5w \\
    --orchestrator c=10.0.0.3:7300#nn4t-yq6s-2bga-5ejz

JSON: name, cluster, root, admin, home, orchestrators: [name, address, key]")]
pub struct ClusterInit {
    /// The cluster's name, for people.
    #[arg(long, value_parser = label)]
    pub name: String,
    /// A node that is to be an orchestrator. Three of them survive the loss of one, five of two.
    #[arg(long = "orchestrator", value_name = "[NAME=]HOST:PORT#CODE", required = true, value_parser = candidate)]
    pub orchestrators: Vec<Candidate>,
    /// Who the admin key is for. Default: your user name.
    #[arg(long, value_name = "NAME", value_parser = label)]
    pub admin: Option<String>,
    /// A file with the passphrase for the root key on its first line. Without it you are asked.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Commands about tokens.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum TokenCommand {
    Create(TokenCreate),
    /// List the tokens that were made, and what became of them.
    #[command(after_long_help = "\
Example:
  nuthatch token list

JSON: tokens: [name, id, domain, uses, used, left, expires_ms, state, refused,
refused_last_ms, refused_last_name]. `state` is good, spent, expired or
revoked; `refused` counts machines that came with a spent token.")]
    List(HomeArgs),
    Revoke(TokenRevoke),
}

/// End a token: nobody joins with it any more.
///
/// Machines that have joined with it stay. Shows first what would happen, and acts
/// with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch token revoke laptops
  nuthatch token revoke 4f02 --yes --reason 'was on the old disk'

JSON: acted, name, id, used, left; without --yes also: would")]
pub struct TokenRevoke {
    /// Its name, or the first digits of its id.
    #[arg(value_name = "TOKEN")]
    pub token: String,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
    /// Why, for people.
    #[arg(long, default_value = "", hide_default_value = true, value_parser = reason)]
    pub reason: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Make a token: the one string with which a machine joins.
///
/// The token is printed once, on stdout, and kept nowhere. Whoever has it can join
/// until it is used up or expires: hand it over like a password.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch token create --domain laptops | ssh laptop nuthatch enroll
  nuthatch token create --domain laptops --uses 20 --expires 7d --output token

JSON: token (not with --output), id, name, domain, uses, expires_ms, output")]
pub struct TokenCreate {
    /// The domain that its clients join. Default: the only one.
    #[arg(long, value_name = "NAME")]
    pub domain: Option<String>,
    /// How many machines may join with it.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(TOKEN_USES_MAX)))]
    pub uses: u32,
    /// How long it is good for: s, m, h, d.
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = units::lifetime)]
    pub expires: Duration,
    /// A tag that its clients get. May be given several times.
    #[arg(long = "tag", value_name = "TAG", value_parser = label)]
    pub tags: Vec<String>,
    /// Its name, for people.
    #[arg(long, default_value = "token", value_parser = label)]
    pub name: String,
    /// Write it into this new file, readable by you only, instead of stdout.
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Commands about clients.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum ClientCommand {
    /// List the machines that have joined, and whether they are protected.
    #[command(after_long_help = "\
Example:
  nuthatch client list

JSON: clients: [name, client, domain, tags, enrolled_ms, revoked, connected,
snapshots, snapshots_lacking, newest_ms, lease, machines: [host, since_ms,
seen_ms], was, health, concerns: [kind, severity, text, advice], sure,
overdue_secs, next_run_ms, reported_ms, policy, agent]. `health` is good, new,
or the worst concern's kind. `snapshots_lacking` cannot be restored whole.
`connected` is to any orchestrator at all. `machines` are those that work as
the client, if they are several; `was` is the client that it was before it
separated from another machine.")]
    List(HomeArgs),
    Show(ClientShow),
    Tag(super::ClientTag),
    Rename(ClientRename),
    Revoke(ClientRevoke),
}

/// Give a machine another name.
///
/// Commands, alerts and metrics use the new name from then on. The machine's
/// id, snapshots and policies stay as they are.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch client rename 3fa2c1d0 web-2

JSON: client, name, old_name")]
pub struct ClientRename {
    /// Its name, or the first digits of its id.
    #[arg(value_name = "CLIENT")]
    pub client: String,
    /// Its new name, which no other client may have.
    #[arg(value_name = "NAME")]
    pub name: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Show one machine, and its snapshots.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch client show laptop

JSON: what `client list` says of it; key, token,
domain_name, and snapshot_list: [id, at_ms, complete, bytes_stored]")]
pub struct ClientShow {
    /// Its name, or the first digits of its id.
    #[arg(value_name = "CLIENT")]
    pub client: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Shut a machine out for good.
///
/// Its connections are cut at once, and its keys are refused from then on; its
/// snapshots stay. There is no way back for these keys: the same machine can join
/// again with a new token and another data directory. Shows first what would
/// happen, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch client revoke laptop
  nuthatch client revoke laptop --keys-only --yes --reason 'stolen'
  nuthatch client revoke laptop --with-token --yes

JSON: acted, name, client, snapshots, token (the one that it had, if more may
join with it), token_left; without --yes also: would")]
pub struct ClientRevoke {
    /// Its name, or the first digits of its id.
    #[arg(value_name = "CLIENT")]
    pub client: String,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
    /// End only the keys that the machine has: its owner can go on with another, by `nuthatch recover`.
    #[arg(long)]
    pub keys_only: bool,
    /// End the token as well with which it joined: whoever has that can join again.
    #[arg(long)]
    pub with_token: bool,
    /// Why, for people.
    #[arg(long, default_value = "", hide_default_value = true, value_parser = reason)]
    pub reason: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// A name that a person gives.
pub fn label(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("a name cannot be empty or consist of spaces".into());
    }
    if text.len() > LABEL_BYTES_MAX || text.chars().any(char::is_control) {
        return Err(format!("a name has 1 to {LABEL_BYTES_MAX} bytes and no control characters"));
    }
    Ok(text.into())
}

/// Accepts one of these lower-case keywords in any letter case. The argument must also set `ignore_case`.
pub fn keyword<const N: usize>(words: [&'static str; N]) -> impl TypedValueParser<Value = String> {
    PossibleValuesParser::new(words).map(|word| word.to_lowercase())
}

/// What a person says of a decision.
pub fn reason(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Ok(String::new()) } else { label(text) }
}

/// `[NAME=]HOST:PORT#CODE`.
pub fn candidate(text: &str) -> Result<Candidate, String> {
    let (rest, code) = text.split_once('#').ok_or_else(|| format!("{text:?} lacks #CODE: {NotACode}"))?;
    let code = code.parse().map_err(|error| format!("{code:?}, behind #, is no code: {error}"))?;
    let (name, place) = rest.split_once('=').unwrap_or((rest, rest));
    Ok(Candidate { name: label(name)?, address: address(place)?, code })
}

/// The name of a ledger's backup, with or without its place in the storage.
fn ledger_backup(text: &str) -> Result<ObjectName, String> {
    let name = text.rsplit('/').next().unwrap_or(text);
    name.parse().map_err(|_| format!("{text:?} is no backup's name: `nuthatch cluster rebuild` tells them"))
}

/// `HOST:PORT`.
pub fn address(text: &str) -> Result<String, String> {
    if is_address(text) { Ok(text.into()) } else { Err(format!("{text:?} is not HOST:PORT")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orchestrators_are_named_in_two_ways() {
        let code = "k7qm-2xpa-nd4e-w6zt";
        let named = |text: &str| {
            let Candidate { name, address, code } = candidate(&format!("{text}#{code}")).unwrap();
            (name, address, code.to_string())
        };
        assert_eq!(named("a=host:7300"), ("a".into(), "host:7300".into(), code.into()));
        assert_eq!(named("[::1]:7300"), ("[::1]:7300".into(), "[::1]:7300".into(), code.into()));
        assert!(candidate("host:7300").unwrap_err().contains("prints its code"));
        for wrong in ["host", "host:", "host:0", ":1", "a=:1", "=host:1", "host:1#ab", "host:70000"] {
            candidate(&format!("{wrong}#{code}")).unwrap_err();
        }
    }
}
