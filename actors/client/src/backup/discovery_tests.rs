//! Tests of the search for default sources, on machines in memory.

use control::policy::PolicyLayers;
use protocol::system::System;
use repo::{ProtectedDirs, RunProgress};

use super::{
    MountKind::{Attached, Local, Network, Removable, Virtual},
    *,
};
use crate::{
    BackupRequest,
    backup::sources::ResolvedSources,
    tests::{layers, support::files::MemoryFiles},
};

struct Machine {
    files: MemoryFiles,
    mounts: Vec<Mount>,
    former_disks: BTreeSet<PathBuf>,
    system: System,
}

impl Machine {
    /// A machine with a file in each of these directories, and in `/etc`.
    fn with_data(directories: &[&str]) -> Self {
        let files = MemoryFiles::new();
        for directory in directories.iter().chain(&["/etc"]) {
            files.write(format!("{directory}/file"), "x");
        }
        let machine = Self { files, mounts: Vec::new(), former_disks: BTreeSet::new(), system: System::Linux };
        machine.mount("/", Local)
    }

    fn mount(self, point: &str, kind: MountKind) -> Self {
        self.bind(point, (point, ""), true).with_kind(kind)
    }

    fn with_kind(mut self, kind: MountKind) -> Self {
        self.mounts.last_mut().unwrap().kind = kind;
        self
    }

    /// Mounts a directory of the file system that has the name `disk`.
    fn bind(mut self, point: &str, (disk, root): (&str, &str), is_permanent: bool) -> Self {
        self.files.dir(point);
        let mount =
            Mount { point: point.into(), kind: Local, file_system: disk.into(), root: root.into(), is_permanent };
        self.mounts.push(mount);
        self
    }

    fn with_storage(self, directory: &str) -> Self {
        for (name, content) in [("id", "x"), ("lock", ""), ("access/key", "x"), ("buckets/object", "x")] {
            self.files.write(format!("{directory}/{name}"), content);
        }
        self
    }

    fn resolve(&self, changes: &[&str]) -> ResolvedSources {
        let layers = PolicyLayers { system: self.system, ..layers(changes) };
        let mounts = Some(self.mounts.clone());
        let protected = ProtectedDirs::default();
        let progress = RunProgress::default();
        ResolvedSources::resolve_with_mounts(&self.files, mounts, &self.former_disks, &layers, &protected, &progress)
    }

    fn request(&self, changes: &[&str]) -> BackupRequest {
        request_of(self.resolve(changes))
    }
}

fn request_of(sources: ResolvedSources) -> BackupRequest {
    let mut request = BackupRequest::by_policy("nest".into());
    sources.apply_to(&mut request).unwrap();
    request
}

fn text<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> String {
    Vec::from_iter(paths.into_iter().map(|path| path.to_string_lossy())).join(" ")
}

#[test]
fn folders_and_disks_are_found_without_changing_the_series() {
    let machine = Machine::with_data(&["/boot", "/usr/bin", "/tmp", "/work", "/data/inner", "/mnt/old", "/usr/data"])
        .mount("/boot", Local)
        .mount("/data", Local)
        .mount("/data/inner", Local)
        .mount("/usr/data", Local)
        .mount("/blank", Local);
    machine.files.dir("/blank/lost+found");
    machine.files.write("/swapfile", "x");
    machine.files.link("/usr/bin", "/programs");

    let request = machine.request(&[]);
    assert_eq!(text(&request.sources), "/data /etc /mnt/old /usr/data /work");
    assert_eq!(text(&request.series_paths()), "/etc");
}

#[test]
fn foreign_mounts_stay_out_and_are_never_opened() {
    let machine = Machine::with_data(&["/data", "/nas", "/data/nas/disk", "/mnt/stick", "/scratch", "/home/ada"])
        .mount("/nas", Network)
        .mount("/data/nas", Network)
        .mount("/data/nas/disk", Local)
        .mount("/mnt/stick", Removable)
        .mount("/scratch", Virtual)
        .mount("/home", Network);
    machine.files.on_call(|call, path| {
        assert!(!path.starts_with("/nas") && !path.starts_with("/data/nas"), "{call} of {}", path.display());
    });

    let request = machine.request(&[]);
    assert_eq!(text(&request.sources), "/data /etc /home");
    let decision = request.rules.deciding_pattern(Path::new("/data"), Path::new("/data/nas/file"), false);
    assert!(matches!(decision, Ok(Some((true, _)))));
}

#[test]
fn storages_and_copies_stay_out() {
    let machine = Machine::with_data(&["/shared", "/usb/films", "/pi"])
        .with_storage("/backup/nuthatch")
        .with_storage("/shared/nuthatch")
        .with_storage("/usb/nuthatch")
        .with_storage("/vault")
        .mount("/backup", Local)
        .mount("/usb", Attached)
        .mount("/pi", Attached);
    assert_eq!(text(&machine.request(&[]).rules.found_sources), "/pi /shared");
}

#[test]
fn imitation_of_a_storage_takes_no_files_of_others_out() {
    let machine = Machine::with_data(&["/shared", "/usb/films"])
        .with_storage("/shared")
        .with_storage("/usb/guest")
        .mount("/usb", Attached);
    machine.files.change("/shared", |metadata| metadata.mode = 0o1777);
    machine.files.change("/usb", |metadata| metadata.uid = 0);
    assert_eq!(text(&machine.request(&[]).rules.found_sources), "/shared /usb");
}

#[test]
fn bind_mount_that_the_walk_does_not_enter_leaves_its_original_in() {
    let machine = Machine::with_data(&["/data/media", "/srv/media"]).mount("/data", Local).bind(
        "/srv/media",
        ("/data", "media"),
        true,
    );
    machine.files.change("/srv/media", |metadata| metadata.device = 9);
    assert_eq!(text(machine.request(&[]).rules.rejected_paths.keys()), "/data/media");
    assert_eq!(text(machine.request(&["one_file_system=true"]).rules.rejected_paths.keys()), "");
}

#[test]
fn files_behind_a_bind_mount_are_stored_once() {
    let directories =
        ["/data/home", "/data/photos", "/data/pod", "/home", "/export/photos", "/again", "/mnt/root", "/www"];
    let machine = Machine::with_data(&directories)
        .mount("/data", Local)
        .bind("/again", ("/data", ""), true)
        .bind("/export/photos", ("/data", "photos"), true)
        .bind("/home", ("/data", "home"), true)
        .bind("/var/lib/kubelet/volume", ("/data", "pod"), false)
        .bind("/mnt/root", ("/", ""), false)
        .bind("/www", ("/", "www"), false);

    let request = machine.request(&[]);
    assert_eq!(text(&request.rules.found_sources), "/data /www");
    assert_eq!(text(request.rules.rejected_paths.keys()), "/again /data/home /export/photos /mnt/root");
}

#[test]
fn top_of_a_pool_adds_only_the_subvolumes_that_are_not_mounted() {
    let mut machine = Machine::with_data(&["/data", "/mnt/pool/@", "/mnt/pool/@data", "/mnt/pool/@other"])
        .bind("/data", ("/", "@data"), true)
        .bind("/mnt/pool", ("/", ""), false);
    machine.mounts[0].root = "@".into();

    let request = machine.request(&[]);
    assert_eq!(text(&request.rules.found_sources), "/data /mnt/pool");
    assert_eq!(text(request.rules.rejected_paths.keys()), "/mnt/pool/@ /mnt/pool/@data");
}

#[test]
fn policies_add_to_the_search_and_take_from_it() {
    let machine = Machine::with_data(&["/data", "/work", "/opt", "/nas"]).mount("/data", Local).mount("/nas", Network);
    for (change, sources) in [
        ("sources+=/nas", "/data /etc /nas /opt /work"),
        ("sources+=/data", "/data /etc /opt /work"),
        ("sources-=/data", "/etc /opt /work"),
        ("sources-=/opt", "/data /etc /work"),
        ("exclude+=/data", "/etc /opt /work"),
        ("sources=/etc", "/etc"),
    ] {
        assert_eq!(text(&machine.request(&[change]).sources), sources, "{change}");
    }
    assert!(machine.resolve(&["sources+=/data"]).findings.found.iter().all(|found| !found.is_disk));
}

#[test]
fn empty_mount_point_of_a_former_disk_stays_a_source() {
    let mut machine = Machine::with_data(&[]);
    machine.files.dir("/data");
    assert_eq!(text(&machine.request(&[]).sources), "/etc");
    machine.former_disks.insert("/data".into());
    assert_eq!(text(&machine.request(&[]).sources), "/data /etc");
}

#[test]
fn waiting_disk_is_left_out_alone_wherever_it_is() {
    let machine = Machine::with_data(&["/pool/small", "/srv/big"])
        .mount("/pool", Local)
        .mount("/pool/small", Local)
        .mount("/srv/big", Local);
    let mut sources = machine.resolve(&[]);
    assert_eq!(text(sources.findings.found.iter().map(|found| &found.path)), "/pool /pool/small /srv/big");
    sources.waiting = vec!["/pool".into(), "/srv/big".into()];

    let request = request_of(sources);
    assert_eq!(text(&request.sources), "/etc /pool/small /srv");
    let decision = request.rules.deciding_pattern(Path::new("/srv"), Path::new("/srv/big"), true);
    assert!(matches!(decision, Ok(Some((true, _)))));
}

#[test]
fn windows_and_macos_find_their_own_disks() {
    let windows = Machine::with_data(&["/C:/Users", "/C:/Windows", "/C:/Projects", "/D:", "/E:"]);
    let windows = windows.mount("/C:", Local).mount("/D:", Local).mount("/E:", Removable).mount("/etc", Virtual);
    let windows = Machine { system: System::Windows, ..windows };
    assert_eq!(text(&windows.request(&[]).sources), "/C:/Projects /C:/Users /D:");

    let mac = Machine::with_data(&["/Users", "/Library", "/System/Volumes/Data", "/Volumes/Work", "/Volumes/Stick"]);
    let mac = mac.mount("/System/Volumes/Data", Local).mount("/Volumes/Work", Local).mount("/Volumes/Stick", Removable);
    let mac = Machine { system: System::MacOs, ..mac };
    assert_eq!(text(&mac.request(&[]).sources), "/Users /Volumes/Work");
}
