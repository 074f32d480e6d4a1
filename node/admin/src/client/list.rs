//! The `client list` command.

use node_host::human;
use node_session::{
    error::CliError,
    keys::custody,
    lookup::choose,
    options::args::HomeArgs,
    render::protection,
    session::OperatorSession,
    terminal::{json_help, output::Output},
};
use protocol::{time::UnixMillis, wire::ClientStatus};
use schemars::JsonSchema;
use serde::Serialize;

use super::summary::{self, Summary};

/// List the enrolled machines and their health.
///
/// The health is `good`, `new` before the first snapshot, or the kind of the worst health issue. The newest snapshot is
/// `stored` once it is committed, and `present` once the orchestrators have found all its chunks in the storage. A
/// client is `connected` if it has a connection to any orchestrator.
///
/// In JSON, `snapshots_lacking` counts the snapshots that cannot be restored completely, `machines` lists the clones
/// if several machines use one client's keys, and `was` is the client that this one separated from.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Example:
  nuthatch client list"))]
pub struct Args {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report {
    clients: Vec<Summary>,
}

pub(super) async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let (mut clients, now) =
        OperatorSession::with(&args.home, async |it| Ok((it.operator.clients_anywhere().await?, it.env().clock.now())))
            .await?;
    clients.sort_by(|a, b| a.enrollment.name.cmp(&b.enrollment.name));
    // With thousands of clients, building the summaries takes longer than building the table.
    let summaries = clients.iter().filter(|_| output.is_json()).map(Summary::of).collect();
    output.result(Report { clients: summaries }, || list_text(&clients, now));
    protection::issues(&clients).iter().for_each(|issue| output.note(&issue.line()));
    let present = clients.iter().filter(|client| !client.is_ended()).map(|client| &client.enrollment);
    let named = present.map(|enrollment| (enrollment.name.as_str(), enrollment.client.to_string()));
    let shared = choose::shared_names("client", named, "Rename one with `nuthatch client rename ID NAME`.");
    shared.iter().for_each(|note| output.note(note));
    Ok(())
}

/// The table and summary that `client list` prints.
pub fn list_text(clients: &[ClientStatus], now: UnixMillis) -> String {
    if clients.is_empty() {
        return "No machine is enrolled yet. To enroll one, start with `nuthatch token create`.".into();
    }
    let head = ["NAME", "CLIENT", "HEALTH", "NEWEST", "NEXT", "STATE", "SNAPSHOTS", "RECOVERY", "TAGS"];
    let mut rows = vec![head.map(String::from).to_vec()];
    rows.extend(clients.iter().map(|client| row(client, now)));
    format!("{}\n{}", human::columns(&rows, &[6]), protection::summary(&protection::counts(clients)))
}

fn row(client: &ClientStatus, now: UnixMillis) -> Vec<String> {
    let [health, newest, next] = summary::health_cells(client, now);
    vec![
        client.enrollment.name.clone(),
        client.enrollment.client.short(),
        health,
        newest,
        next,
        summary::state(client).into(),
        human::count(client.snapshots),
        custody::recovery(client.custody()).into(),
        summary::tags(client).join(","),
    ]
}
