//! Shows the cautions of the last state's snapshots, except for losses that its older layers make up.
//!
//! A layer is a snapshot with the paths that are restored from it. A loss is data that an earlier snapshot has and a
//! later one lacks.

use actors_client::snapshots::StateLayer;
use actors_client::{
    Client, SnapshotReader as _,
    snapshots::{SelectionScope, select},
};
use control::{
    retention::thresholds::is_back,
    snapshots::{DataLoss, SnapshotRef},
};
use node_session::{
    command,
    error::CliError,
    selection::{CautionLevel, CautionReporter, CautionWording},
};
use protocol::{
    format::tree::{Entry, EntryContent},
    ids::SnapshotId,
    path::Path,
};

/// Shows the cautions, and returns the earlier snapshots that they name for having more data.
pub async fn show_cautions(
    client: &mut Client,
    layers: &[StateLayer],
    reporter: &CautionReporter,
) -> Result<Vec<SnapshotId>, CliError> {
    let all = client.snapshots().await?;
    let scope = SelectionScope::of(&all);
    for layer in layers {
        let address = SnapshotRef::IdPrefix(layer.record.id.to_string()).into();
        for caution in Box::pin(select(client, &scope, &address, &[])).await?.cautions {
            match caution.loss() {
                Some(loss) if is_compensated(client, layers, layer, loss).await => {}
                _ => reporter.show(&caution),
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

/// Whether the recovery compensates for the loss in `shrunk`: the earlier snapshot is a layer too, and the older layers
/// of either series add enough bytes for the loss to count as ended.
async fn is_compensated(client: &mut Client, layers: &[StateLayer], shrunk: &StateLayer, loss: &DataLoss) -> bool {
    let (Some(before), Some(after)) = (&loss.before, &loss.after) else { return false };
    if !layers.iter().any(|layer| layer.record.id == loss.earlier.id) {
        return false;
    }
    let mut bytes = after.bytes;
    let series = [shrunk.record.commit.series, loss.earlier.commit.series];
    for layer in layers.iter().skip_while(|layer| layer.record.id != shrunk.record.id).skip(1) {
        if series.contains(&layer.record.commit.series) {
            bytes = bytes.saturating_add(bytes_in(client, layer).await);
        }
    }
    is_back(before.bytes, bytes)
}

/// The length of a layer's files, as far as they can be listed.
async fn bytes_in(client: &mut Client, layer: &StateLayer) -> u64 {
    let mut bytes = 0_u64;
    let is_outermost = |root: &&Path| !root.ancestors().skip(1).any(|above| layer.region.contains(above));
    for root in layer.region.roots().filter(is_outermost) {
        let mut count = |path: &Path, entry: &Entry| {
            // A backup counts the names of one file once.
            if let EntryContent::File { len, .. } = entry.what
                && layer.region.contains(path)
            {
                bytes = bytes.saturating_add(len / entry.attributes.links.max(1));
            }
            true
        };
        // Files that cannot be listed do not count, so the warning stays.
        let _ = client.ls(&layer.record, root.into(), true, &mut count).await;
    }
    bytes
}
