//! Collects the choices of a setup from flags, an earlier run and the terminal, and checks them before anything is made.

use std::{
    net::{IpAddr, Ipv4Addr, UdpSocket},
    path::Path,
};

use control::policy::{self, FieldChange};
use env::Rng;
use nix::net::if_::InterfaceFlags;
use node_host::{DataDir, OsRandom, os, passphrase::Passphrase};
use node_session::{
    command,
    error::CliError,
    home::OperatorHome,
    render::policy_text,
    settings::is_host,
    storage::location::StorageKeys,
    terminal::{input, output::CommandOutput},
};
use protocol::{
    format::escrow::EscrowKey,
    ids::RepositoryId,
    record::{Layer, Selector, Storage},
};

use super::{
    SetupArgs, household,
    prompt::{PromptError, is_refusal, until_valid},
    rebuild::source::RebuildSource,
    state::{SERVER_DATA, SetupChoices, SetupStage, SetupState},
    storage::{self, StorageChoice},
    systemd, this_machine,
};

const ADDRESS_QUESTION: &str =
    "At which host name or IP address do the other machines reach this one? It should not change.";
const DEFAULT_PORT: u16 = 7300;
/// The address of a server that no other machine uses. Unlike one on the network, it never changes.
const LOOPBACK: &str = "127.0.0.1";

/// The answers that are not kept in the state.
pub struct SetupAnswers {
    /// Whether this machine has no cluster yet.
    pub is_new_cluster: bool,
    /// The bucket, until the cluster has its storage. None for the built-in storage.
    pub bucket: Option<(Storage, StorageKeys)>,
    /// The passphrase of the root key, if this run has asked for it or generated it.
    pub passphrase: Option<Passphrase>,
    /// The cluster's first policy.
    pub first_policy: Layer,
    /// The public half of the domain's recovery key.
    pub recovery_key: Option<EscrowKey>,
}

/// The result of the questions.
pub enum GatheredSetup {
    /// The state and the answers with which a new cluster goes on.
    NewCluster(Box<(SetupState, SetupAnswers)>),
    /// The storage holds a cluster, which is to be rebuilt.
    LostCluster(Box<RebuildSource>),
}

/// Collects the choices. It creates only the storage's directory.
pub async fn gather(
    args: &SetupArgs,
    home: &Path,
    earlier: Option<SetupState>,
    output: CommandOutput,
) -> Result<GatheredSetup, CliError> {
    let has_cluster = has_cluster(home)?;
    let mut choices = merge_choices(args, earlier.as_ref(), has_cluster)?;
    // Bad sources are refused before any question is asked.
    first_policy(&choices.sources, None)?;
    // `is_new` means that this machine has no cluster yet.
    let (mut state, is_new) = match earlier {
        // Until the orchestrator is adopted, nothing depends on its address.
        Some(earlier) if has_cluster || is_adopted(&earlier.data_dir)? => (require_same_address(args, earlier)?, false),
        None if has_cluster => {
            return Err(foreign_setup_error(format!("{} holds the keys of a cluster", home.display())));
        }
        mut earlier => {
            if let Some(earlier) = &mut earlier {
                household::discard_unused_keys(earlier, home, output)?;
                choices.recovery_key = earlier.choices.recovery_key;
            }
            (initial_state(args, home, earlier, output).await?, true)
        }
    };
    state.choices = choices;
    let bucket = match Box::pin(storage::choose(args, &mut state, is_new, output)).await? {
        StorageChoice::Settled => None,
        StorageChoice::Bucket(bucket) => Some(*bucket),
        StorageChoice::LostCluster(source) => return Ok(GatheredSetup::LostCluster(source)),
    };
    if is_new && args.is_guided(output) {
        state.own_sources = this_machine::ask_sources(&state.choices.sources).await?;
        if args.address.is_none() {
            ask_address(args, &mut state).await?;
        }
        state.is_household = household::is_wanted(args, &state, home, output)?;
    }
    let policy = first_policy(&state.choices.sources, state.directory.as_deref())?;
    let needs_passphrase = !has_cluster && !state.is_household;
    let passphrase = if needs_passphrase { Some(root_passphrase(args, output).await?) } else { None };
    Ok(GatheredSetup::NewCluster(Box::new((
        state,
        SetupAnswers { is_new_cluster: is_new, bucket, passphrase, first_policy: policy, recovery_key: None },
    ))))
}

/// Whether the operator's directory has the keys of a cluster.
pub fn has_cluster(home: &Path) -> Result<bool, CliError> {
    Ok(open_if_present(home)?
        .is_some_and(|disk| OperatorHome::on_disk(std::sync::Arc::new(disk)).check_vacant().is_err()))
}

/// Asks whether other machines use this server, and at which address. An ordinary user who backs up their own folders
/// most likely has none.
async fn ask_address(args: &SetupArgs, state: &mut SetupState) -> Result<(), CliError> {
    let known_address = state.address.clone();
    let is_probably_alone = state.own_sources.is_some() && !os::is_elevated() && args.machines.is_none();
    let (question, default) = if is_probably_alone {
        (
            format!("If other machines will back up here, give this one's lasting address, such as {known_address}."),
            "none",
        )
    } else {
        (format!("{ADDRESS_QUESTION} Without other machines, type none."), known_address.as_str())
    };
    let answer = until_valid(true, async || {
        let answer = input::ask(&question, Some(default)).map_err(PromptError::Fatal)?;
        if is_refusal(&answer) { Ok(None) } else { Ok(Some(check_address(&answer)?)) }
    });
    let answer = answer.await?;
    state.is_alone = answer.is_none();
    state.address = answer.unwrap_or_else(|| LOOPBACK.into());
    Ok(())
}

async fn root_passphrase(args: &SetupArgs, output: CommandOutput) -> Result<Passphrase, CliError> {
    const WHAT: &str = "the root key";
    if let Some(file) = &args.root.passphrase_file {
        return input::new_passphrase(Some(file), WHAT);
    }
    output.status("The root key rebuilds a lost server. A passphrase protects it.");
    until_valid(input::can_ask(output), async || {
        input::ask_new_passphrase(WHAT).map_err(PromptError::Fatal)?.map_err(PromptError::WrongAnswer)
    })
    .await
}

/// Merges the flags of this run over those of earlier runs. Fails if a flag changes a choice that has taken effect.
fn merge_choices(args: &SetupArgs, earlier: Option<&SetupState>, has_cluster: bool) -> Result<SetupChoices, CliError> {
    let before = earlier.map(|state| state.choices.clone()).unwrap_or_default();
    let after = SetupChoices {
        name: args.name.as_ref().unwrap_or(&before.name).clone(),
        sources: if args.sources.is_empty() { &before.sources } else { &args.sources }.clone(),
        machines: args.machines.unwrap_or(before.machines),
        irreversible: args.irreversible || before.irreversible,
        recovery_key: before.recovery_key,
        compression: args.compression.unwrap_or(before.compression),
    };
    let Some(earlier) = earlier else { return Ok(after) };
    let is_done = earlier.stage == SetupStage::Done;
    let (flag, hint) = if has_cluster && after.name != before.name {
        ("--name", "Leave it out.".to_owned())
    } else if is_done && after.sources != before.sources {
        ("--source", format!("Change the sources with {}.", command!("nuthatch policy set cluster sources=PATH")))
    } else if is_done && after.machines != before.machines {
        ("--machines", format!("Create another token with {}.", command!("nuthatch token create")))
    } else {
        return Ok(after);
    };
    Err(CliError::invalid(format!("this server was set up with another {flag}. Nothing was changed")).hint(hint))
}

/// Builds the cluster's first policy from the retention preset and the sources. It excludes the built-in `storage`,
/// because the server may be a client too and would back up its own backups.
fn first_policy(sources: &[String], storage: Option<&Path>) -> Result<Layer, CliError> {
    let retention = policy_text::PRESETS.iter().find(|(name, _)| *name == "retention").map_or("", |(_, text)| text);
    let layer = policy_text::read(retention).map_err(CliError::invalid)?;

    let mut changes: Vec<String> = source_settings(sources).collect();
    if let Some(storage) = storage {
        changes.push(format!("exclude+={}", literal_pattern(&storage.to_string_lossy())));
    }
    changes.push("local_users+=restore,backup".into());
    apply_settings(changes.into_iter(), layer)
}

/// A pattern that matches only this text.
fn literal_pattern(text: &str) -> String {
    let mut pattern = String::new();
    for letter in text.chars() {
        if "\\*?[]{}".contains(letter) {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}

/// A policy that names only sources.
pub fn sources_policy(sources: &[String]) -> Result<Layer, CliError> {
    apply_settings(source_settings(sources), Layer::default())
}

/// The settings for a list of sources: the first replaces the inherited list, and the others add to it.
fn source_settings(sources: &[String]) -> impl Iterator<Item = String> {
    sources.iter().enumerate().map(|(at, path)| format!("sources{}={path}", if at == 0 { "" } else { "+" }))
}

fn apply_settings(settings: impl Iterator<Item = String>, mut layer: Layer) -> Result<Layer, CliError> {
    let changes =
        settings.map(|text| FieldChange::parse(&text)).collect::<Result<Vec<_>, _>>().map_err(CliError::usage)?;
    FieldChange::apply_all(&changes, &mut layer, None, None);
    policy::check_layer(&Selector::Cluster, &layer, None).map_err(CliError::usage)?;
    Ok(layer)
}

fn open_if_present(path: &Path) -> Result<Option<DataDir>, CliError> {
    path.is_dir().then(|| DataDir::open(path)).transpose().map_err(|error| CliError::file("read", path, &error))
}

/// Whether the orchestrator in this data directory belongs to a cluster.
pub fn is_adopted(data_dir: &Path) -> Result<bool, CliError> {
    Ok(open_if_present(data_dir)?.is_some_and(|disk| actors_orchestrator::is_adopted(&disk)))
}

pub fn foreign_setup_error(what: String) -> CliError {
    CliError::invalid(format!("{what} that this setup did not begin. Nothing was changed")).hint(format!(
        "To add a machine to an existing cluster, run {}. To rebuild a lost server, give its recovery sheet with \
         --root-key.",
        command!("nuthatch token create")
    ))
}

/// Refuses flags that contradict a cluster that exists.
pub fn require_same_address(args: &SetupArgs, state: SetupState) -> Result<SetupState, CliError> {
    let is_other = args.address.as_ref().is_some_and(|address| address.trim_matches(['[', ']']) != state.address)
        || args.port.is_some_and(|port| port != 0 && port != state.port);
    if is_other {
        return Err(CliError::invalid(format!("this server was set up at {}", state.host_port(state.port))).hint(
            "Leave --address and --port out. To move the server, see \"Change addresses\" in docs/fleet/cluster.md.",
        ));
    }
    Ok(state)
}

/// The state of a new cluster's server. A person is asked for the address later, after the folders.
async fn initial_state(
    args: &SetupArgs,
    home: &Path,
    earlier: Option<SetupState>,
    output: CommandOutput,
) -> Result<SetupState, CliError> {
    let known_address =
        earlier.as_ref().filter(|state| !state.is_alone).map(|state| state.address.clone()).or_else(local_address);
    let address = if args.is_guided(output) && args.address.is_none() {
        known_address.unwrap_or_else(|| LOOPBACK.into())
    } else {
        choose_address(args, known_address, output).await?
    };
    let SetupState { recovery_key, directory, storage_port, .. } = earlier.unwrap_or_default();
    Ok(SetupState { recovery_key, directory, storage_port, ..new_state(args, home, address, None).await? })
}

/// The state of a server that belongs to no cluster yet. `old_port` is that of a server which it replaces.
pub async fn new_state(
    args: &SetupArgs,
    home: &Path,
    address: String,
    old_port: Option<u16>,
) -> Result<SetupState, CliError> {
    let is_service = !args.no_service && systemd::is_installed().await;
    let (data_dir, configured_port) =
        if is_service { systemd::orchestrator_dir_and_port(args.port)? } else { (home.join(SERVER_DATA), None) };
    if is_adopted(&data_dir)? {
        return Err(CliError::invalid(format!(
            "the orchestrator in {} belongs to a cluster that this setup did not begin. Nothing was changed",
            data_dir.display()
        ))
        .hint("If that cluster is no longer in use, stop the orchestrator and move that directory aside."));
    }
    let port = choose_port(args, configured_port, old_port)?;
    let repository = RepositoryId((&OsRandom as &dyn Rng).array()).to_string();
    Ok(SetupState { address, port, data_dir, is_service, repository, ..SetupState::default() })
}

/// The orchestrator's port: the one in its configuration, or else the wanted or the old one if that is free.
pub fn choose_port(args: &SetupArgs, configured: Option<u16>, old: Option<u16>) -> Result<u16, CliError> {
    match configured {
        Some(port) => Ok(port),
        None => free_port(args.port.or(old).unwrap_or(DEFAULT_PORT), "--port", super::tcp::bind_both),
    }
}

/// The address from the flag, from the terminal, or else `known_address`.
pub async fn choose_address(
    args: &SetupArgs,
    known_address: Option<String>,
    output: CommandOutput,
) -> Result<String, CliError> {
    let is_typed = args.address.is_none() && input::can_ask(output);
    until_valid(is_typed, async || {
        let address = match args.address.as_ref().or(known_address.as_ref()) {
            _ if is_typed => input::ask(ADDRESS_QUESTION, known_address.as_deref()).map_err(PromptError::Fatal)?,
            Some(address) => address.clone(),
            None => {
                return Err(CliError::usage("this machine has no network address").hint("Add --address HOST.").into());
            }
        };
        Ok(check_address(&address)?)
    })
    .await
}

/// Refuses an address to which no other machine could connect. It would be written into every token.
pub fn check_address(address: &str) -> Result<String, CliError> {
    let address = address.trim_matches(['[', ']']);
    let is_no_host = |ip: IpAddr| ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST;
    let hint = if ["y", "yes", "n", "no"].contains(&address.to_lowercase().as_str()) {
        "Give a name such as nas.lan. To accept the answer in brackets, press Enter."
    } else if address.parse().is_ok_and(is_no_host) {
        "Give the address that other machines connect to, such as nas.lan. The server listens on all interfaces."
    } else if !is_host(address) {
        "Give it without a scheme or a port, such as nas.lan. The port has its own flag, --port."
    } else {
        return Ok(address.into());
    };
    Err(CliError::usage(format!("{address:?} is not a host name or an IP address of a machine")).hint(hint))
}

/// The IPv4 address of the interface with the default route, or else of the first one that is up.
pub fn local_address() -> Option<String> {
    address_of_default_route().or_else(address_of_first_interface)
}

fn address_of_default_route() -> Option<String> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    // Connecting a UDP socket only chooses a route. Nothing is sent to this address, which is reserved for examples.
    socket.connect("192.0.2.1:9").ok()?;
    Some(socket.local_addr().ok()?.ip().to_string())
}

/// The first IPv4 address of an interface that is up, other than loopback.
fn address_of_first_interface() -> Option<String> {
    for interface in nix::ifaddrs::getifaddrs().ok()? {
        if interface.flags.contains(InterfaceFlags::IFF_UP)
            && let Some(address) = &interface.address
            && let Some(ipv4) = address.as_sockaddr_in()
            && !ipv4.ip().is_loopback()
        {
            return Some(ipv4.ip().to_string());
        }
    }
    None
}

/// Checks with `bind` that a port is free, and returns it, or a free one for port 0. The error advises `flag`.
pub fn free_port(
    port: u16,
    flag: &str,
    bind: impl FnOnce(std::net::SocketAddr) -> std::io::Result<std::net::SocketAddr>,
) -> Result<u16, CliError> {
    bind((std::net::Ipv6Addr::UNSPECIFIED, port).into()).map(|address| address.port()).map_err(|error| {
        CliError::invalid(format!("port {port} cannot be used: {error}"))
            .hint(format!("Stop the program that uses it, or choose another with {flag}."))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_must_name_one_machine() {
        for wrong in ["y", "Yes", "0.0.0.0", "::", "224.0.0.1", "255.255.255.255", "nas:7300"] {
            assert!(check_address(wrong).is_err(), "{wrong}");
        }
        for right in ["nas", "y.lan", "192.168.1.2", "::1"] {
            check_address(right).unwrap();
        }
    }
}
