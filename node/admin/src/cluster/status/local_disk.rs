//! Finds out whether a storage is unreachable because its disk on this machine is not mounted.
//!
//! No orchestrator knows the directory of a built-in storage, but the server's configuration does.

use std::path::{Path, PathBuf};

use control::{
    advice::sentences::OutageCause,
    cluster_health::{ClusterIssue, ClusterIssues},
};
use node_session::{session::OperatorSession, settings::NodeSettings};
use protocol::record::Storage;

use crate::storage::free::trash::{HOME_CONFIG, SERVICE_CONFIG};

/// Names the missing directory in the issue of each storage that this machine should serve.
pub(super) fn explain_outages(issues: &mut ClusterIssues, storages: &[Storage], session: &OperatorSession) {
    for storage in storages {
        // A disk that has let a request time out could hang this command too.
        let may_lack_disk = |issue: &ClusterIssue| {
            issue.about == storage.name
                && matches!(
                    issue.outage,
                    Some(
                        OutageCause::MarkerMissing
                            | OutageCause::DiskFailed
                            | OutageCause::ConnectFailed
                            | OutageCause::Other
                    )
                )
        };
        if !issues.iter().any(may_lack_disk) {
            continue;
        }
        let configs = [PathBuf::from(session.home.location()).join(HOME_CONFIG), SERVICE_CONFIG.into()];
        let mut directories =
            configs.iter().filter_map(|config| served_directory(storage, NodeSettings::load(config).ok()?));
        if let Some(missing) = directories.find(|directory| looks_unmounted(directory)) {
            issues.blame_missing_disk(&storage.name, &missing.to_string_lossy());
        }
    }
}

/// Whether a storage's objects are missing and no disk is mounted there. If one is mounted, the objects are lost
/// instead.
fn looks_unmounted(directory: &Path) -> bool {
    let is_missing = matches!(directory.join("buckets").try_exists(), Ok(false));
    if !is_missing {
        return false;
    }
    let nearest_existing = directory.ancestors().find(|path| path.exists());
    !nearest_existing.is_some_and(is_mount_point)
}

#[cfg(target_os = "linux")]
fn is_mount_point(path: &Path) -> bool {
    path.parent().is_some() && path.canonicalize().is_ok_and(|path| node_host::remote_fs::is_mounted(&path))
}

#[cfg(not(target_os = "linux"))]
fn is_mount_point(_: &Path) -> bool {
    false
}

/// The directory of a configuration's built-in storage, if that answers at the storage's address.
fn served_directory(storage: &Storage, settings: NodeSettings) -> Option<PathBuf> {
    let role = settings.storage?;
    let (host, port) = storage.endpoint.strip_prefix("https://")?.rsplit_once(':')?;
    let is_named = role.names.iter().any(|name| name == host.trim_matches(['[', ']']));
    (is_named && port.parse() == Ok(role.listen.port())).then_some(role.dir)
}
