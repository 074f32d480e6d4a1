//! The `orchestrator` command: adding, removing and listing orchestrators.

use actors_operator::{AdoptionCandidate, ClusterRoster};
use control::cluster_health::{
    quorum,
    redundancy::{SinglePointOfFailure, single_points},
};
use node_host::{human, text};
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::{choose, choose::PreviewJson},
    options::{
        args::{HomeArgs, RootChangeArgs, RootKeyArgs},
        value_parsers,
    },
    session::{OperatorSession, resumable_error},
    storage::storages,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    failure::Failure,
    record::{Orchestrator, StorageFlag},
    wire::NodeStatus,
};
use schemars::JsonSchema;
use serde::Serialize;

/// Add, remove and list orchestrators.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each variant's arguments carry its help")]
pub enum OrchestratorCommand {
    #[command(visible_alias = "invite", alias = "join")]
    Add(OrchestratorAddArgs),
    Remove(OrchestratorRemoveArgs),
    List(OrchestratorListArgs),
}

/// Runs an `orchestrator` subcommand.
pub async fn run(command: OrchestratorCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        OrchestratorCommand::Add(args) => {
            OperatorSession::with(&args.home, async |session| add(session, &args, output).await).await?
        }
        OrchestratorCommand::Remove(args) => {
            OperatorSession::with(&args.change.home, async |session| remove(session, &args, output).await).await?
        }
        OrchestratorCommand::List(args) => list(args, output).await?,
    }
    Ok(CommandExit::Success)
}

/// Add an orchestrator, or replace a lost one.
///
/// First run `nuthatch setup --join` on the new machine, which prints this command, or start a node with an empty data
/// directory, which prints its code. This command signs a new keyset with the root key and sends it to the node. The node then receives the
/// encrypted storage credentials and the ledger from the other orchestrators, and starts to vote.
///
/// With --replace, the node replaces another orchestrator in one step, and takes over its public address; without --yes
/// that only shows a preview. If the command is interrupted, run it again to resume.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<OrchestratorAddReport<'_>>>("\
Examples:
  nuthatch orchestrator add four=10.0.0.4:7300#k7qm-2xpa-nd4e-w6zt
  nuthatch orchestrator add three=10.0.0.9:7300#nn4t-yq6s-2bga-5ejz \\
    --replace three --yes"))]
pub struct OrchestratorAddArgs {
    /// The new node, with the code that it printed at startup. Write HOST:PORT,URL to give it a public address.
    #[arg(value_name = "[NAME=]HOST:PORT#CODE", value_parser = value_parsers::candidate)]
    candidate: AdoptionCandidate,
    /// The orchestrator that the new node replaces.
    #[arg(long, value_name = "NAME", value_parser = value_parsers::label)]
    replace: Option<String>,
    /// Make the replacement instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    root: RootKeyArgs,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct OrchestratorAddPlan<'a> {
    name: &'a str,
    address: &'a str,
    replaced: Option<&'a str>,
}

#[derive(Serialize, JsonSchema)]
struct OrchestratorAddReport<'a> {
    #[serde(flatten)]
    plan: OrchestratorAddPlan<'a>,
    node: String,
    key: String,
    keyset: u64,
    voters: usize,
}

async fn add(session: &OperatorSession, args: &OrchestratorAddArgs, output: CommandOutput) -> Result<(), CliError> {
    let _guard = session.home.lock()?;
    let candidate = &args.candidate;
    if let Some(name) = &args.replace {
        let roster = session.operator.roster().await?;
        // An interrupted attempt may have made the replacement already.
        let newcomer = session.operator.identify_candidate(candidate).await?;
        let has_joined = roster.keyset.orchestrators.iter().any(|node| node.key == newcomer.key);
        if !has_joined {
            let leaving = find_orchestrator(&roster, name)?;
            roster.check_removal(leaving, true)?;
            let would = [
                format!("remove {} ({}) from the cluster", text::escape_controls(&leaving.name), leaving.address),
                format!("add {} ({}) as its replacement", text::escape_controls(&candidate.name), candidate.address),
            ];
            let plan = OrchestratorAddPlan {
                name: &candidate.name,
                address: &candidate.address,
                replaced: Some(&leaving.name),
            };
            if !choose::proceed_or_preview(output, args.yes, &would, plan) {
                return Ok(());
            }
        }
    }
    let root = args.root.unlock(session)?;
    let changed =
        session.operator.add_orchestrator(candidate, args.replace.as_deref(), &root).await.map_err(resumable_error)?;
    let node = &changed.node;
    let name = text::escape_controls(&changed.node.name);
    output.note(&format!("Signed keyset {}. Waiting for {name} to catch up and vote ...", changed.keyset));
    let roster = session.operator.await_roster_change().await.map_err(resumable_error)?;
    let voters = roster.voters().len();
    let replaced = changed.replaced.as_ref().map(|node| node.name.as_str());
    let report = OrchestratorAddReport {
        plan: OrchestratorAddPlan { name: &node.name, address: &node.address, replaced },
        node: node.id().to_string(),
        key: node.key.to_string(),
        keyset: changed.keyset,
        voters,
    };
    output.result(report, || match replaced {
        Some(replaced) => {
            format!("Replaced {} with {name}. {}", text::escape_controls(replaced), cluster_size_text(voters))
        }
        None => format!("Added {name}. {}", cluster_size_text(voters)),
    });
    if let Some(address) = node.public_address()
        && let Err(failure) = session.operator.test_tunnel(node.key, &address).await
    {
        output.note(&format!(
            "Warning: {name} did not answer at its public address {address} ({}). Check that this address leads to \
             the new node's `tcp_listen`.",
            text::escape_controls(&failure.message)
        ));
    }
    if voters == 2 {
        output.note_verbatim(&format!(
            "Note: With two orchestrators, backups stop while either is down. Add a third: run {} on another machine, \
             and then the command that it prints.",
            command!("nuthatch setup --join").as_written()
        ));
    } else if voters > 2 && voters.is_multiple_of(2) {
        output.note(&format!(
            "Note: {voters} orchestrators tolerate {}, the same as {}. With {}, the cluster would tolerate {}.",
            human::counted(quorum::tolerated_failures(voters) as u64, "failure"),
            voters - 1,
            voters + 1,
            quorum::tolerated_failures(voters + 1)
        ));
    }
    if voters > 2 {
        // The node has been added, so a failure here only costs the advice.
        if let Ok(storages) = storages(session).await {
            for point in &single_points(&roster.view(), &storages) {
                output.note(&single_point_advice(point));
            }
        }
        output.note(&format!(
            "Run {} to see whether an orchestrator can be stopped.",
            command!("nuthatch cluster status")
        ));
    }
    if let Some(removed) = &changed.replaced {
        output.note(&credential_advice(session, removed).await);
    }
    Ok(())
}

fn single_point_advice(point: &SinglePointOfFailure) -> String {
    let cure = match point {
        SinglePointOfFailure::Orchestrators { .. } => "Run each orchestrator on a machine of its own.",
        SinglePointOfFailure::Storage { .. } => {
            "docs/fleet/three-machines.md shows how to move to a storage on three machines."
        }
    };
    format!("Note: Backups still depend on {}. {cure}", text::escape_controls(&point.to_string()))
}

/// Remove an orchestrator, whether it is running or not.
///
/// The command is refused if the remaining orchestrators would have no quorum, so remove dead orchestrators before
/// live ones. A removed node stops serving clients; it can be added again with an empty data directory.
///
/// This needs the root key. Without --yes it only shows a preview.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<OrchestratorRemoveReport<'_>>>("\
Examples:
  nuthatch orchestrator remove three
  nuthatch orchestrator remove three --yes"))]
pub struct OrchestratorRemoveArgs {
    /// The orchestrator's name, address or id prefix.
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    change: RootChangeArgs,
}

#[derive(Serialize, JsonSchema)]
struct NodeIdentityJson<'a> {
    name: &'a str,
    address: &'a str,
    node: String,
}

impl<'a> NodeIdentityJson<'a> {
    fn of(node: &'a Orchestrator) -> Self {
        Self { name: &node.name, address: &node.address, node: node.id().to_string() }
    }
}

#[derive(Serialize, JsonSchema)]
struct OrchestratorRemoveReport<'a> {
    acted: bool,
    #[serde(flatten)]
    identity: NodeIdentityJson<'a>,
    keyset: u64,
    voters: usize,
}

async fn remove(
    session: &OperatorSession,
    args: &OrchestratorRemoveArgs,
    output: CommandOutput,
) -> Result<(), CliError> {
    let _guard = session.home.lock()?;
    let roster = session.operator.roster().await?;
    let leaving = find_orchestrator(&roster, &args.name)?;
    roster.check_removal(leaving, false)?;
    let others = roster.keyset.orchestrators.iter().filter(|node| node.key != leaving.key);
    let name = text::escape_controls(&leaving.name);
    let others = others.map(|node| node.name.as_str()).collect::<Vec<_>>();
    let would = [
        format!("remove {name} ({}) from the cluster, so that it stops serving clients", leaving.address),
        format!(
            "leave {}: {}",
            human::counted(others.len() as u64, "orchestrator"),
            text::escape_controls(&others.join(", "))
        ),
    ];
    if !choose::proceed_or_preview(output, args.change.yes, &would, NodeIdentityJson::of(leaving)) {
        return Ok(());
    }
    let root = args.change.root.unlock(session)?;
    let changed = session.operator.remove_orchestrator(&leaving.name, &root).await.map_err(resumable_error)?;
    let voters = session.operator.await_roster_change().await.map_err(resumable_error)?.voters().len();
    let report = OrchestratorRemoveReport {
        acted: true,
        identity: NodeIdentityJson::of(&changed.node),
        keyset: changed.keyset,
        voters,
    };
    output.result(report, || format!("Removed {name}. {}", cluster_size_text(voters)));
    output.note(&credential_advice(session, leaving).await);
    if quorum::tolerated_failures(voters) == 0 {
        output.note("Note: With fewer than three orchestrators, backups stop while any one of them is down.");
    }
    Ok(())
}

fn cluster_size_text(voters: usize) -> String {
    format!("The cluster now has {}.", human::counted(voters as u64, "voting orchestrator"))
}

async fn credential_advice(session: &OperatorSession, removed: &Orchestrator) -> String {
    let all_storages = storages(session).await.unwrap_or_default();
    let locations: Vec<_> = all_storages.iter().flat_map(|storage| storage.locations()).collect();
    if !locations.is_empty() && locations.iter().all(|location| location.storage.has_flag(StorageFlag::Role)) {
        let name = text::escape_controls(&removed.name);
        return format!("The old {name} has no storage key, but its machine can use the role until you withdraw that.");
    }
    format!(
        "{} still has the storage credentials. If its disk may be in other hands, create new credentials at the \
         storage and set them with {}.",
        text::escape_controls(&removed.name),
        command!("nuthatch storage add --adopt")
    )
}

fn find_orchestrator<'a>(roster: &'a ClusterRoster, name: &str) -> Result<&'a Orchestrator, CliError> {
    roster.find(name).ok_or_else(|| {
        CliError::not_found(format!("there is no orchestrator {name:?}"))
            .hint(format!("Run {} to see them all.", command!("nuthatch orchestrator list")))
    })
}

/// List the orchestrators and their state.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<OrchestratorListReport<'_>>("\
Example:
  nuthatch orchestrator list"))]
pub struct OrchestratorListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct OrchestratorListReport<'a> {
    keyset: u64,
    orchestrators: Vec<OrchestratorJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct OrchestratorJson<'a> {
    #[serde(flatten)]
    identity: NodeIdentityJson<'a>,
    key: String,
    reachable: bool,
    voter: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    applied: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

async fn list(args: OrchestratorListArgs, output: CommandOutput) -> Result<(), CliError> {
    let roster = OperatorSession::with(&args.home, async |session| Ok(session.operator.roster().await?)).await?;
    let voters = roster.voters();
    let listed = roster.nodes.iter().map(|(node, status)| OrchestratorJson {
        identity: NodeIdentityJson::of(node),
        key: node.key.to_string(),
        reachable: status.is_ok(),
        voter: voters.contains(&node.id()),
        leader: status.as_ref().ok().map(|status| status.leader == Some(node.voter)),
        applied: status.as_ref().ok().map(|status| status.applied),
        error: status.as_ref().err().map(|failure| failure.message.as_str()),
    });
    output.result(
        OrchestratorListReport { keyset: roster.keyset_record.version().keyset, orchestrators: listed.collect() },
        || {
            let mut rows = vec![["NAME", "ADDRESS", "STATE", "KEY"].map(String::from).to_vec()];
            rows.extend(roster.nodes.iter().map(|(node, status)| {
                let state = state_word(node, status, voters.contains(&node.id()));
                vec![node.name.clone(), node.address.clone(), state.into(), node.key.to_string()]
            }));
            human::columns(&rows, &[])
        },
    );
    Ok(())
}

/// An orchestrator's state, for a table.
pub fn state_word(node: &Orchestrator, status: &Result<NodeStatus, Failure>, is_voter: bool) -> &'static str {
    match status {
        Err(_) => "unreachable",
        Ok(_) if !is_voter => "catching up",
        Ok(status) if status.leader == Some(node.voter) => "leader",
        Ok(status) if status.leader.is_none() => "no quorum",
        Ok(_) => "follower",
    }
}
