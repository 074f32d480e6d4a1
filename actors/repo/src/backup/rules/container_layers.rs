//! Finds the writable layers of containers among the layers of their images.
//!
//! An image can be pulled again, but a writable layer has the only copy of what its container wrote outside a volume.

use std::sync::Arc;

use env::files::{Directory, Name};
use protocol::path::{OsStr, Path, PathBuf};

use super::{
    rule_files::read_first_bytes,
    tool_data::{ContainerEngine, engine_of_layers, has_path},
};

/// Podman's list takes about a kilobyte for each container.
const INDEX_BYTES_MAX: usize = 64 << 20;
/// The directory of containerd's layers on overlayfs.
const CONTAINERD_LAYERS: &str = "io.containerd.snapshotter.v1.overlayfs";

/// The directories with the files of the writable layers, if the entry `path` of `root` is where an engine keeps its
/// layers. Blocks.
pub fn writable_layers(root: &dyn Directory, path: &Path) -> Option<Vec<PathBuf>> {
    let engine = engine_of_layers(root, path)?;
    let driver = path.file_name()?.to_str()?;
    let files_of_layer: fn(&str) -> String = match driver {
        "overlay" | "overlay2" | "fuse-overlayfs" => |id| format!("{id}/diff"),
        "aufs" => |id| format!("diff/{id}"),
        "btrfs" => |id| format!("subvolumes/{id}"),
        "vfs" => |id| format!("dir/{id}"),
        CONTAINERD_LAYERS => |id| format!("snapshots/{id}/fs"),
        _ => return None,
    };
    let ids = match engine {
        _ if driver == CONTAINERD_LAYERS => containerd_ids(root),
        ContainerEngine::Docker => docker_ids(root, driver),
        ContainerEngine::Podman => podman_ids(root, driver),
    };

    let is_id = |id: &&String| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    Some(ids.unwrap_or_default().iter().filter(is_id).map(|id| path.join(files_of_layer(id))).collect())
}

fn docker_ids(root: &dyn Directory, driver: &str) -> Option<Vec<String>> {
    let mounts = open_below(root, &format!("image/{driver}/layerdb/mounts"))?;
    let layer_id = |container: &OsStr| read_text(&*mounts.directory(Name::new(container).ok()?).ok()?, "mount-id");
    Some(mounts.names().ok()?.iter().filter_map(layer_id).map(|id| id.trim().to_owned()).collect())
}

/// The containers of `podman run --rm` are in another list, and are left out.
fn podman_ids(root: &dyn Directory, driver: &str) -> Option<Vec<String>> {
    let index = read_text(&*open_below(root, &format!("{driver}-containers"))?, "containers.json")?;
    // Quotes inside JSON strings are escaped, so only a key matches.
    let values = index.split("\"layer\":").skip(1);
    Some(values.filter_map(|value| value.split('"').nth(1)).map(str::to_owned).collect())
}

/// containerd's index is a database. But it unpacks an image without mounting it, and the kernel creates `work/work`
/// only when it mounts a layer for writing.
fn containerd_ids(root: &dyn Directory) -> Option<Vec<String>> {
    let snapshots = open_below(root, &format!("{CONTAINERD_LAYERS}/snapshots"))?;
    let names = snapshots.names().ok()?;
    let ids = names.iter().filter_map(OsStr::to_str).filter(|id| has_path(&*snapshots, &format!("{id}/work/work")));
    Some(ids.map(str::to_owned).collect())
}

fn open_below(directory: &dyn Directory, relative: &str) -> Option<Arc<dyn Directory>> {
    let (name, rest) = relative.split_once('/').unwrap_or((relative, ""));
    let child = directory.directory(Name::new(name).ok()?).ok()?;
    if rest.is_empty() { Some(child) } else { open_below(&*child, rest) }
}

fn read_text(directory: &dyn Directory, name: &str) -> Option<String> {
    let mut file = directory.file(Name::new(name).ok()?).ok()?;
    Some(String::from_utf8_lossy(&read_first_bytes(&mut *file, INDEX_BYTES_MAX).ok()?).into_owned())
}
