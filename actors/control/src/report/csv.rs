//! The machines of a report as CSV, with one row for each.
//!
//! Invariant: a spreadsheet reads no text that a user has chosen as a formula.

use protocol::{
    time::UnixMillis,
    wire::{FleetReport, MachineReport},
};

use super::recovery_for_scripts;
use crate::{health::verdict::MachineVerdict, text::escape_controls};

const HEADER: &str = "name,client,tags,health,backups,missed,newest_utc,newest_copied_utc,check_utc,check_location,\
                      check_bytes_read,check_bytes_total,recovery,bytes,bytes_added,issues,complete_from_utc";

/// The machines, sorted by name. Unknown values are empty.
pub fn csv(report: &FleetReport) -> String {
    let mut machines: Vec<&MachineReport> = report.machines.items.iter().collect();
    machines.sort_by(|a, b| a.name.cmp(&b.name));
    let mut csv = format!("{HEADER}\n");
    csv.extend(machines.into_iter().map(|machine| machine_row(machine).join(",") + "\n"));
    csv
}

fn machine_row(machine: &MachineReport) -> [String; 17] {
    let health = machine.health.as_ref();
    let scope = machine.check.as_ref().and_then(|check| check.scope.as_ref());
    let kinds: Vec<&str> = health.iter().flat_map(|health| &health.issues).map(|issue| issue.kind.name()).collect();
    [
        quoted_cell(&machine.name),
        machine.client.to_string(),
        quoted_cell(&health.map(|health| health.tags.join(" ")).unwrap_or_default()),
        quoted_cell(MachineVerdict::of_report(machine).name()),
        machine.backups.to_string(),
        number_cell(machine.missed),
        time_cell(health.and_then(|health| health.newest)),
        time_cell(health.and_then(|health| health.newest_copied).flatten()),
        time_cell(machine.check.as_ref().map(|check| check.at)),
        quoted_cell(scope.map_or("", |scope| &scope.location)),
        number_cell(scope.map(|scope| scope.bytes_read)),
        number_cell(scope.map(|scope| scope.bytes_total)),
        quoted_cell(recovery_for_scripts(machine.custody, health)),
        machine.bytes.to_string(),
        machine.bytes_added.to_string(),
        quoted_cell(&kinds.join(" ")),
        time_cell(machine.complete_from),
    ]
}

fn number_cell(number: Option<u64>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}

/// Spreadsheets recognize a time only without its zone.
fn time_cell(at: Option<UnixMillis>) -> String {
    at.map(|at| at.to_string().trim_end_matches('Z').to_owned()).unwrap_or_default()
}

/// Quotes a text, and puts an apostrophe before whatever could start a formula.
///
/// A spreadsheet that expects semicolons ignores the quotes, so a cell can also start after each semicolon.
pub(super) fn quoted_cell(text: &str) -> String {
    let disarmed = |part: &str| {
        let start = part.trim_start_matches(|char: char| char.is_whitespace() || char == '"');
        let is_formula = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
        format!("{}{}", if is_formula { "'" } else { "" }, part.replace('"', "\"\""))
    };
    format!("\"{}\"", escape_controls(text).split(';').map(disarmed).collect::<Vec<_>>().join(";"))
}
