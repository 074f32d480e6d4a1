//! Serves the disks of a rebuilt cluster's copies from its new server, which lacks the old one's services for them.

use std::{
    net::Ipv6Addr,
    path::{Path, PathBuf},
};

use node_host::{sockets::tcp_listener, text_file};
use node_s3::server::AccessFiles;
use node_session::{
    error::{CliError, ErrorCode},
    session::OperatorSession,
    storage::{read_ca_certificates, storages},
    terminal::output::CommandOutput,
};
use protocol::record::{Location, Storage};

use super::{
    CopyDisk, CopyTarget, DiskArgs, NewCopy, adoption_note,
    disk::SUBDIRECTORY,
    disk_service::{DiskService, port_of},
};

const MOUNT_TABLE: &str = "/proc/self/mounts";
/// Enough for tens of thousands of mounts.
const MOUNT_TABLE_BYTES_MAX: u64 = 16 << 20;

/// The server that takes the disks over.
pub struct AdoptingServer<'a> {
    /// The operator's directory.
    pub home: &'a Path,
    /// The host name or IP address at which the other machines reach it.
    pub address: &'a str,
    /// Whether systemd runs it.
    pub is_service: bool,
}

/// Adopts each disk that is mounted, or is at `given_mount_point`, and names the command for the others. Returns
/// whether all mounted disks work. A failure does not stop the others, because backups do not depend on them.
pub async fn reattach(
    session: &OperatorSession,
    server: &AdoptingServer<'_>,
    given_mount_point: Option<&Path>,
    output: CommandOutput,
) -> Result<bool, CliError> {
    let mut candidates = Vec::from_iter(given_mount_point.map(Path::to_path_buf));
    let table = text_file::read_bytes(Path::new(MOUNT_TABLE), MOUNT_TABLE_BYTES_MAX);
    candidates.extend(table.iter().flat_map(|table| mounted_devices(&String::from_utf8_lossy(table))));

    let mut all_work = true;
    let copies: Vec<Location> = storages(session).await?.iter().flat_map(Storage::copies).collect();
    for copy in copies.iter().filter(|copy| copy.settings.is_removable) {
        let name = &copy.storage.name;
        if DiskService::find(server.home, copy).is_some() {
            continue;
        }
        let Some(mount_point) = candidates.iter().find(|path| copy.settings.is_disk() && is_disk_of(path, copy)) else {
            output.note(&format!("Note: {}", adoption_note(copy)));
            continue;
        };
        match Box::pin(adopt_disk(session, server, copy, mount_point, output)).await {
            Ok(()) => {}
            // The disk is adopted, and only its first round has met damage.
            Err(error) if error.code == ErrorCode::Corrupt => output.note(&format!("Warning: {}.", error.message)),
            Err(error) => {
                output.note(&format!("Warning: The copy {name:?} is not ready: {error}\n{}", adoption_note(copy)));
                all_work = false;
            }
        }
    }
    Ok(all_work)
}

async fn adopt_disk(
    session: &OperatorSession,
    server: &AdoptingServer<'_>,
    copy: &Location,
    mount_point: &Path,
    output: CommandOutput,
) -> Result<(), CliError> {
    // At its old address, the copy keeps the record of its rounds, and the firewall needs no change.
    let port = port_of(copy).filter(|port| tcp_listener((Ipv6Addr::UNSPECIFIED, *port).into()).is_ok());
    let options =
        DiskArgs { address: Some(server.address.into()), port, any_dir: true, no_service: !server.is_service };
    let disk = CopyDisk::check(mount_point, options, server.home)?;
    let added = NewCopy::adopting(&copy.storage.name).add(session, server.home, CopyTarget::Disk(disk), output).await?;
    output.status(&node_session::advice::render(&added.summary));
    Ok(())
}

/// Whether the disk at `mount_point` is this copy. Each disk has a CA of its own, which the storage's record lists.
fn is_disk_of(mount_point: &Path, copy: &Location) -> bool {
    let ca_file = AccessFiles::of(&mount_point.join(SUBDIRECTORY)).ca_file();
    read_ca_certificates(&ca_file).is_ok_and(|certificates| certificates == copy.storage.ca_certificates)
}

/// The mount points of local devices. Network file systems are left out, because a dead one would block.
fn mounted_devices(table: &str) -> Vec<PathBuf> {
    let mount_point = |line: &str| {
        let escaped = line.strip_prefix("/dev/")?.split(' ').nth(1)?;
        Some(PathBuf::from(escaped.replace("\\040", " ")))
    };
    table.lines().filter_map(mount_point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_devices_are_searched() {
        let table =
            "/dev/sdb1 /media/ada/My\\040Disk exfat rw 0 0\nnas:/srv /mnt/nas nfs rw 0 0\nproc /proc proc rw 0 0\n";
        assert_eq!(mounted_devices(table), [Path::new("/media/ada/My Disk")]);
    }
}
