//! `order restore`, which has a client restore a path into the directory that its configuration names.

use std::ffi::OsString;

use control::{
    health::describe_cause,
    orders::{check_restore_path, restore_directory_name},
    snapshots::{Moment, SnapshotAddress, SnapshotRef, has_earlier_good_state, ordered_snapshot},
};
use node_host::text;
use node_session::{
    error::{CliError, CommandExit},
    lookup::clients,
    options::args::HomeArgs,
    selection::moment::TypedMoment,
    session::OperatorSession,
    terminal::output::CommandOutput,
};
use protocol::{
    codec::blob::Blob,
    path::{OsStrExt as _, from_typed},
    record::{Order, RestoreSource},
    replicated::IssueKind,
    wire::{ClientStatus, OrderStatus},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{args::OrderTimingArgs, await_results};

/// The digits of a whole snapshot id.
const ID_DIGITS: usize = 64;

/// The arguments of `order restore`.
#[derive(Debug, clap::Args)]
pub struct OrderRestoreArgs {
    /// The client's name or id prefix.
    #[arg(value_name = "CLIENT")]
    client: String,
    /// An absolute path on the client. `latest`, the default, and `latest~N` mean all jobs together. An id prefix means
    /// one snapshot.
    #[arg(value_name = "[SNAPSHOT:]PATH")]
    source: OsString,
    /// The moment that `latest` means: a time, `last-good` or `now`. After an alarm, it is required.
    #[arg(long, value_name = "TIME", value_parser = TypedMoment::parse)]
    at: Option<TypedMoment>,
    #[command(flatten)]
    timing: OrderTimingArgs,
    #[command(flatten)]
    home: HomeArgs,
}

/// The source and destination of an order to restore.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OrderedRestore")]
pub(super) struct OrderedRestoreJson {
    snapshot: String,
    path: String,
    /// The subdirectory of the client's `restore_dir`.
    directory: String,
}

impl OrderedRestoreJson {
    pub(super) fn of(order: &Order) -> Option<Self> {
        let source = order.restore_source()?;
        let path = String::from_utf8_lossy(&source.path.0).into_owned();
        let snapshot =
            if let (_, Some(Moment::At(time))) = ordered_snapshot(&source) { time.utc() } else { source.snapshot };
        Some(Self { snapshot, path, directory: restore_directory_name(order) })
    }

    /// The lines that follow the table of results.
    pub(super) fn text(&self, status: &OrderStatus) -> String {
        let source = format!("\nSource: {}:{}", text::escape_controls(&self.snapshot), text::safe_path(&self.path));
        let has_restored =
            status.clients.iter().any(|(.., answer)| answer.as_ref().is_some_and(|answer| answer.run.files > 0));
        if status.failed > 0 && !has_restored {
            return source;
        }
        format!("{source}\nDestination: {} in the machine's restore_dir", self.directory)
    }
}

/// The next step, if the client has failed.
pub(super) fn failure_advice(status: &OrderStatus) -> Option<String> {
    let (client, _, answer) = status.clients.first()?;
    let (_, advise) = describe_cause(answer.as_ref()?.run.failed?);
    Some(advise(&client.short()))
}

/// The source, the destination and the next step of an order to restore, one on each line. Empty for other orders.
pub fn describe_restore(order: &Order, status: &OrderStatus) -> Vec<String> {
    let Some(report) = OrderedRestoreJson::of(order) else { return Vec::new() };
    report.text(status).trim().lines().map(str::to_owned).chain(failure_advice(status)).collect()
}

pub(super) async fn run(args: &OrderRestoreArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let mut source = parse_restore_source(&args.source)?;
    match &args.at {
        Some(moment) if source.snapshot == "latest" => source.snapshot = moment.resolve()?.ordered_word(),
        Some(_) => return Err(CliError::usage("--at applies only to `latest`")),
        None => {}
    }
    // The other orders take `client:NAME`.
    let name = args.client.strip_prefix("client:").unwrap_or(&args.client);
    OperatorSession::with(&args.home, async |session| {
        let client = clients::find(session, name).await?;
        if source.snapshot.starts_with("latest") {
            if has_earlier_good_state(&session.operator.snapshots(client.enrollment.client).await?) {
                return Err(CliError::invalid(
                    "nothing was ordered, because the newest backups are from after an alarm",
                )
                .hint(
                    "Repeat this command with --at last-good, or with --at now for the newest files. An agent of 0.8.0 \
                     needs a snapshot instead, as ID:PATH.",
                ));
            }
            warn_of_holds(&client, output);
        }
        let order = session.operator.order_restore(client.enrollment.client, &source, args.timing.expires).await?;
        await_results(session, &order, name, args.timing.wait, output).await
    })
    .await
}

/// Warns that the latest snapshot may lack files if the client has a hold. The client's answer to an order cannot carry
/// that warning.
fn warn_of_holds(client: &ClientStatus, output: CommandOutput) {
    let issues = client.health.iter().flat_map(|health| &health.issues);
    for held in issues.filter(|issue| issue.kind == IssueKind::Held) {
        output.note(&format!(
            "Warning: {} To get the files back, repeat this command with a held snapshot from before the loss, as \
             ID:PATH.",
            text::escape_controls(&held.text)
        ));
    }
}

/// Parses `[SNAPSHOT:]PATH`. A colon after a leading slash or a drive letter belongs to the path.
pub fn parse_restore_source(text: &std::ffi::OsStr) -> Result<RestoreSource, CliError> {
    let whole_as_path = from_typed(text);
    let address = if whole_as_path.is_absolute() {
        SnapshotAddress { snapshot: SnapshotRef::Latest, path: Some(whole_as_path) }
    } else {
        SnapshotAddress::parse(text)
    };
    let example = "Write an absolute path on the client, such as /home/ada/report.odt or latest~1:/home/ada.";
    let path = address.path.ok_or_else(|| CliError::usage(format!("{text:?} names no path")).hint(example))?;
    check_restore_path(&path).map_err(CliError::usage)?;
    let is_id_prefix =
        |id: &str| (1..=ID_DIGITS).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let snapshot = match address.snapshot {
        SnapshotRef::Latest => "latest".into(),
        SnapshotRef::BeforeLatest(steps) => format!("latest~{steps}"),
        SnapshotRef::IdPrefix(id) if is_id_prefix(&id) => id,
        SnapshotRef::IdPrefix(other) => {
            return Err(
                CliError::usage(format!("{other:?} is not `latest`, `latest~N` or a snapshot id")).hint(example)
            );
        }
    };
    Ok(RestoreSource { snapshot, path: Blob(path.as_os_str().as_bytes().to_vec()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Option<String> {
        let source = parse_restore_source(text.as_ref()).ok()?;
        Some(format!("{} {}", source.snapshot, String::from_utf8_lossy(&source.path.0)))
    }

    #[test]
    fn source_defaults_to_the_latest_snapshot() {
        assert_eq!(parsed("/home/a:b").as_deref(), Some("latest /home/a:b"));
        assert_eq!(parsed("latest~2:/home").as_deref(), Some("latest~2 /home"));
        assert_eq!(parsed("3FA9:/home").as_deref(), Some("3fa9 /home"));
        assert_eq!(parsed(r"c:\Users\ada").as_deref(), Some("latest /C:/Users/ada"));
        assert_eq!(parsed(r"3fa9:C:\Users").as_deref(), Some("3fa9 /C:/Users"));
        assert_eq!(parsed(r"C:\"), None);
    }

    #[test]
    fn unusable_sources_are_refused() {
        let long = format!("/{}", "a".repeat(2000));
        for text in ["", "/", "latest", "home/ada", "latest:home", "/home/../etc", "yesterday:/home", ":/home", &long] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
