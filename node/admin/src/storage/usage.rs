//! `storage usage`, which shows the space that each domain and client uses.

use control::prune::repack_download_bytes;
use node_host::human;
use node_session::{
    error::{CliError, ErrorCode},
    options::args::HomeArgs,
    render::space::{self, SpaceJson},
    session::OperatorSession,
    settings::units,
    storage::{find_among, pruning::StorageUsageJson, storages},
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    ids::RepositoryId,
    replicated::{PruneAction, PruneOptions, Usage},
    wire::{self, DomainPruning, NamedUsage, StorageHealth, StoragePruning},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::prune::{fetch_pruning, follow_progress};

/// Show the space used by each domain and client, and how much a prune would free.
///
/// The leader measures the usage, which reads all directories and the table of each new pack. In a storage with
/// --allow-archive, it reads the index instead of the tables.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<StorageUsageReport>("\
Examples:
  nuthatch storage usage
  nuthatch storage usage main --capacity 2TB"))]
pub struct StorageUsageArgs {
    /// The storage. Default: the only one.
    name: Option<String>,
    /// Show the last measurement instead of making a new one. This is always the case for non-admins.
    #[arg(long)]
    cached: bool,
    /// State how much the storage may hold, to get a gauge and warnings for a bucket. `none` withdraws it.
    #[arg(long, value_name = "SIZE", value_parser = parse_capacity)]
    capacity: Option<CapacityArg>,
    #[command(flatten)]
    home: HomeArgs,
}

/// A size in bytes, or `none`.
#[derive(Debug, Clone, Copy)]
struct CapacityArg(Option<u64>);

fn parse_capacity(text: &str) -> Result<CapacityArg, String> {
    Ok(CapacityArg(if text.eq_ignore_ascii_case("none") { None } else { Some(positive_size(text)?) }))
}

/// Parses a size that is not zero.
pub(super) fn positive_size(text: &str) -> Result<u64, String> {
    match units::parse_size(text)? {
        0 => Err("the size must be greater than zero, such as 500GB".into()),
        bytes => Ok(bytes),
    }
}

#[derive(Serialize, JsonSchema)]
struct StorageUsageReport {
    #[serde(flatten)]
    storage: StorageUsageJson,
    clients: Vec<ClientUsageJson>,
    space: Option<SpaceJson>,
}

#[derive(Serialize, JsonSchema)]
struct ClientUsageJson {
    name: String,
    client: String,
    domain: String,
    bytes_own: u64,
    bytes_shared: u64,
    quota: Option<u64>,
}

pub async fn run(args: StorageUsageArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let storage = fetch_pruning(session, args.name.as_deref()).await?;
        if let Some(CapacityArg(bytes)) = args.capacity {
            if current_space(session, storage.repository).await?.is_none() {
                return Err(
                    CliError::invalid("the orchestrators are too old to watch a capacity").hint("Upgrade them.")
                );
            }
            let record = find_among(&storages(session).await?, &storage.repository.to_string())?.clone();
            session.operator.set_capacity(record, bytes).await?;
        }
        let options = (!args.cached).then(|| storage.schedule.unwrap_or_default());
        print_usage(session, storage, options, output).await
    })
    .await
}

/// Shows the usage. With `options` it is measured anew, with what a run of those options would free.
pub(super) async fn print_usage(
    session: &OperatorSession,
    mut storage: StoragePruning,
    options: Option<PruneOptions>,
    output: CommandOutput,
) -> Result<(), CliError> {
    if let Some(options) = options {
        match measure(session, storage.repository, options, output).await {
            Err(error) if error.code == ErrorCode::Denied => {
                output.note("Only an admin can start a new measurement. These figures are from the last one.")
            }
            measured => storage = measured?,
        }
    }
    let mut clients = session.operator.usage(storage.repository).await?;
    clients.sort_by_key(|client| std::cmp::Reverse(client.usage.own.saturating_add(client.usage.shared)));
    let health = current_space(session, storage.repository).await?;
    let report = StorageUsageReport {
        storage: StorageUsageJson::new(&storage),
        clients: clients.iter().map(client_json).collect(),
        space: health.as_ref().map(SpaceJson::of),
    };
    output.result(report, || {
        let mut parts: Vec<String> =
            storage.domains.iter().map(|domain| domain_text(&storage.name, domain, &clients)).collect();
        if storage.domains.is_empty() {
            parts.push(format!("Nothing is stored in {:?} yet.", storage.name));
        }
        parts.extend(health.as_ref().map(space::line));
        parts.join("\n")
    });
    Ok(())
}

/// Has the leader measure a storage, and what a run with these options would free.
pub(super) async fn measure(
    session: &OperatorSession,
    repository: RepositoryId,
    options: PruneOptions,
    output: CommandOutput,
) -> Result<StoragePruning, CliError> {
    session.operator.order_prune(repository, PruneAction::Measure(options)).await?;
    let storage = follow_progress(session, repository, output, |domain| domain.is_measuring).await?;
    let failure = storage.domains.iter().find_map(|domain| Some((&domain.name, domain.measure_error.as_ref()?)));
    if let Some((name, error)) = failure {
        return Err(CliError::invalid(format!("the domain {name:?} could not be measured: {error}")));
    }
    Ok(storage)
}

/// The space of a storage. None if the orchestrator runs an older program.
pub(super) async fn current_space(
    session: &OperatorSession,
    repository: RepositoryId,
) -> Result<Option<StorageHealth>, CliError> {
    // This call makes the orchestrator ask the storage again.
    session.operator.call(wire::GetDiagnostics {}).await?;
    let storages = session.operator.call(wire::Status {}).await?.storages.unwrap_or_default();
    Ok(storages.into_iter().find(|storage| storage.repository == repository))
}

/// The unneeded bytes that a run leaves, each with the reason.
pub(super) fn bytes_left_by_prune(usage: &Usage) -> [(u64, String); 4] {
    let forgotten = human::counted(usage.snapshots_forgotten, "forgotten snapshot");
    [
        (usage.forgotten, format!("stay for {forgotten} that can still be undeleted")),
        (
            usage.unused,
            "stay unused in packs that are mostly needed (`storage prune --max-unused 0` frees them)".into(),
        ),
        (usage.pending, "stay for running or interrupted backups".into()),
        (usage.unreadable, "stay in packs that cannot be read".into()),
    ]
}

fn domain_text(storage: &str, domain: &DomainPruning, clients: &[NamedUsage]) -> String {
    let head = format!("Storage {storage:?}, domain {:?}", domain.name);
    let Some(usage) = &domain.usage else { return format!("{head}: not measured yet.\n") };
    let saved = usage.referenced.saturating_sub(usage.live);
    let purged = human::counted(usage.snapshots_due, "snapshot");
    let mut rows = vec![
        (usage.stored, "are stored".to_owned()),
        (usage.live, format!("are needed by {}", human::counted(usage.snapshots, "snapshot"))),
        (saved, format!("are saved by deduplication ({})", human::percent(saved, usage.referenced))),
        (
            usage.freeable,
            format!("would be freed by a prune, which purges {purged} and repacks {}", human::bytes(usage.to_copy)),
        ),
    ];
    if usage.to_copy > 0 {
        rows.push((
            repack_download_bytes(usage.to_copy),
            "would be downloaded to repack and to check the copies".into(),
        ));
    }
    rows.extend(bytes_left_by_prune(usage).into_iter().filter(|(bytes, _)| *bytes > 0));
    let rows: Vec<_> = rows.into_iter().map(|(bytes, what)| vec![String::new(), human::bytes(bytes), what]).collect();
    let mut text = format!("{head}, measured at {}:\n{}", human::time(usage.at), human::columns(&rows, &[1]));
    text.extend(usage.blocked.iter().map(|why| format!("A prune would stop: {why}.\n")));
    let mut rows = vec![["CLIENT", "OWN", "SHARED", "QUOTA"].map(String::from).to_vec()];
    rows.extend(clients.iter().filter(|client| client.domain == domain.domain).map(|client| {
        let quota = client.quota.map_or_else(|| "-".into(), human::bytes);
        vec![client.name.clone(), human::bytes(client.usage.own), human::bytes(client.usage.shared), quota]
    }));
    format!("{text}\n{}", human::columns(&rows, &[1, 2, 3]))
}

fn client_json(client: &NamedUsage) -> ClientUsageJson {
    ClientUsageJson {
        name: client.name.clone(),
        client: client.client.to_string(),
        domain: client.domain.to_string(),
        bytes_own: client.usage.own,
        bytes_shared: client.usage.shared,
        quota: client.quota,
    }
}
