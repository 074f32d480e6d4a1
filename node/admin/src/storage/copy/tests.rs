//! Tests of the checks that keep a command away from another copy's disk, service and login.

use std::path::{Path, PathBuf};

use node_session::{
    remote::{RemoteAddress, RemoteWithLogin},
    terminal::output::CommandOutput,
};
use protocol::{
    ids::RepositoryId,
    record::{Location, LocationSettings, Storage},
};

use super::{CopyDisk, DiskArgs, SUBDIRECTORY, disk_identity, disk_service::DiskService, remote};
use crate::testing::{NOW, put, put_location, storage, storage_with_copies};

const ADDRESS: &str = "sftp://ada@box.test/backups";

fn output() -> CommandOutput {
    CommandOutput::new(false)
}

/// Creates a login with its SSH key.
fn put_login(home: &Path, name: &str) -> RemoteWithLogin {
    let login_dir = home.join("remotes").join(name);
    put(&login_dir.join("key"), "private");
    RemoteWithLogin { address: RemoteAddress::parse(ADDRESS).unwrap(), login_dir }
}

/// Writes the files of a service that is never started, and returns its copy.
fn put_service(home: &Path, port: u16, login: &RemoteWithLogin) -> Location {
    let data_dir = home.join(format!("copy-{port}"));
    let config = format!(
        "data_dir = '{}'\nroles = ['storage']\n[storage]\nlisten = '127.0.0.1:{port}'\ndir = '{}'\n\
         names = ['server.test']\nremote = '{ADDRESS}'\nremote_login_dir = '{}'\n",
        data_dir.display(),
        home.join("mount").display(),
        login.login_dir.display()
    );
    put(&data_dir.with_extension("toml"), config);
    put(&data_dir.join("storage-id"), "id");

    let storage = Storage { endpoint: format!("https://server.test:{port}"), ..storage("box") };
    Location { slot: 1, storage, settings: LocationSettings::removable(), since: NOW }
}

fn has_key(login: &RemoteWithLogin) -> bool {
    login.login_dir.join("key").exists()
}

#[tokio::test]
async fn a_shared_login_is_deleted_only_with_its_last_copy() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let [shared, other] = ["shared", "other"].map(|name| put_login(home, name));
    let copies = [9301, 9302].map(|port| put_service(home, port, &shared));
    put_service(home, 9303, &other);
    put(&home.join("notes.toml"), "not a configuration");

    DiskService::find(home, &copies[0]).unwrap().uninstall(output()).await;
    assert!(!home.join("copy-9301.toml").exists());
    assert!(!home.join("copy-9301/storage-id").exists());
    assert!(has_key(&shared));

    DiskService::find(home, &copies[1]).unwrap().uninstall(output()).await;
    assert!(!shared.login_dir.exists());
    assert!(has_key(&other));
    assert!(home.join("copy-9303.toml").exists());
}

#[test]
fn a_login_stays_if_any_configuration_names_it_or_none_can_be_listed() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let logins = ["one", "two", "three"].map(|name| put_login(home, name));
    for (port, login) in [9301, 9302, 9303].into_iter().zip(&logins) {
        put_service(home, port, login);
    }

    for login in &logins {
        remote::forget_login(login, home, output());
        remote::forget_login(login, &home.join("absent"), output());
        assert!(has_key(login), "{login:?}");
    }
}

#[tokio::test]
async fn a_failed_addition_removes_its_service_and_keeps_the_authorized_key() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let login = put_login(home, "box");
    let copy = put_service(home, 9301, &login);

    DiskService::find(home, &copy).unwrap().roll_back(output()).await;
    assert!(!home.join("copy-9301.toml").exists());
    assert!(has_key(&login));
}

#[test]
fn a_service_does_not_belong_to_another_machines_copy_with_the_same_port() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let mut copy = put_service(home, 9301, &put_login(home, "box"));
    copy.storage.endpoint = "https://other.test:9301".into();
    assert!(DiskService::find(home, &copy).is_none());
}

/// A directory in place of a mounted disk, which holds `contents`.
fn disk(mount_point: PathBuf, contents: Option<Storage>) -> CopyDisk {
    let directory = mount_point.join(SUBDIRECTORY);
    if let Some(contents) = contents {
        put_location(&directory, &contents);
    }
    CopyDisk { directory, mount_point, remote: None, options: DiskArgs::default() }
}

fn foreign_storage() -> Storage {
    Storage { repository: RepositoryId([2; 16]), ..storage("foreign") }
}

#[test]
fn a_disk_with_another_location_or_repository_does_not_become_a_copy() {
    let main = storage_with_copies(&["usb", "drawer"]);
    for (contents, refusal) in [
        (None, None),
        (Some(storage("usb")), None),
        (Some(storage("removed")), None),
        (Some(storage("main")), Some("in use as \"main\"")),
        (Some(storage("drawer")), Some("in use as \"drawer\"")),
        (Some(foreign_storage()), Some("another repository")),
    ] {
        let mount_point = tempfile::tempdir().unwrap();
        let error = disk(mount_point.path().into(), contents).check_contents(&main, "usb").err();
        assert_eq!(error.is_some(), refusal.is_some(), "{error:?} {refusal:?}");
        assert!(error.zip(refusal).is_none_or(|(error, refusal)| error.message.contains(refusal)), "{refusal:?}");
    }
}

#[test]
fn a_round_runs_only_on_the_copys_own_disk_or_remote() {
    let storages = [storage_with_copies(&["usb", "drawer"])];
    let usb = storages[0].copies().remove(0);
    for (contents, refusal) in [
        (Some(storage("usb")), None),
        (None, Some("is not mounted")),
        (Some(storage("drawer")), Some("is the copy \"drawer\"")),
        (Some(storage("removed")), Some("a former copy")),
        (Some(foreign_storage()), Some("other backups")),
    ] {
        let parent = tempfile::tempdir().unwrap();
        let directory = disk(parent.path().join("mount"), contents).directory;
        assert_eq!(disk_identity::check_remote(&directory, &usb, ADDRESS).is_err(), refusal.is_some(), "{refusal:?}");

        let error = disk_identity::check_disk(&directory, &usb, &storages).err();
        assert_eq!(error.is_some(), refusal.is_some(), "{error:?} {refusal:?}");
        assert!(error.zip(refusal).is_none_or(|(error, refusal)| error.message.contains(refusal)), "{refusal:?}");
    }
}

#[test]
fn a_copy_moves_only_to_a_remote_that_holds_it() {
    for (earlier_address, contents, is_accepted) in [
        (Some(ADDRESS), None, true),
        (Some("sftp://ada@old.test/backups"), Some(storage("box")), true),
        (Some("sftp://ada@old.test/backups"), None, false),
        (None, None, false),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let login = put_login(directory.path(), "box");
        let target = CopyDisk { remote: Some(login), ..disk(directory.path().join("mount"), contents) };
        let earlier_address = earlier_address.map(|text| RemoteAddress::parse(text).unwrap().to_string());
        let settings = LocationSettings { remote: earlier_address, ..LocationSettings::removable() };
        let earlier = Location { slot: 1, storage: storage("box"), settings, since: NOW };

        assert_eq!(target.require_adoptable(Some(&earlier)).is_ok(), is_accepted, "{earlier:?}");
        target.require_adoptable(None).unwrap();
    }
}

#[test]
fn the_primarys_disk_takes_a_copy_only_on_request() {
    let primary = tempfile::tempdir().unwrap();
    let mut same_disk = disk(primary.path().into(), None);
    assert!(same_disk.refuse_same_disk(primary.path()).is_err());
    same_disk.options.any_dir = true;
    same_disk.refuse_same_disk(primary.path()).unwrap();
}
