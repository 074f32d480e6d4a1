//! The `cluster rebuild` command, and the steps that `setup` shares with it.
//!
//! The remains are the state that is read from the storage: the newest ledger backup and the snapshots made after it.

mod advice;
mod other_locations;

use std::path::{Path, PathBuf};

use actors_net::TrustAnchors;
use actors_operator::{AdoptionCandidate, RebuildExclusions, RebuiltCluster, RecoveredCluster};
use env::Env;
use node_host::{human, text};
use node_session::{
    command,
    error::{CliError, CommandExit},
    home::OperatorHome,
    keys::root::{self, RootKeyCopy},
    lookup::{choose, choose::PreviewJson},
    options::{args::RootChangeArgs, value_parsers},
    real_env::RealEnv,
    session::operator_env,
    storage::{args::StorageLocationArgs, read_location},
    terminal::{json_help, output::CommandOutput},
};
use protocol::{crypto::sign::Signer, names::ObjectName, record::Storage};
use schemars::JsonSchema;
use serde::Serialize;

pub use self::{
    advice::{print_client_steps, print_findings, print_next_steps},
    other_locations::refuse_stale,
};

/// Rebuild a cluster from its storage after all orchestrators are lost.
///
/// Orchestrators back up the ledger to every storage, encrypted for the root key. This command reads the newest ledger
/// backup and the snapshots made after it, and adopts nodes with empty data directories as the new orchestrators.
/// Clients continue if they find them at the old addresses. Unused tokens become invalid.
///
/// If the address is that of a copy, the copy becomes the primary and the old primary is dropped. Snapshots that had not
/// been copied are forgotten. The command compares the storage's other locations, and stops if one has newer snapshots.
///
/// Give a new credential for the storage and disable the old one, because it is on the disks of the lost orchestrators.
///
/// For a cluster with one server, `nuthatch setup --root-key` does this and also sets the server up.
///
/// Without --yes this only shows a preview. If it is interrupted, run it again to resume. Exit code 3 if some
/// snapshots cannot be read.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<ClusterRebuildReport<'_>>>("\
Example:
  nuthatch cluster rebuild --endpoint https://s3.example.org \\
    --bucket backups --prefix fleet --credentials-file new-credentials \\
    --orchestrator a=10.0.0.1:7300#k7qm-2xpa-nd4e-w6zt \\
    --orchestrator b=10.0.0.2:7300#3vha-7mqe-cx2k-pr5w \\
    --orchestrator c=10.0.0.3:7300#nn4t-yq6s-2bga-5ejz"))]
pub struct ClusterRebuildArgs {
    /// A node to adopt as an orchestrator. Can be repeated.
    #[arg(long = "orchestrator", value_name = "[NAME=]HOST:PORT#CODE", required_unless_present = "rehearse")]
    #[arg(value_parser = value_parsers::candidate)]
    orchestrators: Vec<AdoptionCandidate>,
    #[command(flatten)]
    location: StorageLocationArgs,
    /// The recovery sheet, a copy of root.json, or - to type the key from the sheet. Use this to recreate the operator's
    /// directory if that is lost too.
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    /// Leave out another storage that is also lost, or another location of this storage, which then leaves the cluster
    /// and keeps its objects. Can be repeated.
    #[arg(long, value_name = "NAME")]
    without: Vec<String>,
    /// Ignore the ledger backup with this name. Can be repeated.
    #[arg(long, value_name = "NAME", value_parser = parse_ledger_backup)]
    skip_backup: Vec<ObjectName>,
    /// Only test that the cluster could be rebuilt from this location. This needs no new orchestrator, works while the
    /// cluster runs, and writes nothing to the storage.
    #[arg(long, conflicts_with_all = ["orchestrators", "yes"])]
    rehearse: bool,
    #[command(flatten)]
    change: RootChangeArgs,
}

/// Parses the name of a ledger backup, with or without its prefix in the storage.
fn parse_ledger_backup(text: &str) -> Result<ObjectName, String> {
    let name = text.rsplit('/').next().unwrap_or(text);
    name.parse().map_err(|_| {
        format!(
            "{text:?} is not a backup's name: {} shows the names",
            command!("nuthatch cluster rebuild").as_written()
        )
    })
}

/// A rebuild in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct RebuildPlanJson<'a> {
    backup_ms: u64,
    backup: String,
    backup_author: &'a str,
    backup_keyset: u64,
    known_keyset: u64,
    incarnation: u32,
    moved: Option<String>,
    promoted: Option<String>,
    absent: Vec<String>,
    /// The listed snapshots that have files which a rewrite had removed.
    unerased: Vec<String>,
    clients: usize,
    snapshots: usize,
    later: usize,
    unknown: &'a [String],
    succeeded: &'a [String],
    damaged: &'a [String],
    skipped: &'a [String],
    not_compared: Vec<&'a str>,
}

impl<'a> RebuildPlanJson<'a> {
    /// Describes the rebuild from these remains.
    pub fn of(remains: &'a RecoveredCluster, known_keyset: u64) -> Self {
        Self {
            backup_ms: remains.backed_up_at.0,
            backup: remains.backup_name.to_string(),
            backup_author: &remains.author,
            backup_keyset: remains.keyset.0,
            known_keyset,
            incarnation: remains.incarnation,
            moved: remains.moved_storage.as_ref().map(storage_address),
            promoted: remains.promoted_storage.as_ref().map(|storage| storage.primary().storage.name),
            absent: remains.absent_snapshots.iter().map(|snapshot| snapshot.id.to_string()).collect(),
            unerased: remains.listed_originals().iter().map(|snapshot| snapshot.id.to_string()).collect(),
            clients: remains.client_count(),
            snapshots: remains.snapshot_count(),
            later: remains.later_snapshots,
            unknown: &remains.unknown_clients,
            succeeded: &remains.rekeyed_clients,
            damaged: &remains.damaged_commits,
            skipped: &remains.skipped_backups,
            not_compared: other_locations::uncompared_copies(remains)
                .map(|other| other.location.storage.name.as_str())
                .collect(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct ClusterRebuildReport<'a> {
    acted: bool,
    #[serde(flatten)]
    plan: RebuildPlanJson<'a>,
    keyset: u64,
    voters: usize,
}

pub(super) async fn run(args: ClusterRebuildArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let path = args.change.home.path()?;
    let real_env = operator_env(&path).await?;
    let result = rebuild(&real_env, &args, output).await;
    real_env.close().await;
    result
}

/// Checks that the cluster is lost, and reads its remains from the storage. It then rehearses, previews or carries out
/// the rebuild.
async fn rebuild(
    real_env: &RealEnv,
    args: &ClusterRebuildArgs,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let env = real_env.env();
    let home = OperatorHome::of(real_env.env());
    let _guard = home.lock()?;
    let (storage, credential) = read_location(&args.location.endpoint, &args.location.options, "the storage").await?;
    if args.root_key.is_none() {
        // Fail before prompting for a passphrase.
        home.admin_key_and_cluster()?;
    }
    let passphrase = args.change.root.passphrase()?;
    let root_copy = args.root_key.as_ref().map(|file| RootKeyCopy::open(&home, file, &passphrase, &[])).transpose()?;
    let (root, trust) = match &root_copy {
        Some(root_copy) => (&root_copy.root, root_copy.trust.clone()),
        None => (&home.open_root_key(&passphrase)?, home.admin_key_and_cluster()?.1.trust()?),
    };

    // A preview or a refusal must leave no admin key behind, and any key can find a surviving orchestrator.
    let probe_seed = home.admin_key_and_cluster().map_or_else(|_| env.rng.array::<32>(), |(seed, _)| *seed);
    if !args.rehearse {
        require_cluster_lost(env, probe_seed, &trust).await?;
    }
    let without = RebuildExclusions { storages: args.without.clone(), backups: args.skip_backup.clone() };
    let remains = RecoveredCluster::read(env, &storage, &credential, root, &without, &trust).await?;
    let exit = if remains.damaged_commits.is_empty() { CommandExit::Success } else { CommandExit::FileErrors };
    if args.rehearse {
        rehearse(&remains, &trust, output)?;
        return Ok(exit);
    }

    // The storage may know of addresses that this directory has not learned.
    let mut unchecked_addresses = remains.lost_addresses();
    unchecked_addresses.retain(|entry| !trust.addresses.contains(entry));
    require_cluster_lost(env, probe_seed, &TrustAnchors { addresses: unchecked_addresses, ..trust.clone() }).await?;
    refuse_stale(&remains, "--endpoint")?;

    let plan = RebuildPlanJson::of(&remains, trust.keyset_floor);
    let names: Vec<&str> = args.orchestrators.iter().map(|orchestrator| orchestrator.name.as_str()).collect();
    let would = [describe_steps(&remains, &names), describe_storage_changes(&remains)].concat();
    let print_advice = || {
        print_findings(&remains, output);
        print_next_steps(&remains, trust.keyset_floor, output);
        advice::print_disk_advice(&remains, output);
    };
    if !choose::proceed_or_preview(output, args.change.yes, &would, &plan) {
        print_advice();
        return Ok(exit);
    }

    let home_path = args.change.home.path()?;
    let rebuilt =
        carry_out(env, &home_path, &remains, &args.orchestrators, (root, root_copy.as_ref()), &trust, output).await?;
    let keyset = rebuilt.roster.keyset_record.version().keyset;
    let voters = rebuilt.roster.voters().len();
    output.result(ClusterRebuildReport { acted: true, plan, keyset, voters }, || {
        format!(
            "Rebuilt the cluster {:?} as of {}, with {}, {} and {}.",
            remains.keyset.1.name,
            human::time(remains.backed_up_at),
            human::counted(voters as u64, "orchestrator"),
            human::counted(remains.client_count() as u64, "client"),
            human::counted(remains.snapshot_count() as u64, "snapshot"),
        )
    });
    print_advice();
    Ok(exit)
}

/// Adopts the candidates, and imports the remains. With `root_copy`, it also creates the operator's
/// directory at `home_path`, whose disk `env` has.
pub async fn carry_out(
    env: &Env,
    home_path: &Path,
    remains: &RecoveredCluster,
    candidates: &[AdoptionCandidate],
    (root, root_copy): (&Signer, Option<&RootKeyCopy>),
    trust: &TrustAnchors,
    output: CommandOutput,
) -> Result<RebuiltCluster, CliError> {
    let home = OperatorHome::of(env);
    if let Some(root_copy) = root_copy {
        root_copy.create_home(env, home_path, &root::default_admin_name())?;
    }
    let (admin_seed, _) = home.admin_key_and_cluster()?;
    let rebuilt = remains
        .rebuild(env, candidates, root, (*admin_seed, &home.admin_name()?), trust)
        .await
        .map_err(|failure| CliError::from(failure).hint("Run the same command again to resume."))?;
    if let Some(root_copy) = root_copy {
        home.put_root_key(&root_copy.encrypted)?;
    }
    home.save_cluster(&remains.keyset.1.name, &rebuilt.trust)?;

    let operator = actors_operator::Operator::new(env, *admin_seed, rebuilt.trust.clone())?;
    for (repository, options) in remains.pruning_to_resume() {
        let refusal = if remains.is_safe_to_prune() {
            let enabled = operator.order_prune(repository, protocol::replicated::PruneAction::Enable(options)).await;
            enabled.err().map(|failure| failure.to_string())
        } else {
            Some("the cluster may not know all backups".into())
        };
        if let Some(reason) = refusal {
            let enable = command!("nuthatch storage prune --enable");
            output.note(&format!(
                "Note: Pruning stays off: {reason}. Once the lost machines have their files, run {enable}."
            ));
        }
    }
    operator.close().await;
    Ok(rebuilt)
}

/// Imports the recovered state into a ledger in memory, and says what a rebuild would have.
fn rehearse(remains: &RecoveredCluster, trust: &TrustAnchors, output: CommandOutput) -> Result<(), CliError> {
    remains.rehearse(trust)?;
    let plan = RebuildPlanJson::of(remains, trust.keyset_floor);
    output.result(ClusterRebuildReport { acted: false, plan, keyset: remains.keyset.0, voters: 0 }, || {
        format!(
            "The cluster {:?} can be rebuilt from this location as of {}, with {} and {}. Nothing was changed.\n\
             To test the data too, run {} with --from-storage and a recovery kit.",
            remains.keyset.1.name,
            human::time(remains.backed_up_at),
            human::counted(remains.client_count() as u64, "client"),
            human::counted(remains.snapshot_count() as u64, "snapshot"),
            command!("nuthatch verify --read-data").as_written()
        )
    });
    print_findings(remains, output);
    Ok(())
}

/// Fails if an orchestrator of the cluster still answers at one of the addresses of `trust`.
pub async fn require_cluster_lost(env: &Env, admin_seed: [u8; 32], trust: &TrustAnchors) -> Result<(), CliError> {
    let Some(address) = actors_operator::find_surviving_orchestrator(env, admin_seed, trust).await? else {
        return Ok(());
    };
    Err(CliError::invalid(format!("the orchestrator at {address} is still running, so this cluster is not lost")).hint(
        format!(
            "Replace lost orchestrators with {}; if you are not an admin, run {} first. If the remaining \
             orchestrators can never regain a quorum, stop them and try again. If an interrupted rebuild started this \
             one, the rebuild has finished: run {}. To practice a rebuild, use --rehearse in place of --orchestrator.",
            command!("nuthatch orchestrator add NAME=HOST:PORT#CODE --replace NAME"),
            command!("nuthatch admin recover"),
            command!("nuthatch cluster status")
        ),
    ))
}

/// The preview of a rebuild on the orchestrators with these names.
pub fn describe_steps(remains: &RecoveredCluster, names: &[&str]) -> Vec<String> {
    let mut would = vec![
        format!(
            "rebuild the cluster as of {}, with {} and {}, as incarnation {}",
            human::time(remains.backed_up_at),
            human::counted(remains.client_count() as u64, "client"),
            human::counted(remains.snapshot_count() as u64, "snapshot"),
            remains.incarnation
        ),
        format!(
            "trust the ledger backup {}, written by {}",
            remains.backup_name,
            text::escape_controls(&remains.author)
        ),
        format!(
            "use the policies as of {} (revision {}); {} names each machine that then backs up less",
            human::time(remains.backed_up_at),
            remains.policy_revision(),
            command!("nuthatch status")
        ),
        format!("make these its only orchestrators: {}", text::escape_controls(&names.join(", "))),
        "invalidate all unused tokens".into(),
    ];
    if !remains.prune_schedules.is_empty() && remains.is_safe_to_prune() {
        would.push("turn weekly pruning on, as it was".into());
    }
    for location in &remains.excluded_locations {
        would.push(format!("remove {:?} from the cluster, and leave its objects as they are", location.storage.name));
    }
    if !remains.absent_snapshots.is_empty() {
        would.push(format!(
            "forget {} that this location lacks",
            human::counted(remains.absent_snapshots.len() as u64, "snapshot")
        ));
    }
    if remains.later_snapshots > 0 {
        let later = human::counted(remains.later_snapshots as u64, "snapshot");
        would.push(format!("import {later} made after the ledger backup, as found in the storage"));
    }
    would
}

/// The preview of the changes to the storage that was read.
pub fn describe_storage_changes(remains: &RecoveredCluster) -> Vec<String> {
    let mut would = Vec::new();
    if let Some(moved) = &remains.moved_storage {
        let name = text::escape_controls(&moved.name);
        let location = storage_address(moved);
        would.push(format!("change the address of the storage {name} to {}", text::escape_controls(&location)));
    }
    if let Some(storage) = &remains.storage_with_new_ca {
        let ca = if storage.ca_certificates.is_empty() { "their system's CAs" } else { "the given CA" };
        would.push(format!("make all machines trust {ca} for the storage {}", text::escape_controls(&storage.name)));
    }
    if let Some(storage) = &remains.promoted_storage {
        let copy = storage.primary().storage.name;
        let name = &storage.name;
        would.push(format!("make the copy {copy:?} the primary of the storage {name:?}, and drop the old primary"));
    }
    if remains.promoted_storage.is_some() {
        would.push("take the copies away from the old orchestrators for good; --rehearse is for practice".into());
    }
    would
}

fn storage_address(storage: &Storage) -> String {
    format!("{}/{}/{}", storage.endpoint, storage.bucket, storage.prefix)
}
