//! `storage copy list`, which shows the state of each storage's locations.

use control::copies::{age_secs, is_incomplete, is_late};
use node_host::{human, text::escape_controls};
use node_session::{
    command,
    error::CliError,
    options::args::HomeArgs,
    session::OperatorSession,
    sheet::ClusterSheet,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    record::LocationSettings,
    replicated::{CopyProgress, DeleteProtection, LocationState},
    time::UnixMillis,
    wire::{LocationStatus, StorageCopies},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::set::{self, CopySettingsJson};

/// The limit of a remote's trash, and the remedy.
pub(super) const REMOTE_DELETION_NOTE: &str = "The trash stops only the cluster: root on the server has the remote's login. \
    Turn on the provider's snapshots.";

/// Show the copies with their age, progress, last check and protection against deletion.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<CopyListReport>("\
Example:
  nuthatch storage copy list"))]
pub struct CopyListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct CopyListReport {
    primaries: Vec<LocationJson>,
    copies: Vec<LocationJson>,
    /// Always null. Scripts may read it.
    sheet: Option<String>,
    /// Whether this machine has the root key, and nobody has confirmed a sheet with it.
    sheet_missing: bool,
}

#[derive(Serialize, JsonSchema)]
struct LocationJson {
    name: String,
    storage: String,
    url: String,
    age_seconds: Option<u64>,
    late: bool,
    #[serde(flatten)]
    settings: CopySettingsJson,
    #[serde(flatten)]
    state: LocationStateJson,
}

/// A location's state in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct LocationStateJson {
    round: Option<CopyRoundJson>,
    progress: Option<CopyProgressJson>,
    error: Option<String>,
    check: Option<CopySweepJson>,
    read_ms: Option<u64>,
    repaired: u64,
    deletion: Option<&'static str>,
    /// The number of snapshots from before a copy's last round that it cannot restore.
    incomplete_snapshots: Option<u64>,
    /// The end of the earliest lock that was last read, if locks are renewed.
    locked_until_ms: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct CopyRoundJson {
    began_ms: u64,
    ended_ms: u64,
    objects_sent: u64,
    bytes_sent: u64,
    objects_returned: u64,
    objects_damaged: u64,
    bytes_stored: u64,
}

#[derive(Serialize, JsonSchema)]
struct CopyProgressJson {
    phase: &'static str,
    bytes: u64,
    bytes_total: u64,
    remaining_seconds: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct CopySweepJson {
    at_ms: u64,
    snapshots: u64,
    objects_deleted: u64,
    bytes_deleted: u64,
    problem: Option<String>,
}

impl LocationStateJson {
    pub fn new(state: &LocationState, settings: &LocationSettings) -> Self {
        Self {
            round: state.round.map(|round| CopyRoundJson {
                began_ms: round.began.0,
                ended_ms: round.ended.0,
                objects_sent: round.objects,
                bytes_sent: round.bytes,
                objects_returned: round.returned,
                objects_damaged: round.damaged,
                bytes_stored: round.stored,
            }),
            progress: state.progress.map(|progress| CopyProgressJson {
                phase: progress.phase.name(),
                bytes: progress.bytes,
                bytes_total: progress.bytes_total,
                remaining_seconds: progress.remaining_secs(),
            }),
            error: state.error.as_ref().map(|error| error.message.clone()),
            check: state.sweep.as_ref().map(|sweep| CopySweepJson {
                at_ms: sweep.at.0,
                snapshots: sweep.snapshots,
                objects_deleted: sweep.objects,
                bytes_deleted: sweep.bytes,
                problem: sweep.problem.clone(),
            }),
            incomplete_snapshots: state.shortfall.map(|shortfall| shortfall.snapshots),
            locked_until_ms: state.locks.and_then(|locks| locks.until).map(|until| until.0),
            read_ms: state.scrub.completed.map(|at| at.0),
            repaired: state.repairs.map_or(0, |repairs| repairs.total),
            deletion: delete_protection(state, settings).map(|protection| match protection {
                DeleteProtection::Delayed => "delayed",
                DeleteProtection::Immediate(_) => "immediate",
                DeleteProtection::Refused(_) => "refused",
            }),
        }
    }
}

pub async fn run(args: CopyListArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let storages = session.operator.copies().await?;
        let now = session.env().clock.now();
        let sheet_missing = ClusterSheet::is_missing(session).await?;
        let mut report = CopyListReport { primaries: Vec::new(), copies: Vec::new(), sheet: None, sheet_missing };
        let mut sections = Vec::new();
        for storage in &storages {
            report.primaries.push(location_json(storage, &storage.primary, now));
            report.copies.extend(storage.copies.iter().map(|copy| location_json(storage, copy, now)));
            sections.push(location_section(storage, &storage.primary, now));
            sections.extend(storage.copies.iter().map(|copy| location_section(storage, copy, now)));
        }
        if report.copies.is_empty() {
            sections.push(format!(
                "There is no copy yet. To add one, see {}.",
                command!("nuthatch storage copy add --help").as_written()
            ));
        }
        output.result(report, || sections.join("\n\n"));
        Ok(())
    })
    .await
}

fn location_json(storage: &StorageCopies, location: &LocationStatus, now: UnixMillis) -> LocationJson {
    let is_copy = location.slot != storage.primary.slot;
    LocationJson {
        name: location.name.clone(),
        storage: storage.name.clone(),
        url: location.url.clone(),
        age_seconds: if is_copy { age_secs(location, now) } else { None },
        late: is_copy && is_late(location, now),
        settings: CopySettingsJson::new(&location.settings),
        state: LocationStateJson::new(&location.state, &location.settings),
    }
}

fn location_section(storage: &StorageCopies, location: &LocationStatus, now: UnixMillis) -> String {
    let is_primary = location.slot == storage.primary.slot;
    let role = if is_primary { "the primary" } else { "a copy" };
    let mut text = format!("{}: {role} of the storage {:?}", escape_controls(&location.name), storage.name);
    for (label, value) in section_rows(location, is_primary, now) {
        text += &format!("\n  {label:<9} {}", escape_controls(&value));
    }
    text
}

fn section_rows(location: &LocationStatus, is_primary: bool, now: UnixMillis) -> Vec<(&'static str, String)> {
    let state = &location.state;
    let mut rows = vec![("Location", location.url.clone())];
    if let Some(address) = &location.settings.remote {
        rows.push(("Remote", address.clone()));
    }
    if !is_primary {
        rows.push(("Copied", copied_text(location, now)));
        rows.push(("Checked", checked_text(state, now)));
    }
    if location.settings.has_write_cache() {
        rows.push(("Warning", super::write_cache_warning(&location.name)));
    }
    if let Some(progress) = &state.progress {
        rows.push(("Now", progress_text(progress)));
    }
    if let Some(error) = &state.error {
        rows.push(("Error", format!("since {}: {}", human::time(error.since), error.message)));
    }
    if let Some(at) = state.scrub.completed {
        rows.push(("Read", format!("all objects, {}", ago(at, now))));
    }
    if let Some(repairs) = state.repairs {
        let objects = human::counted(repairs.total, "object");
        rows.push(("Repaired", format!("{objects}, the last {}", ago(repairs.at, now))));
    }
    if let Some(protection) = delete_protection(state, &location.settings) {
        rows.push(("Deletion", protection_text(&protection)));
    }
    if let Some(text) = crate::storage::locks::status_text(location, now) {
        rows.push(("Locked", text));
    }
    rows.push(("Settings", set::settings_text(&location.settings, is_primary)));
    rows
}

/// The result of a copy's last round.
fn copied_text(copy: &LocationStatus, now: UnixMillis) -> String {
    let Some(round) = copy.state.round else { return "the first round has not finished".into() };
    let size = human::bytes(round.stored);
    let began = ago(round.began, now);
    let late = if is_late(copy, now) { ", which is too old" } else { "" };
    if round.stored == 0 {
        format!("nothing, because there was no backup {began}{late}")
    } else if is_incomplete(&copy.state) {
        format!("{size}, without {}, as of {began}{late}", omission_text(&copy.state))
    } else {
        format!("{size}, as of {began}{late}")
    }
}

/// The result of a copy's last sweep.
fn checked_text(state: &LocationState, now: UnixMillis) -> String {
    let Some(sweep) = &state.sweep else { return "not yet".into() };
    match &sweep.problem {
        Some(problem) => format!("failed {}: {problem}", ago(sweep.at, now)),
        None => format!("{}, {}", human::counted(sweep.snapshots, "snapshot"), ago(sweep.at, now)),
    }
}

fn ago(at: UnixMillis, now: UnixMillis) -> String {
    format!("{} ago", human::rough_duration(now.0.saturating_sub(at.0)))
}

/// The damage of an incomplete copy, such as `1 damaged object, which 2 snapshots need`.
pub(super) fn omission_text(state: &LocationState) -> String {
    let recorded = state.damage.as_ref().map(|damage| damage.keys().count() as u64 + damage.unlisted_objects);
    // The record also has objects that no snapshot needs any more.
    let counted = state.round.map(|round| round.damaged).filter(|damaged| *damaged > 0);
    let count = counted.or(recorded).unwrap_or_default();
    let objects = if count == 0 { "some data".to_owned() } else { human::counted(count, "damaged object") };
    match state.shortfall.map(|shortfall| shortfall.snapshots) {
        Some(1) => format!("{objects}, which 1 snapshot needs"),
        Some(snapshots) => format!("{objects}, which {} need", human::counted(snapshots, "snapshot")),
        None => objects,
    }
}

/// The protection of a location against deletion. A remote has none, whatever the leader reports: the leader tests only
/// the storage's own interface, and cannot see the login of the remote behind it.
fn delete_protection(state: &LocationState, settings: &LocationSettings) -> Option<DeleteProtection> {
    if settings.remote.is_some() {
        Some(DeleteProtection::Immediate(REMOTE_DELETION_NOTE.into()))
    } else {
        state.protection.clone()
    }
}

fn protection_text(protection: &DeleteProtection) -> String {
    match protection {
        DeleteProtection::Delayed => "delayed, so deleted objects can be brought back".into(),
        DeleteProtection::Immediate(why) => format!("immediate, so ransomware on the server could destroy it. {why}"),
        DeleteProtection::Refused(_) => "refused, so pruned data stays".into(),
    }
}

/// `copying 1.20 GB of 4.80 GB, about 12 minutes left`.
pub fn progress_text(progress: &CopyProgress) -> String {
    let mut text = progress.phase.name().to_owned();
    if progress.bytes_total > 0 {
        text += &format!(" {} of {}", human::bytes(progress.bytes), human::bytes(progress.bytes_total));
    } else if progress.objects_total > 0 {
        text += &format!(" {}", human::percent(progress.objects, progress.objects_total));
    }
    if let Some(secs) = progress.remaining_secs() {
        text += &format!(", about {} left", human::rough_duration(secs.saturating_mul(1000)));
    }
    text
}
