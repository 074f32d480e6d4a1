//! The `client show` command.

use std::collections::BTreeSet;

use control::{
    health::verdict::{LastGood, MachineVerdict},
    problem::Problem,
    snapshots::JobNames,
};
use node_host::human;
use node_session::{
    error::CliError,
    keys::custody,
    lookup::{clients, domain::domains},
    options::args::HomeArgs,
    render::{activity, check, jobs, protection::FOLD_HINT, route::RouteJson},
    session::OperatorSession,
    terminal::{json_help, output::Output},
};
use protocol::{
    failure::Code,
    ids::SnapshotId,
    replicated::{Severity, SnapshotRecord},
    time::UnixMillis,
    wire::ClientStatus,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::summary::{self, Summary};

/// Show one machine with its health issues, jobs and snapshots.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report<'_>>("\
Example:
  nuthatch client show laptop"))]
pub struct Args {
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
struct Report<'a> {
    #[serde(flatten)]
    summary: Summary,
    key: String,
    token: String,
    domain_name: Option<&'a str>,
    route: Option<RouteJson>,
    snapshot_list: Vec<Snapshot>,
}

#[derive(Serialize, JsonSchema)]
struct Snapshot {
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
struct Listing {
    client: ClientStatus,
    snapshots: Vec<SnapshotRecord>,
    /// The snapshots of all clients that are known to lack data.
    damaged: BTreeSet<SnapshotId>,
    /// The name of its domain.
    domain: Option<String>,
    now: UnixMillis,
}

pub(super) async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let Listing { client, snapshots, damaged, domain, now } = OperatorSession::with(&args.home, async |session| {
        let client = clients::among(&session.operator.clients_anywhere().await?, &args.client)?.clone();
        let snapshots = session.operator.snapshots(client.enrollment.client).await?;
        let domain = domains(session).await?.into_iter().find(|domain| domain.id == client.enrollment.domain);
        let attests = match session.operator.clients_missing_data().await {
            // The owner of one machine may not list them, and sees its damage as a health issue.
            Err(failure) if failure.code == Code::Denied => Vec::new(),
            attests => attests?,
        };
        let damaged = attests.iter().flat_map(|it| &it.attest.lacking).map(|lacking| lacking.snapshot).collect();
        let domain = domain.map(|domain| domain.name);
        Ok(Listing { client, snapshots, damaged, domain, now: session.env().clock.now() })
    })
    .await?;
    let names = JobNames::of_client(&client);
    let snapshot = |it: &SnapshotRecord| Snapshot {
        id: it.id.to_string(),
        at_ms: it.at.0,
        taken_ms: it.taken_at().0,
        job: names.name(it).map(|job| job.to_string()),
        imported: it.imported().is_some(),
        damaged: damaged.contains(&it.id),
        complete: it.commit.complete,
        bytes_stored: it.commit.bytes_stored,
    };
    let report = Report {
        summary: Summary::of(&client),
        key: client.enrollment.keys.tls.to_string(),
        token: client.enrollment.token.to_string(),
        domain_name: domain.as_deref(),
        route: client.health().and_then(|health| health.report).map(|(_, report)| report.route().into()),
        snapshot_list: snapshots.iter().map(snapshot).collect(),
    };
    output.result_with_advice(report, || {
        let health = client.health().unwrap_or_default();
        let jobs = jobs::table(&health.jobs(), activity::paused_until(&health), now);
        let details = details(&client, domain.as_deref(), now, args.verbose);
        format!("{details}{jobs}\n{}", snapshot_table(&snapshots, &damaged, &names))
    });
    Ok(())
}

fn details(client: &ClientStatus, domain: Option<&str>, now: UnixMillis, is_verbose: bool) -> String {
    let enrollment = &client.enrollment;
    let health = client.health().unwrap_or_default();
    let [verdict, newest, next] = summary::health_cells(client, now);
    let last_good = match MachineVerdict::of_client(client).last_good {
        LastGood::BeforeChange(at) => at.map(human::time),
        LastGood::Never | LastGood::Newest(_) | LastGood::Empty => None,
    };
    let late_after = health.overdue_secs.map(|seconds| human::roughly(seconds.saturating_mul(1000)));
    let report = health.report.as_ref();
    let report = report.map(|(at, it)| format!("{}: {}, policy revision {}", human::time(*at), it.agent, it.policy));
    let machines = client.machines.iter().map(|it| format!("{} (last seen at {})", it.host, human::time(it.seen)));
    let checks = client.passed_checks();
    let mut checks = checks.iter().map(check::line);
    let mut rows: Vec<Vec<String>> = [
        ("name", enrollment.name.clone()),
        ("client", enrollment.client.to_string()),
        ("health", verdict),
        ("now", activity::of_client(client, now).unwrap_or_default()),
        ("newest", if health.is_present { format!("{newest}; all its data was found in the storage") } else { newest }),
        ("last good", last_good.unwrap_or_default()),
        ("newest copied", summary::copied_cell(client, now).unwrap_or_default()),
        ("check passed", checks.next().unwrap_or_else(|| "never".into())),
        ("earlier checks", checks.collect::<Vec<_>>().join("; ")),
        ("late after", late_after.unwrap_or_default()),
        ("next run", next),
        ("system", summary::system(client).unwrap_or_default()),
        ("last report", report.unwrap_or_default()),
        ("route", health.report.as_ref().map(|(_, it)| it.route().to_string()).unwrap_or_default()),
        ("state", summary::state(client).into()),
        ("machines", machines.collect::<Vec<_>>().join(", ")),
        ("domain", domain.map_or_else(|| enrollment.domain.short(), String::from)),
        ("tags", summary::tags(client).join(", ")),
        ("enrolled", format!("{} with token {}", human::time(enrollment.at), enrollment.token.short())),
        ("owner", summary::owner(client).into()),
        ("recovery", custody::recovery(client.custody(), client.health().as_ref()).into()),
        ("snapshots", human::count(client.snapshots)),
        ("separated from", enrollment.former.map(|former| former.client.to_string()).unwrap_or_default()),
    ]
    .map(|(label, value)| vec![label.to_owned(), value])
    .to_vec();
    let mut has_folded = false;
    for issue in &health.issues {
        let problem = Problem::from(issue);
        rows.push(vec![issue.kind.to_string(), problem.short()]);
        if is_verbose {
            rows.push(vec![String::new(), problem.details()]);
        } else {
            has_folded |= issue.severity > Severity::Info && !problem.details().is_empty();
        }
    }
    if has_folded {
        rows.push(vec![String::new(), FOLD_HINT.into()]);
    }
    rows.retain(|row| !row[1].is_empty());
    human::columns(&rows, &[])
}

fn snapshot_table(snapshots: &[SnapshotRecord], damaged: &BTreeSet<SnapshotId>, names: &JobNames) -> String {
    if snapshots.is_empty() {
        return String::new();
    }
    let mut rows = vec![["SNAPSHOT", "TIME", "STORED", ""].map(String::from).to_vec()];
    let mut newest_first = control::snapshots::in_time_order(snapshots);
    newest_first.reverse();
    rows.extend(newest_first.iter().map(|it| {
        let notes = [
            it.imported().map(|_| "imported"),
            (!it.commit.complete).then_some("partial"),
            damaged.contains(&it.id).then_some("damaged"),
            it.is_held().then_some("held"),
        ];
        let notes = notes.into_iter().flatten().collect::<Vec<_>>().join(", ");
        vec![it.id.short(), human::time(it.taken_at()), human::bytes(it.commit.bytes_stored), notes]
    }));
    let labels: Vec<String> = newest_first.iter().map(|it| names.label(it)).collect();
    let shift = jobs::add_job_column(&mut rows, 2, &labels);
    let table = human::columns(&rows, &[2 + shift]);
    if snapshots.iter().all(|it| names.name(it).is_some()) { table } else { format!("{table}\n{}", jobs::UNNAMED) }
}
