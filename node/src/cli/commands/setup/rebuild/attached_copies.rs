//! Lets a rebuild read the copies that only the lost server served: disks that are mounted here, and remotes.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use actors_operator::RecoveredCluster;
use env::{ObjectStore, Storages, TicketedStore, store::StoreError};
use node_host::{
    human,
    mount_table::{MOUNTINFO, MountEntry},
    text::{escape_controls, shell_word},
    text_file,
};
use node_session::{error::CliError, remote::RemoteAddress, terminal::output::CommandOutput};
use protocol::{
    limits,
    names::{MARKER, ObjectKey, ObjectPrefix},
    path::to_host,
    record::{Location, Storage, StorageCredential},
};

use super::source::{RebuildSource, find_cluster_directory};

const MOUNT_TABLE_BYTES_MAX: u64 = 64 << 20;
/// The starts of the types of file systems on which a lookup may hang.
const NETWORK_FILE_SYSTEMS: [&str; 5] = ["nfs", "cifs", "smb", "fuse.", "autofs"];

/// Storages that read an attached copy from its directory, and everything else from its recorded address.
pub struct AttachedCopies {
    copies: Vec<RebuildSource>,
    others: Arc<dyn Storages>,
}

impl AttachedCopies {
    /// Looks for the copies that have not answered. Returns `None` if it finds none.
    pub async fn find(
        remains: &RecoveredCluster,
        home: &Path,
        others: Arc<dyn Storages>,
        output: CommandOutput,
    ) -> Option<Self> {
        let unread = remains.other_locations.iter().filter(|other| !other.was_primary && other.unreachable.is_some());
        let mut copies = Vec::new();
        for other in unread {
            let mut candidates = Box::pin(candidates(&other.location, home, output)).await;
            // Each disk carries a credential of its own.
            candidates.retain(|candidate| remains.has_credential(&other.location, &candidate.credential));
            copies.extend(candidates.pop());
        }
        (!copies.is_empty()).then_some(Self { copies, others })
    }
}

impl Storages for AttachedCopies {
    fn ticketed(&self, storage: &Storage) -> Result<Arc<dyn TicketedStore>, StoreError> {
        self.others.ticketed(storage)
    }

    fn store(&self, storage: &Storage, credential: &StorageCredential) -> Result<Arc<dyn ObjectStore>, StoreError> {
        match self.copies.iter().find(|copy| copy.credential == *credential) {
            Some(copy) => Ok(copy.store.clone()),
            None => self.others.store(storage, credential),
        }
    }
}

/// The readable directories that may be this copy. The rebuild warns of a copy that it has not compared.
async fn candidates(copy: &Location, home: &Path, output: CommandOutput) -> Vec<RebuildSource> {
    if let Some(address) = &copy.settings.remote {
        output.status(&format!("Looking for the copy at {}.", escape_controls(address)));
        let Ok(address) = RemoteAddress::parse(address) else { return Vec::new() };
        return RebuildSource::on_remote(&address).await.into_iter().flatten().collect();
    }
    if !copy.settings.is_removable {
        return Vec::new();
    }

    let former_directory = node_admin::storage::copy::served_directory(home, copy);
    clusters_in(former_directory.into_iter().chain(local_mount_points()).collect()).await
}

/// Fails if a mounted copy has more backups than the source, and was added after the source's last round. The ledger
/// backup does not know such a disk, so nothing else compares it.
pub async fn refuse_unknown_newer_disk(source: &RebuildSource, remains: &RecoveredCluster) -> Result<(), CliError> {
    let known = remains.other_locations.iter().map(|other| &other.location).chain(&remains.excluded_locations);
    for disk in clusters_in(local_mount_points()).await {
        let Some(mount_point) = disk.copy_mount_point() else { continue };
        let is_known = known.clone().any(|location| remains.has_credential(location, &disk.credential));
        let Ok(marker) = disk.store.get(MARKER, limits::MARKER_BYTES_MAX).await else { continue };
        if is_known
            || disk.address == source.address
            || source.store.get(MARKER, limits::MARKER_BYTES_MAX).await.ok() != Some(marker)
        {
            continue;
        }
        let Ok(on_disk) = commits_in(&disk).await else { continue };
        let newer = on_disk.difference(&commits_in(source).await?).count() as u64;
        if newer > 0 {
            let mount_point = mount_point.display().to_string();
            return Err(CliError::invalid(format!(
                "nothing was rebuilt, because the disk at {} has {} that the given location lacks",
                escape_controls(&mount_point),
                human::counted(newer, "snapshot")
            ))
            .hint(format!(
                "Rebuild from it, with --from {}. To go on without those snapshots, unmount it.",
                shell_word(&mount_point)
            )));
        }
    }
    Ok(())
}

/// A prune deletes no commit, so a location that lacks one has never had its snapshot.
async fn commits_in(location: &RebuildSource) -> Result<BTreeSet<ObjectKey>, StoreError> {
    let objects = location.store.list("client").await?;
    let keys = objects.iter().filter_map(|(path, _)| path.parse::<ObjectKey>().ok());
    Ok(keys.filter(|key| matches!(key.prefix, ObjectPrefix::Snapshot(_))).collect())
}

async fn clusters_in(directories: Vec<PathBuf>) -> Vec<RebuildSource> {
    let mut found = Vec::new();
    for directory in directories.iter().filter_map(|path| find_cluster_directory(path)) {
        found.extend(RebuildSource::in_directory(&directory).await.into_iter().flatten());
    }
    found
}

fn local_mount_points() -> Vec<PathBuf> {
    let Ok(table) = text_file::read_bytes(MOUNTINFO.as_ref(), MOUNT_TABLE_BYTES_MAX) else { return Vec::new() };
    let is_local = |mount: &MountEntry| !NETWORK_FILE_SYSTEMS.iter().any(|kind| mount.file_system.starts_with(kind));
    let mounts = table.split(|byte| *byte == b'\n').filter_map(MountEntry::parse);
    mounts.filter(is_local).map(|mount| to_host(&mount.point)).collect()
}
