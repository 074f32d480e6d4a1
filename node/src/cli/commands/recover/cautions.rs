//! Shows the cautions of a recovery, and words those that only `recover` has. The kinds are stable names in its JSON output.

use actors_client::{
    Client, SnapshotReader as _, UnfinishedRecovery,
    snapshots::{LeftOutReason, SelectionScope, StateLayer, select},
};
use control::{
    advice::Cure,
    snapshots::{DataLoss, Moment, SnapshotRef},
};
use node_host::{
    human,
    text::{escape_controls, safe_path, shell_word},
};
use node_session::{
    advice::ShellWord,
    command,
    error::CliError,
    selection::{CautionLevel, CautionReporter, CautionWording, moment::at_value},
};
use protocol::{
    ids::SnapshotId,
    job::JobName,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::RepoError;

use super::plan::{layer_text, paths_text};

/// A snapshot's id and date.
pub fn snapshot_label(record: &SnapshotRecord) -> String {
    format!("snapshot {} of {}", record.id.short(), human::time(record.taken_at()))
}

fn note(kind: &'static str, text: String, alternative: Option<SnapshotId>) -> CautionWording {
    CautionWording { kind, level: CautionLevel::Note, text, alternative }
}

fn warning(kind: &'static str, text: String) -> CautionWording {
    CautionWording { kind, level: CautionLevel::Warning, text, alternative: None }
}

pub fn unreadable(record: &SnapshotRecord, error: &RepoError) -> CautionWording {
    let reason = error.full_message();
    let text = format!(
        "The files of {} are missing or older, because it cannot be read: {}",
        snapshot_label(record),
        escape_controls(&reason)
    );
    warning("unreadable", text)
}

pub fn forgotten(id: SnapshotId) -> CautionWording {
    let text = format!(
        "The files of snapshot {} are missing or older, because it was forgotten after this recovery began. An admin \
         can undelete it for seven days.",
        id.short()
    );
    warning("forgotten", text)
}

/// `paths` are the snapshot's sources.
pub fn unused(record: &SnapshotRecord, job: Option<JobName>, paths: &str) -> CautionWording {
    let job = job.map(|job| format!(" (job {job})")).unwrap_or_default();
    let text = format!("There are newer snapshots of {paths}, so {}{job} is not used.", snapshot_label(record));
    note("unused", text, Some(record.id))
}

/// `path` is the file of a stream, which another job's newer stream has too.
pub fn same_stream(record: &SnapshotRecord, job: &JobName, path: &str) -> CautionWording {
    let text = format!(
        "The job {job} is not restored, because a newer snapshot has another file named {path}. Its newest is {}.",
        snapshot_label(record)
    );
    CautionWording { alternative: Some(record.id), ..warning("same_stream", text) }
}

pub fn left_out(layer: &StateLayer, job: &str, reason: &LeftOutReason, moment: Moment) -> CautionWording {
    let at = at_value(moment).map(|value| format!(" --at {}", shell_word(&value))).unwrap_or_default();
    let why = match reason {
        LeftOutReason::WaitsFor(path) => format!("waits for {}", safe_path(path)),
        LeftOutReason::Removed => "is no longer in the policy".into(),
    };
    let text = format!(
        "The job {job} {why}, so it is restored only with --with-job {job}{at}. It has {} in {}.",
        paths_text(layer.region.roots()),
        snapshot_label(&layer.record)
    );
    note("job_left_out", text, Some(layer.record.id))
}

/// `older` is the newest snapshot that was made without `rules`.
pub fn excluded(newer: &SnapshotRecord, older: &SnapshotRecord, rules: &[&str]) -> CautionWording {
    let text = format!(
        "The files that snapshot {} excludes by '{}' are not restored; {find} searches all snapshots by name. The \
         files may be in {}, which excludes less.",
        newer.id.short(),
        escape_controls(&rules.join("', '")),
        snapshot_label(older),
        find = command!("nuthatch find NAME")
    );
    note("excluded", text, Some(older.id))
}

pub fn later_unused(recovery: &UnfinishedRecovery, count: usize) -> CautionWording {
    let text = format!(
        "This continues the recovery that began at {}, and leaves out {}. To start anew from the newest \
         snapshots, first run {}.",
        human::time(recovery.started),
        human::counted(count as u64, "later snapshot"),
        Cure::AbandonRecovery
    );
    note("later_unused", text, None)
}

pub fn missing_drive(record: &SnapshotRecord, drive: &Path) -> CautionWording {
    let drive = safe_path(drive);
    let text = format!(
        "{drive} cannot be opened on this machine, so its files are not restored. To restore them elsewhere: nuthatch \
         restore {}:{drive} DIRECTORY",
        record.id.short()
    );
    warning("missing_drive", text)
}

pub fn filled_from_older(damaged: &SnapshotRecord, filler: &StateLayer) -> CautionWording {
    let text = format!(
        "Snapshot {} has damaged directories, so this recovery took {}. Later changes are missing there, and deleted \
         files may be back.",
        damaged.id.short(),
        layer_text(filler)
    );
    warning("filled_from_older", text)
}

pub fn older_files() -> CautionWording {
    let text = "An earlier run took files from older snapshots, and this run could not replace all of them. The \
                destination may still hold older files. To get the last state, repeat this command with an empty directory after --to.";
    warning("older_files", text.into())
}

/// `examples` are the first of the kept files.
pub fn edits_kept(count: u64, examples: &[PathBuf]) -> CautionWording {
    let text = format!(
        "This run kept {} that changed after the recovery began, and did not restore the backed-up version: {}. If a \
         program has created a file anew, get the old one with {restore} from a snapshot above. --overwrite always \
         replaces all such files, and also undoes your own edits.",
        human::counted(count, "file"),
        paths_text(examples.iter().map(PathBuf::as_path)),
        restore = command!("nuthatch restore ID:PATH DIRECTORY").as_written()
    );
    warning("edits_kept", text)
}

pub fn device_image(snapshot: SnapshotId, path: &Path) -> CautionWording {
    if protocol::format::guest::name_in(path).is_some() {
        let text = format!(
            "{} is a virtual machine, and is not restored. To get it back, remove its old definition with virsh, and run: {}",
            safe_path(path),
            command!("nuthatch restore {}:{} DIRECTORY", snapshot.short(), ShellWord::path(path)).line()
        );
        return warning("device_image", text);
    }
    let text = format!(
        "{} is the image of a block device, and is not restored. To write it to a device: {}",
        safe_path(path),
        command!("nuthatch restore {}:{} DEVICE", snapshot.short(), ShellWord::path(path)).line()
    );
    warning("device_image", text)
}

/// Shows the cautions of the layers' snapshots, and returns the earlier ones that they name for having more data.
pub async fn show_for_layers(
    client: &mut Client,
    all: &[SnapshotRecord],
    layers: &[StateLayer],
    reporter: &CautionReporter,
) -> Result<Vec<SnapshotId>, CliError> {
    let scope = SelectionScope::of(all);
    // The recovery takes a missing disk from the earlier snapshot.
    let is_filled =
        |loss: &DataLoss| loss.alarm.is_none() && layers.iter().any(|layer| Some(layer.record.id) == loss.earlier_id());
    for layer in layers {
        let address = SnapshotRef::IdPrefix(layer.record.id.to_string()).into();
        for caution in Box::pin(select(client, &scope, &address, &[])).await?.cautions {
            if !caution.loss().is_some_and(is_filled) {
                reporter.show(&caution);
            }
        }
        // The restore of the layer reports a manifest that cannot be read.
        if let Ok(snapshot) = client.show(&layer.record).await {
            reporter.show_failed_dumps(&snapshot);
        }
    }
    if client.has_returned_backups().await {
        let text = format!(
            "This machine may have newer backups than those that are restored here: a copy has some that the server \
             does not list. {} lists them, with that copy's mount point or address as LOCATION. Restore them with the \
             same options.",
            command!("nuthatch snapshots --kit-file FILE --from-storage LOCATION").as_written()
        );
        let level = CautionLevel::Warning;
        reporter.show_worded(CautionWording { kind: "unlisted_backups", level, text, alternative: None });
    }
    Ok(reporter.larger_snapshots())
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn path_of_a_device_image_is_quoted_in_its_command() {
        let text = device_image(SnapshotId([0; 32]), Path::new("/dev/disk/by-label/my disk")).text;
        assert!(text.ends_with(":'/dev/disk/by-label/my disk' DEVICE"), "{text}");
    }
}
