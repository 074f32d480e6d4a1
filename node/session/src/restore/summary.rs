//! The summary of a restore, as `restore` and `recover` print it.

use env::files::Limitation;
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use protocol::path::Path;
use repo::{AffectedEntries, RestoreOutcome};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    command,
    error::CommandExit,
    render::run_result::{self, FileError},
    terminal::output::CommandOutput,
};

/// The number of older entries that get a note each. The rest are counted.
const OLDER_NOTED_MAX: usize = 10;

/// An entry that is older than its snapshot.
#[derive(Debug, Serialize, JsonSchema)]
struct OlderEntry {
    path: String,
    /// The start of the last backup that could read it.
    from_ms: u64,
}

/// The statistics of a restore.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RestoreStatsJson {
    files: u64,
    unchanged: u64,
    kept: u64,
    directories: u64,
    others: u64,
    copied: u64,
    bytes: u64,
    bytes_fetched: u64,
    seconds: f64,
    renumbered: u64,
    mistaken: u64,
    owners_left: u64,
    set_ids_left: u64,
    xattrs_left: u64,
    locks_left: u64,
    attributes_unsupported: u64,
    problems: u64,
    problem_list: Vec<FileError>,
    no_room: u64,
    never_saved: u64,
    cloud_only: u64,
    older_files: u64,
    older: Vec<OlderEntry>,
    torn_files: Vec<String>,
    skipped_data_dirs: Vec<String>,
}

/// The statistics for scripts.
pub fn json(outcome: &RestoreOutcome, seconds: f64) -> RestoreStatsJson {
    RestoreStatsJson {
        files: outcome.files,
        unchanged: outcome.unchanged,
        kept: outcome.kept,
        directories: outcome.directories,
        others: outcome.others,
        copied: outcome.links_copied,
        bytes: outcome.bytes,
        bytes_fetched: outcome.bytes_fetched,
        seconds,
        renumbered: outcome.owners_renumbered,
        mistaken: outcome.owners_mistaken,
        owners_left: outcome.skipped_attributes.owners,
        set_ids_left: outcome.skipped_attributes.set_ids,
        xattrs_left: outcome.skipped_attributes.xattrs,
        locks_left: outcome.skipped_attributes.locks,
        attributes_unsupported: outcome.unsupported,
        problems: outcome.problems.count,
        problem_list: FileError::list(&outcome.problems.listed),
        no_room: outcome.no_space_problems,
        never_saved: outcome.flaws.count,
        cloud_only: outcome.cloud_only.count,
        older_files: outcome.older_entries.files,
        older: outcome
            .older_entries
            .listed
            .iter()
            .map(|(path, from)| OlderEntry { path: path.to_string_lossy().into_owned(), from_ms: from.0 })
            .collect(),
        torn_files: outcome.flaws.torn.paths.clone(),
        skipped_data_dirs: outcome.skipped_data_dirs.iter().map(|path| path.to_string_lossy().into_owned()).collect(),
    }
}

/// The totals in a few words, such as `1 file (2 unchanged)`. Links and other entries without content count as files.
pub fn text(outcome: &RestoreOutcome) -> String {
    format!("{}{}", restored_text(outcome), untouched_text(outcome))
}

/// The totals with the target directory, such as `1 file to /tmp/out (2 unchanged)`.
pub fn text_with_target(outcome: &RestoreOutcome, target: &Path) -> String {
    format!("{} to {}{}", restored_text(outcome), safe_path(target), untouched_text(outcome))
}

fn restored_text(outcome: &RestoreOutcome) -> String {
    human::counted(outcome.files + outcome.others, "file")
}

fn untouched_text(outcome: &RestoreOutcome) -> String {
    let counts = [(outcome.unchanged, "unchanged"), (outcome.kept, "kept")].into_iter().filter(|(count, _)| *count > 0);
    let parts: Vec<_> = counts.map(|(count, word)| format!("{} {word}", human::count(count))).collect();
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}

/// Lists the file errors that no note explains. The exit code reflects all file errors, and the snapshot's flaws.
pub fn finish(outcome: &RestoreOutcome, output: CommandOutput) -> CommandExit {
    let mut limitations = outcome.limitations.affected.iter();
    let has_unlisted_paths =
        limitations.any(|(kind, affected)| kind.is_error() && affected.count > affected.examples.len() as u64);
    if has_unlisted_paths {
        output.status("With --json, a restore lists the paths that it could not restore completely.");
    }
    run_result::report_file_errors(&outcome.other_problems(), "could not be restored completely", output);
    if outcome.problems.count + outcome.flaws.count == 0 { CommandExit::Success } else { CommandExit::FileErrors }
}

/// The one sentence for everything that a limitation of the destination affects.
fn limitation_note(limitation: Limitation, affected: &AffectedEntries) -> String {
    let text = match limitation {
        Limitation::Name => "Not restored, because the destination does not allow such names",
        Limitation::Symlink => "Not restored, because the destination cannot store symbolic links",
        Limitation::SpecialFile => "Not restored, because the destination cannot store pipes, sockets or devices",
        Limitation::AccessList => "Restored without access control lists, which the destination cannot store",
        Limitation::DestinationAccessList => {
            "Restored without its access control list, because it keeps its permissions"
        }
        Limitation::Owner => "Restored without the original owners, which the destination does not accept",
        Limitation::GroupAccess => "Restored without the group's permissions, because that group could not be set",
        Limitation::Mode => "Restored without the original permissions, which the destination does not keep",
        Limitation::Time => "Restored without the original modification times, which the destination does not keep",
        Limitation::Holes => "Restored at full size, because the destination does not keep the holes of sparse files",
        Limitation::Failed(failure) => {
            &format!("Restored without {}, because of the error \"{failure}\"", failure.attribute.words())
        }
    };
    let examples: Vec<_> = affected.examples.iter().map(safe_path).collect();
    let rest = affected.count.saturating_sub(examples.len() as u64);
    let more = if rest > 0 { format!(" and {} more", human::count(rest)) } else { String::new() };
    let advice = match limitation {
        Limitation::Name => {
            format!(
                " A directory counts with all its contents. Restore them to another disk, or save them under other \
                 names with {}.",
                command!("nuthatch dump").as_written()
            )
        }
        Limitation::Symlink | Limitation::AccessList => {
            format!(
                " To keep them, restore to another disk, or write a tar archive with {}.",
                command!("nuthatch dump").as_written()
            )
        }
        _ => String::new(),
    };
    format!("{text}: {}{more}.{advice}", examples.join(", "))
}

/// Prints one note for each kind of path or metadata that the restore skipped or changed.
pub fn print_notes(outcome: &RestoreOutcome, output: CommandOutput) {
    for note in notes(outcome) {
        output.note(&note);
    }
}

/// The notes that [`print_notes`] prints.
pub fn notes(outcome: &RestoreOutcome) -> Vec<String> {
    let mut notes: Vec<String> = run_result::flaw_warnings(&outcome.flaws).collect();
    for path in &outcome.database_dumps {
        notes.push(format!(
            "Note: The tables of a MariaDB or MySQL server are in a dump. To get them back, start a new, empty server, \
             and run `mariadb --max-allowed-packet=1G <{}`. For MySQL, the program is `mysql`.",
            node_host::text::path_word(path)
        ));
    }
    for (path, from) in outcome.older_entries.listed.iter().take(OLDER_NOTED_MAX) {
        notes.push(format!(
            "Warning: {} is as it was on {}, because later backups could not read it.",
            safe_path(path),
            human::time(*from)
        ));
    }
    if outcome.older_entries.listed.len() > OLDER_NOTED_MAX {
        let files = human::counted(outcome.older_entries.files, "file");
        notes.push(format!("Warning: {files} in all are older than the snapshot. --json lists more paths."));
    }
    if outcome.cloud_only.count > 0 {
        let location = match &outcome.cloud_only.example {
            Some(directory) => {
                format!("Such files are missing or out of date, for example in {}", safe_path(directory))
            }
            None => "Such files may be missing from this restore".into(),
        };
        notes.push(format!(
            "Warning: The backup could not read {}. {location}. Get them from the cloud service, or from an older \
             snapshot.",
            human::counted(outcome.cloud_only.count, "cloud-only item")
        ));
    }
    for path in &outcome.skipped_data_dirs {
        notes.push(format!(
            "Note: {} was skipped, because it belongs to a data directory in use. This machine keeps its current keys.",
            safe_path(path)
        ));
    }
    let omitted = &outcome.skipped_attributes;
    let restriction = if outcome.stores_no_owners { "the destination does not accept" } else { "only root may set" };
    if omitted.owners > 0 {
        let set_ids = match omitted.set_ids {
            0 => String::new(),
            count => format!(" The setuid and setgid bits of {} were dropped.", human::counted(count, "file")),
        };
        notes.push(format!(
            "The owner or group of {} has changed, because {restriction} other owners.{set_ids}",
            human::counted(omitted.owners, "item")
        ));
    }
    if outcome.owners_renumbered > 0 {
        notes.push(format!(
            "Ownership was restored by name for {} with a different numeric id on this machine. To keep the numeric \
             ids, use --numeric-owners.",
            human::counted(outcome.owners_renumbered, "owner")
        ));
    }
    if outcome.ids_kept > 0 {
        notes.push(format!(
            "Owners keep their numeric ids, to agree with the restored /etc/passwd. On the running system, those of {} \
             differ. To restore owners by name instead, add --exclude '/etc/{{passwd,group,shadow,gshadow}}'.",
            human::counted(outcome.ids_kept, "owner")
        ));
    }
    if outcome.owners_mistaken > 0 {
        notes.push(format!(
            "The snapshot has {} unknown on this machine, where other users or groups have the same numeric ids. \
             The files of such users now belong to root, and such groups have no permissions. To keep the numeric \
             ids instead, use --numeric-owners.",
            human::counted(outcome.owners_mistaken, "owner")
        ));
    }
    if outcome.links_copied > 0 {
        notes.push(format!(
            "Copies were made in place of {}, which the destination does not support.",
            human::counted(outcome.links_copied, "hard link")
        ));
    }
    if omitted.xattrs > 0 {
        notes.push(format!(
            "The restore skipped {} that {restriction}.",
            human::counted(omitted.xattrs, "extended attribute")
        ));
    }
    if let Some((path, attribute)) = &outcome.unsupported_example {
        notes.push(format!(
            "The destination cannot store some attributes of {}, such as {} of {}. They remain in the snapshot.",
            human::counted(outcome.unsupported, "item"),
            escape_controls(attribute),
            safe_path(path)
        ));
    }
    if omitted.locks > 0 {
        notes.push(format!(
            "The immutable or append-only flag (chattr +i, +a) was not restored on {}, because {restriction} it.",
            human::counted(omitted.locks, "item")
        ));
    }
    notes.extend(outcome.limitations.affected.iter().map(|(kind, affected)| limitation_note(*kind, affected)));
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_omits_counts_of_zero() {
        let one = RestoreOutcome { files: 1, directories: 2, bytes: 5, ..RestoreOutcome::default() };
        assert_eq!(text(&one), "1 file");
        let more = RestoreOutcome { others: 1, unchanged: 3, kept: 4, ..one };
        assert_eq!(text_with_target(&more, Path::new("/out")), "2 files to /out (3 unchanged, 4 kept)");
    }
}
