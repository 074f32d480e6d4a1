//! `storage usage`, which shows the space that each domain and client uses.

use node_host::human;
use node_session::{
    error::CliError,
    options::args::HomeArgs,
    session::OperatorSession,
    storage::pruning::StorageUsageJson,
    terminal::{json_help, output::Output},
};
use protocol::{
    failure::Code,
    replicated::{PruneAction, PruneOptions, Usage},
    wire::{DomainPruning, NamedUsage, StoragePruning},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::prune::{follow, named};

/// Show the space used by each domain and client, and how much a prune would free.
///
/// The leader measures the usage, which takes two small requests for each pack. In a storage with --allow-archive, it
/// reads the index instead.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Example:
  nuthatch storage usage"))]
pub struct Args {
    /// The storage. Default: the only one.
    name: Option<String>,
    /// Show the last measurement instead of making a new one. This is always the case for non-admins.
    #[arg(long)]
    cached: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report {
    #[serde(flatten)]
    storage: StorageUsageJson,
    clients: Vec<ClientReport>,
}

#[derive(Serialize, JsonSchema)]
struct ClientReport {
    name: String,
    client: String,
    domain: String,
    bytes_own: u64,
    bytes_shared: u64,
    quota: Option<u64>,
}

pub async fn run(args: Args, output: Output) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let storage = named(session, args.name.as_deref()).await?;
        let options = (!args.cached).then(|| storage.schedule.unwrap_or_default());
        show(session, storage, options, output).await
    })
    .await
}

/// Shows the usage. With `options` it is measured anew, with what a run of those options would free.
pub(super) async fn show(
    session: &OperatorSession,
    mut storage: StoragePruning,
    options: Option<PruneOptions>,
    output: Output,
) -> Result<(), CliError> {
    if let Some(options) = options {
        match session.operator.order_prune(storage.repository, PruneAction::Measure(options)).await {
            Err(failure) if failure.code == Code::Denied => {
                output.note("Only an admin can start a new measurement. These figures are from the last one.")
            }
            ordered => {
                ordered?;
                storage = follow(session, storage.repository, output, |domain| domain.is_measuring).await?;
                if let Some((name, error)) =
                    storage.domains.iter().find_map(|it| Some((&it.name, it.measure_error.as_ref()?)))
                {
                    return Err(CliError::invalid(format!("the domain {name:?} could not be measured: {error}")));
                }
            }
        }
    }
    let mut clients = session.operator.usage(storage.repository).await?;
    clients.sort_by_key(|client| std::cmp::Reverse(client.usage.own.saturating_add(client.usage.shared)));
    let report =
        Report { storage: StorageUsageJson::new(&storage), clients: clients.iter().map(client_report).collect() };
    output.result(report, || match &storage.domains[..] {
        [] => format!("Nothing is stored in {:?} yet.", storage.name),
        domains => {
            domains.iter().map(|domain| domain_text(&storage.name, domain, &clients)).collect::<Vec<_>>().join("\n")
        }
    });
    Ok(())
}

/// The unneeded bytes that a run leaves, each with the reason.
pub(super) fn remaining(usage: &Usage) -> [(u64, String); 4] {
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
    rows.extend(remaining(usage).into_iter().filter(|(bytes, _)| *bytes > 0));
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

fn client_report(client: &NamedUsage) -> ClientReport {
    ClientReport {
        name: client.name.clone(),
        client: client.client.to_string(),
        domain: client.domain.to_string(),
        bytes_own: client.usage.own,
        bytes_shared: client.usage.shared,
        quota: client.quota,
    }
}
