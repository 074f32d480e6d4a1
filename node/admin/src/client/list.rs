//! The `client list` command.

use control::{cluster_health::duplicate_name_warnings, policy::reported_system};
use node_host::human;
use node_session::{
    command,
    error::CliError,
    keys::custody,
    options::args::HomeArgs,
    render::{check, protection},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{system::System, time::UnixMillis, wire::ClientStatus};
use schemars::JsonSchema;
use serde::Serialize;

use super::summary::{self, ClientSummaryJson};

/// List the enrolled machines and their health.
///
/// The health is `good`, `new` before the first snapshot, or the kind of the worst health issue. `(manual)` marks a
/// machine on which nothing is scheduled, and `(job NAME)` names a job that needs attention. NEXT is the earliest run of
/// any job. COPIED is the age of its newest snapshot in a copy of the storage. CHECKED is
/// the age of its last passed check, with the share of the data that it read. A client is `connected` if it has a
/// connection to any orchestrator. SYSTEM appears once a machine does not run Linux. Only JSON lists the
/// machines that are permanently revoked and have no snapshot left.
///
/// In JSON, `sure` is `stored`, or `present` once the orchestrators have found all chunks of the newest snapshot.
/// `snapshots_lacking` counts the snapshots that cannot be restored completely, `machines` lists the clones
/// if several machines use one client's keys, and `was` is the client that this one separated from.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ClientListReport>("\
Example:
  nuthatch client list"))]
pub struct ClientListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ClientListReport {
    clients: Vec<ClientSummaryJson>,
}

pub(super) async fn run(args: ClientListArgs, output: CommandOutput) -> Result<(), CliError> {
    let (mut clients, now) = OperatorSession::with(&args.home, async |session| {
        Ok((session.operator.clients_with_connections().await?, session.env().clock.now()))
    })
    .await?;
    clients.sort_by(|a, b| a.enrollment.name.cmp(&b.enrollment.name));
    // With thousands of clients, building the summaries takes longer than building the table.
    let summaries = if output.is_json() { clients.iter().map(ClientSummaryJson::of).collect() } else { Vec::new() };
    output.result(ClientListReport { clients: summaries }, || list_text(&clients, now));
    for issue in &protection::issues(&clients) {
        output.note(&issue.line());
    }
    let not_revoked = clients.iter().filter(|client| !client.is_permanently_revoked()).map(|client| &client.enrollment);
    let names_and_ids = not_revoked.map(|enrollment| (enrollment.name.as_str(), enrollment.client.to_string()));
    let advice = format!("Rename one with {}.", command!("nuthatch client rename ID NAME"));
    for note in &duplicate_name_warnings("client", names_and_ids, &advice) {
        output.note(note);
    }
    Ok(())
}

/// The table and summary that `client list` prints.
pub fn list_text(clients: &[ClientStatus], now: UnixMillis) -> String {
    if clients.is_empty() {
        return format!("No machine is enrolled yet. To enroll one, start with {}.", command!("nuthatch token create"));
    }
    // An autoscaled fleet leaves many such machines behind.
    let is_retired = |client: &ClientStatus| client.is_permanently_revoked() && client.snapshots == 0;
    let shown: Vec<&ClientStatus> = clients.iter().filter(|client| !is_retired(client)).collect();
    let head = ["NAME", "CLIENT", "HEALTH", "NEWEST", "CHECKED", "NEXT", "STATE", "SNAPSHOTS", "RECOVERY", "TAGS"];
    let mut rows = vec![head.map(String::from).to_vec()];
    rows.extend(shown.iter().map(|client| client_row(client, now)));

    let has_other_systems = shown.iter().copied().filter_map(reported_system).any(|system| system != System::Linux);
    if has_other_systems {
        insert_column(&mut rows, head.len() - 1, "SYSTEM", shown.iter().copied().map(summary::system_name).collect());
    }
    let copied: Vec<_> = shown.iter().map(|client| summary::copied_cell(client, now)).collect();
    let has_copies = copied.iter().any(Option::is_some);
    if has_copies {
        insert_column(&mut rows, 4, "COPIED", copied);
    }

    let snapshots_column = if has_copies { 8 } else { 7 };
    let table = human::columns(&rows, &[snapshots_column]);
    let mut text = format!("{table}\n{}", protection::summary(&protection::verdict_counts(clients)));
    let revoked_count = shown.iter().filter(|client| client.is_permanently_revoked()).count();
    if revoked_count > 0 {
        text += &format!(" Revoked, but still with snapshots: {revoked_count}.");
    }
    if shown.len() < clients.len() {
        text += &format!(" Revoked without snapshots, and listed only with --json: {}.", clients.len() - shown.len());
    }
    text
}

/// Inserts a column into a table whose first row has the headings. A missing cell becomes a dash.
fn insert_column(rows: &mut [Vec<String>], position: usize, heading: &str, cells: Vec<Option<String>>) {
    rows[0].insert(position, heading.to_owned());
    for (row, cell) in rows[1..].iter_mut().zip(cells) {
        row.insert(position, cell.unwrap_or_else(|| "-".into()));
    }
}

fn client_row(client: &ClientStatus, now: UnixMillis) -> Vec<String> {
    let [health, newest, next] = summary::health_cells(client, now);
    vec![
        client.enrollment.name.clone(),
        client.enrollment.client.short(),
        health,
        newest,
        client.last_passed_check().map_or_else(|| check::placeholder(client).into(), |last| check::cell(&last, now)),
        next,
        summary::state_word(client).into(),
        human::count(client.snapshots),
        custody::recovery_label(client.custody, client.health.as_ref()).into(),
        summary::effective_tags(client).join(","),
    ]
}
