//! Warns of earlier snapshots that are held or much larger, unless the last state has their files anyway.

use actors_client::{Client, Reader as _, snapshots::Shrinkage};
use node_session::{error::CliError, selection::shrinkage, terminal::output::Output};
use protocol::{
    format::tree::{Entry, What},
    ids::SnapshotId,
    path::Path,
};

use super::plan::Layer;

/// The share of an earlier snapshot's bytes that shows that its files are back. A hold ends at the same share.
const BACK_PERCENT: u64 = 90;

/// Prints the warnings, and returns the snapshots that they name.
pub async fn warn(client: &mut Client, layers: &[Layer], output: Output) -> Result<Vec<SnapshotId>, CliError> {
    let all = client.snapshots().await?;
    let mut named = Vec::new();
    for layer in layers {
        for finding in shrinkage::find(client, &all, &layer.record, None, output).await {
            let is_new = !named.contains(&finding.earlier.id);
            if is_new && !is_made_up(client, layers, layer, &finding).await {
                output.note(&shrinkage::warning(&layer.record, &finding));
                named.push(finding.earlier.id);
            }
        }
    }
    Ok(named)
}

/// Whether the earlier snapshot is restored too, and the older layers supply what `shrunk` lacks against it.
async fn is_made_up(client: &mut Client, layers: &[Layer], shrunk: &Layer, finding: &Shrinkage) -> bool {
    let (Some(before), Some(after)) = (&finding.before, &finding.after) else { return false };
    if !layers.iter().any(|layer| layer.record.id == finding.earlier.id) {
        return false;
    }
    let mut bytes = after.bytes;
    let series = [shrunk.record.commit.series, finding.earlier.commit.series];
    for layer in layers.iter().skip_while(|layer| layer.record.id != shrunk.record.id).skip(1) {
        if series.contains(&layer.record.commit.series) {
            bytes = bytes.saturating_add(bytes_in(client, layer).await);
        }
    }
    bytes.saturating_mul(100) >= before.bytes.saturating_mul(BACK_PERCENT)
}

/// The length of a layer's files, as far as they can be listed.
async fn bytes_in(client: &mut Client, layer: &Layer) -> u64 {
    let mut bytes = 0_u64;
    let is_outermost = |root: &&Path| !root.ancestors().skip(1).any(|above| layer.region.contains(above));
    for root in layer.region.roots().filter(is_outermost) {
        let mut count = |path: &Path, entry: &Entry| {
            // A backup counts the names of one file once.
            if let What::File { len, .. } = entry.what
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
