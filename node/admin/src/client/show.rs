//! The `client show` command.

use std::collections::BTreeSet;

use control::{health::verdict::MachineVerdict, problem::ProblemText, snapshots::JobNames};
use node_host::human;
use node_session::{
    error::CliError,
    keys::custody,
    lookup::{clients, domain::domains},
    options::args::HomeArgs,
    render::{activity, check, jobs, protection::FOLD_HINT, route::RouteJson},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    failure::Code,
    ids::SnapshotId,
    replicated::{Severity, SnapshotRecord},
    time::UnixMillis,
    wire::{ClientStatus, Health},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::summary::{self, ClientSummaryJson};

/// Show one machine with its health issues, jobs and snapshots.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ClientShowReport<'_>>("\
Example:
  nuthatch client show laptop"))]
pub struct ClientShowArgs {
    /// The client's name or id prefix.
    #[arg(value_name = "CLIENT")]
    client: String,
    /// Also show the other causes of each health issue, and the further steps.
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ClientShowReport<'a> {
    #[serde(flatten)]
    summary: ClientSummaryJson,
    key: String,
    token: String,
    domain_name: Option<&'a str>,
    route: Option<RouteJson>,
    snapshot_list: Vec<ClientSnapshotJson>,
}

#[derive(Serialize, JsonSchema)]
struct ClientSnapshotJson {
    id: String,
    at_ms: u64,
    taken_ms: u64,
    job: Option<String>,
    complete: bool,
    imported: bool,
    damaged: bool,
    bytes_stored: u64,
}

/// The orchestrators' answers about one client.
struct ClientDetails {
    client: ClientStatus,
    snapshots: Vec<SnapshotRecord>,
    /// The snapshots of all clients that are known to lack data.
    damaged: BTreeSet<SnapshotId>,
    domain_name: Option<String>,
    now: UnixMillis,
}

impl ClientDetails {
    async fn fetch(session: &OperatorSession, name_or_id: &str) -> Result<Self, CliError> {
        let all_clients = session.operator.clients_with_connections().await?;
        let client = clients::find_among(&all_clients, name_or_id)?.clone();
        let snapshots = session.operator.snapshots(client.enrollment.client).await?;
        let domain = domains(session).await?.into_iter().find(|domain| domain.id == client.enrollment.domain);
        let damaged = damaged_snapshots(session).await?;
        Ok(Self {
            client,
            snapshots,
            damaged,
            domain_name: domain.map(|domain| domain.name),
            now: session.env().clock.now(),
        })
    }
}

async fn damaged_snapshots(session: &OperatorSession) -> Result<BTreeSet<SnapshotId>, CliError> {
    let clients = match session.operator.clients_missing_data().await {
        // The owner of one machine may not list them, and sees its damage as a health issue.
        Err(failure) if failure.code == Code::Denied => Vec::new(),
        clients => clients?,
    };
    let incomplete = clients.iter().flat_map(|client| &client.attest.lacking);
    Ok(incomplete.map(|incomplete| incomplete.snapshot).collect())
}

impl ClientSnapshotJson {
    fn new(record: &SnapshotRecord, damaged: &BTreeSet<SnapshotId>, names: &JobNames) -> Self {
        Self {
            id: record.id.to_string(),
            at_ms: record.at.0,
            taken_ms: record.taken_at().0,
            job: names.name(record).map(|job| job.to_string()),
            imported: record.original_time().is_some(),
            damaged: damaged.contains(&record.id),
            complete: record.commit.complete,
            bytes_stored: record.commit.bytes_stored,
        }
    }
}

pub(super) async fn run(args: ClientShowArgs, output: CommandOutput) -> Result<(), CliError> {
    let ClientDetails { client, snapshots, damaged, domain_name: domain, now } =
        OperatorSession::with(&args.home, async |session| ClientDetails::fetch(session, &args.client).await).await?;
    let names = JobNames::of_client(&client);
    let report = ClientShowReport {
        summary: ClientSummaryJson::of(&client),
        key: client.enrollment.keys.tls.to_string(),
        token: client.enrollment.token.to_string(),
        domain_name: domain.as_deref(),
        route: client.health.as_ref().and_then(|health| health.report.as_ref()).map(|(_, report)| report.route.into()),
        snapshot_list: snapshots.iter().map(|record| ClientSnapshotJson::new(record, &damaged, &names)).collect(),
    };
    output.result_with_advice(report, || {
        let health = client.health.clone().unwrap_or_default();
        let jobs = jobs::table_of_health(&health, now);
        let details = details_table(&client, domain.as_deref(), now, args.verbose);
        format!("{details}{jobs}\n{}", snapshot_table(&snapshots, &damaged, &names))
    });
    Ok(())
}

fn details_table(client: &ClientStatus, domain: Option<&str>, now: UnixMillis, is_verbose: bool) -> String {
    let health = client.health.clone().unwrap_or_default();
    let mut rows = DetailRows::default();
    rows.add("name", &client.enrollment.name);
    rows.add("client", client.enrollment.client.to_string());
    rows.add_backups(client, &health, now);
    rows.add_machine(client, &health);
    rows.add_enrollment(client, domain);
    rows.add_issues(&health, is_verbose);
    human::columns(&rows.0, &[])
}

/// The table of details, with a label and a value in each row.
#[derive(Default)]
struct DetailRows(Vec<Vec<String>>);

impl DetailRows {
    /// Adds a row, unless its value is empty.
    fn add(&mut self, label: &str, value: impl Into<String>) {
        let value = value.into();
        if !value.is_empty() {
            self.0.push(vec![label.to_owned(), value]);
        }
    }

    fn add_backups(&mut self, client: &ClientStatus, health: &Health, now: UnixMillis) {
        let [verdict, mut newest, next_run] = summary::health_cells(client, now);
        if health.is_present {
            newest += "; all its data was found in the storage";
        }
        self.add("health", verdict);
        self.add("now", activity::of_client(client, now).unwrap_or_default());
        self.add("newest", newest);
        if let Some(at) = MachineVerdict::of_client(client).last_good.time_if_earlier() {
            self.add("last good", human::time(at));
        }
        self.add("newest copied", summary::copied_cell(client, now).unwrap_or_default());

        let checks: Vec<String> = client.passed_checks().iter().map(check::line).collect();
        if let Some((last, earlier)) = checks.split_first() {
            self.add("check passed", last);
            self.add("earlier checks", earlier.join("; "));
        } else {
            self.add("check passed", check::placeholder(client));
        }

        for boot in client.guest_boots() {
            let booted = boot
                .booted_at
                .map_or_else(|| "not seen to boot yet".into(), |at| format!("last booted {}", human::time(at)));
            let failed = if boot.has_failed { "failed to boot from its backup; " } else { "" };
            self.add("guest", format!("{}: {failed}{booted}", boot.guest));
        }

        if let Some(seconds) = health.overdue_secs {
            self.add("late after", human::rough_duration(seconds.saturating_mul(1000)));
        }
        self.add("next run", next_run);
    }

    fn add_machine(&mut self, client: &ClientStatus, health: &Health) {
        self.add("system", summary::system_name(client).unwrap_or_default());
        if let Some((at, report)) = &health.report {
            self.add(
                "last report",
                format!("{}: {}, policy revision {}", human::time(*at), report.agent, report.policy),
            );
            self.add("route", report.route.to_string());
        }
        self.add("state", summary::state_word(client));

        let mut machines = Vec::new();
        for machine in &client.machines {
            machines.push(format!("{} (last seen at {})", machine.host, human::time(machine.seen)));
        }
        self.add("machines", machines.join(", "));
    }

    fn add_enrollment(&mut self, client: &ClientStatus, domain: Option<&str>) {
        let enrollment = &client.enrollment;
        self.add("domain", domain.map_or_else(|| enrollment.domain.short(), String::from));
        self.add("tags", summary::effective_tags(client).join(", "));
        self.add("enrolled", format!("{} with token {}", human::time(enrollment.at), enrollment.token.short()));
        self.add("owner", summary::owner_word(client));
        self.add("recovery", custody::recovery_label(client.custody, client.health.as_ref()));
        for (guest, expires) in &client.shares {
            self.add("share", format!("{} until {}", guest.short(), human::time(*expires)));
        }
        self.add("snapshots", human::count(client.snapshots));
        if let Some(former) = enrollment.former {
            self.add("separated from", former.client.to_string());
        }
    }

    fn add_issues(&mut self, health: &Health, is_verbose: bool) {
        let mut hides_details = false;
        for issue in &health.issues {
            let problem = ProblemText::from(issue);
            self.add(&issue.kind.to_string(), problem.without_details());
            if is_verbose {
                self.add("", problem.details());
            } else if issue.severity > Severity::Info && !problem.details().is_empty() {
                hides_details = true;
            }
        }
        if hides_details {
            self.add("", FOLD_HINT);
        }
    }
}

fn snapshot_table(snapshots: &[SnapshotRecord], damaged: &BTreeSet<SnapshotId>, names: &JobNames) -> String {
    if snapshots.is_empty() {
        return String::new();
    }
    let mut rows = vec![["SNAPSHOT", "TIME", "STORED", ""].map(String::from).to_vec()];
    let mut newest_first = control::snapshots::in_time_order(snapshots);
    newest_first.reverse();
    let mut job_labels = Vec::new();
    for snapshot in &newest_first {
        rows.push(snapshot_row(snapshot, damaged.contains(&snapshot.id)));
        job_labels.push(names.label(snapshot));
    }
    let added_columns = jobs::add_job_column(&mut rows, 2, &job_labels);
    let table = human::columns(&rows, &[2 + added_columns]);

    let has_unnamed_job = snapshots.iter().any(|snapshot| names.name(snapshot).is_none());
    if has_unnamed_job { format!("{table}\n{}", jobs::UNNAMED_JOB_NOTE) } else { table }
}

fn snapshot_row(snapshot: &SnapshotRecord, is_damaged: bool) -> Vec<String> {
    let mut notes = Vec::new();
    if snapshot.replaces().is_some() {
        notes.push("rewritten");
    } else if snapshot.original_time().is_some() {
        notes.push("imported");
    }
    if !snapshot.commit.complete {
        notes.push("partial");
    }
    if is_damaged {
        notes.push("damaged");
    }
    if snapshot.is_held() {
        notes.push("held");
    }
    vec![
        snapshot.id.short(),
        human::time(snapshot.taken_at()),
        human::bytes(snapshot.commit.bytes_stored),
        notes.join(", "),
    ]
}
