//! The `cluster set-public` command.

use actors_operator::{ClusterRoster, check_public_address_is_free};
use control::network::addresses;
use node_host::text;
use node_s3::client::S3Storages;
use node_session::{
    command,
    error::CliError,
    options::{
        args::{HomeArgs, RootKeyArgs},
        value_parsers,
    },
    session::{OperatorSession, resumable_error},
    storage::{find_among, storages},
    terminal::{json_help, output::CommandOutput},
};
use protocol::record::{Orchestrator, Storage, TunnelUrl};
use schemars::JsonSchema;
use serde::Serialize;

/// Add a public address for machines that leave the local network.
///
/// Clients prefer the first address, and use the public one when only that answers. They learn it when they next
/// connect, and new tokens contain it. The orchestrator must have `tcp_listen` in its configuration. Each orchestrator
/// needs a port or a path of its own.
///
/// With HOST:PORT, a built-in storage on the orchestrator's machine gets the same address, which needs `tcp_storage`
/// too. `nuthatch setup` writes both settings. This command needs the root key.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SetPublicReport>("\
Examples:
  nuthatch cluster set-public home.example.org:443
  nuthatch cluster set-public https://example.org/one --orchestrator one
  nuthatch cluster set-public --remove"))]
pub struct SetPublicArgs {
    /// HOST:PORT of a forwarded port, or the URL of a reverse proxy.
    #[arg(value_name = "ADDRESS", required_unless_present = "remove", value_parser = value_parsers::tunnel_url)]
    address: Option<TunnelUrl>,
    /// The orchestrator, if the cluster has several.
    #[arg(long, value_name = "NAME")]
    orchestrator: Option<String>,
    /// The storage, if it is not the built-in one on the orchestrator's machine.
    #[arg(long, value_name = "NAME")]
    storage: Option<String>,
    /// The storage's public address, if it has its own forwarded port.
    #[arg(long, value_name = "HOST:PORT", value_parser = value_parsers::address)]
    storage_address: Option<String>,
    /// Remove the public addresses of the orchestrator and the storage.
    #[arg(long, conflicts_with_all = ["address", "storage_address"])]
    remove: bool,
    #[command(flatten)]
    root: RootKeyArgs,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct SetPublicReport {
    orchestrator: String,
    address: Option<String>,
    storage: Option<String>,
    storage_address: Option<String>,
    /// The reasons why clients outside may not get through.
    warnings: Vec<String>,
}

pub(super) async fn run(args: SetPublicArgs, output: CommandOutput) -> Result<(), CliError> {
    let report =
        OperatorSession::with(&args.home, async |session| Box::pin(set_public_addresses(session, &args)).await).await?;
    let line = |kind: &str, name: &str, address: &Option<String>| match address {
        Some(address) => format!("The {kind} {} has the public address {address}.", text::escape_controls(name)),
        None => format!("The {kind} {} has no public address.", text::escape_controls(name)),
    };
    output.result(&report, || {
        let mut lines = vec![line("orchestrator", &report.orchestrator, &report.address)];
        lines.extend(report.storage.iter().map(|name| line("storage", name, &report.storage_address)));
        lines.join("\n")
    });
    for warning in &report.warnings {
        output.note(&format!("Warning: {}", text::escape_controls(warning)));
    }
    Ok(())
}

/// Sets or removes the public addresses of an orchestrator and its storage. An address that fails its test is still
/// saved, with a warning.
async fn set_public_addresses(session: &OperatorSession, args: &SetPublicArgs) -> Result<SetPublicReport, CliError> {
    let _guard = session.home.lock()?;
    let operator = &session.operator;
    let roster = operator.roster().await?;
    let node = choose_orchestrator(&roster, args.orchestrator.as_deref())?;
    let others = roster.keyset.orchestrators.iter().filter(|other| other.key != node.key);
    check_public_address_is_free(args.address.as_ref(), others)?;
    let all_storages = storages(session).await?;
    // The keyset keeps the first address of a server that has been opened or moved since.
    let mut own_addresses = vec![node.address.clone()];
    if roster.nodes.len() == 1 {
        own_addresses.extend(operator.trust().addresses);
    }
    let storage = choose_storage(&all_storages, &own_addresses, args)?;
    if node.public_address() != args.address {
        let root = args.root.unlock(session)?;
        operator.set_public_address(&roster, node.key, args.address.as_ref(), &root).await.map_err(resumable_error)?;
    }
    let mut report = SetPublicReport {
        orchestrator: node.name.clone(),
        address: args.address.as_ref().map(ToString::to_string),
        storage: storage.as_ref().map(|storage| storage.name.clone()),
        storage_address: None,
        warnings: Vec::new(),
    };
    if let Some(address) = &args.address
        && let Err(failure) = operator.test_tunnel(node.key, address).await
    {
        report.warnings.push(failed_test_warning("orchestrator", &failure.message, "`tcp_listen`"));
    }
    let Some(storage) = storage else {
        let is_local_only =
            |storage: &Storage| !storage.ca_certificates.is_empty() && storage.public_address().is_none();
        if !args.remove && all_storages.iter().any(is_local_only) {
            let advice = "Clients outside must reach the storage too. Add --storage NAME --storage-address HOST:PORT.";
            report.warnings.push(advice.into());
        }
        return Ok(report);
    };
    let orchestrator_address = args.address.as_ref().filter(|url| url.is_direct()).map(|url| url.authority.clone());
    let current_address = if args.remove { None } else { storage.public_address() };
    // The storage's address follows the orchestrator's only if the two shared one before.
    let previous_orchestrator_address = node.public_address().map(|url| url.authority);
    let own_address = current_address
        .clone()
        .filter(|current_address| Some(current_address) != previous_orchestrator_address.as_ref());
    // The option wins, then an address of the storage's own, then the orchestrator's new one.
    report.storage_address = args.storage_address.clone().or(own_address).or(orchestrator_address).or(current_address);
    if report.storage_address != storage.public_address() {
        operator
            .set_public_storage_address(storage.clone(), report.storage_address.as_deref())
            .await
            .map_err(resumable_error)?;
    }
    if let Some(address) = &report.storage_address {
        let s3 = S3Storages::new(session.env().clock.clone(), session.env().blocking.clone());
        if let Err(reason) = s3.test_public_address(&storage, address).await {
            report.warnings.push(failed_test_warning("storage", &reason, "`tcp_storage` or --storage-address"));
        }
    } else if !args.remove {
        report.warnings.push("Clients outside must reach the storage too. Add --storage-address HOST:PORT.".into());
    }
    Ok(report)
}

fn failed_test_warning(kind: &str, reason: &str, setting: &str) -> String {
    format!(
        "The {kind} did not answer at its public address ({reason}). Check the forwarding and {setting}. Some routers \
         forward only connections that come from outside."
    )
}

/// The named orchestrator, or else the only one. It is the keyset's entry, which has its original address.
fn choose_orchestrator<'a>(roster: &'a ClusterRoster, name: Option<&str>) -> Result<&'a Orchestrator, CliError> {
    let orchestrators = &roster.keyset.orchestrators[..];
    let chosen = match (name, orchestrators) {
        (None, [only]) => Ok(only),
        (None, _) => Err(CliError::usage("each orchestrator has its own public address: name one with --orchestrator")),
        (Some(name), _) => roster
            .find(name)
            .and_then(|named| orchestrators.iter().find(|node| node.key == named.key))
            .ok_or_else(|| CliError::not_found(format!("there is no orchestrator {name:?}"))),
    };
    chosen.map_err(|error| error.hint(format!("Run {} to see them all.", command!("nuthatch orchestrator list"))))
}

/// The named storage, or else the one that has its own CA and is on the host of one of the orchestrator's addresses.
fn choose_storage(
    storages: &[Storage],
    own_addresses: &[String],
    args: &SetPublicArgs,
) -> Result<Option<Storage>, CliError> {
    if let Some(name) = &args.storage {
        let storage = find_among(storages, name)?;
        if !storage.endpoint.starts_with("https://") {
            return Err(CliError::invalid(format!(
                "the storage {name:?} uses plain HTTP, and a public address needs TLS"
            ))
            .hint(format!("Give it a certificate, and update it with {}.", command!("nuthatch storage add --adopt"))));
        }
        return Ok(Some(storage.clone()));
    }
    let host = |address: &str| TunnelUrl::parse(address).map(|url| url.host().to_owned());
    let hosts: Vec<_> = own_addresses.iter().flat_map(|list| addresses::split_list(list)).map(host).collect();
    let is_built_in_here =
        |storage: &&Storage| !storage.ca_certificates.is_empty() && hosts.contains(&host(&storage.endpoint));
    let mut local = storages.iter().filter(is_built_in_here);
    match (local.next(), local.next()) {
        (Some(only), None) => Ok(Some(only.clone())),
        (None, _) if args.storage_address.is_none() => Ok(None),
        _ => Err(CliError::usage("it is not clear which storage gets the public address: name it with --storage")
            .hint(format!("Run {} to see them all.", command!("nuthatch storage list")))),
    }
}
