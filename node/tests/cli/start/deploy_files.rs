//! Checks that the files in `deploy/` name commands, files and directories that exist.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::Command,
};

use node::cli;
use node_session::settings::NodeSettings;

use crate::support::fleet::{nuthatch, put, run};

fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").canonicalize().unwrap()
}

/// The units, by file name.
fn units() -> Vec<(String, String)> {
    let mut units: Vec<(String, String)> = std::fs::read_dir(deploy().join("systemd"))
        .unwrap()
        .map(|entry| {
            let entry = entry.unwrap();
            (entry.file_name().into_string().unwrap(), std::fs::read_to_string(entry.path()).unwrap())
        })
        .collect();
    units.sort();
    units
}

fn value<'a>(unit: &'a str, key: &str) -> Option<&'a str> {
    unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
}

#[test]
fn units_use_existing_commands_and_matching_examples() {
    let units = units();
    assert_eq!(units.len(), 9, "{units:?}");
    let runs_the_program = |name: &str| name.ends_with(".service") && name != "nuthatch-disk@.service";
    for (name, unit) in units.iter().filter(|(name, _)| runs_the_program(name)) {
        let command = value(unit, "ExecStart").unwrap();
        let words: Vec<OsString> = command.split(' ').map(OsString::from).collect();
        cli::parse(words).unwrap_or_else(|_| panic!("{name}: {command:?} is not a command"));
        assert_eq!(value(unit, "NoNewPrivileges"), Some("yes"), "{name}");
        let Some(config) = command.split_once("--config ").map(|(_, path)| path) else { continue };
        // A command writes the configuration of each instance.
        if config.contains("%i") {
            continue;
        }
        let example = deploy().join("examples").join(Path::new(config).file_name().unwrap());
        let settings = NodeSettings::load(&example).unwrap();
        let state = Path::new("/var/lib").join(value(unit, "StateDirectory").unwrap());
        assert_eq!(settings.data_dir, state, "{name}: the example has another data directory");
        assert_eq!(value(unit, "Restart"), Some("on-failure"), "{name}");
    }
}

#[test]
fn menu_entry_and_notification_use_existing_commands() {
    for (name, key) in [("nuthatch.desktop", "Exec"), ("nuthatch-notify.service", "ExecStart")] {
        let text = std::fs::read_to_string(deploy().join("desktop").join(name)).unwrap();
        let words: Vec<OsString> = value(&text, key).unwrap().split(' ').map(OsString::from).collect();
        assert!(cli::parse(words).is_ok(), "{name}");
    }
}

#[test]
#[ignore = "needs systemd"]
fn systemd_accepts_the_units() {
    let dir = tempfile::tempdir().unwrap();
    for (name, unit) in units() {
        // It looks for the program, which is not installed here.
        let unit = unit.replace("/usr/local/bin/nuthatch", env!("CARGO_BIN_EXE_nuthatch"));
        put(&dir.path().join(name), &unit);
    }
    let files = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let verified = Command::new("systemd-analyze").args(["verify", "--man=no"]).args(files).output().unwrap();
    let said = String::from_utf8_lossy(&verified.stderr);
    // Other units of this machine may be in disorder.
    let ours: Vec<&str> = said.lines().filter(|line| line.contains("nuthatch")).collect();
    assert!(verified.status.success() && ours.is_empty(), "{said}");
}

#[test]
fn completions_and_manual_pages_know_every_command() {
    for shell in ["bash", "zsh", "fish"] {
        let done = run(nuthatch().args(["completions", shell]));
        assert!(done.code == 0 && done.stdout.contains("orchestrator"), "{shell}: {done:?}");
    }
    let dir = tempfile::tempdir().unwrap();
    let pages = dir.path().join("man");
    let done = run(nuthatch().args(["man", "--json"]).arg(&pages)).well();
    let page = std::fs::read_to_string(pages.join("nuthatch-cluster-init.1")).unwrap();
    assert!(page.contains(".TH") && page.contains("orchestrator"), "{page}");
    assert_eq!(done["pages"], std::fs::read_dir(&pages).unwrap().count());
}

#[test]
#[ignore = "needs dpkg"]
fn the_package_has_the_program_and_the_configuration_that_its_units_name() {
    let dir = tempfile::tempdir().unwrap();
    let mut make = Command::new(deploy().join("package"));
    let made = run(make.arg(env!("CARGO_BIN_EXE_nuthatch")).arg(dir.path()).env("COMPRESSION", "none"));
    assert_eq!(made.code, 0, "{made:?}");
    let root = dir.path().join("root");
    let unpacked = run(Command::new("dpkg-deb").args(["--extract", made.stdout.trim()]).arg(&root));
    assert_eq!(unpacked.code, 0, "{unpacked:?}");
    let unit = std::fs::read_to_string(root.join("usr/lib/systemd/system/nuthatch-orchestrator.service")).unwrap();
    let words: Vec<&str> = value(&unit, "ExecStart").unwrap().split(' ').collect();
    let [program, config] = [words[0], words[words.len() - 1]].map(|path| root.join(&path[1..]));
    assert!(run(Command::new(&program).arg("--version")).stdout.contains(env!("CARGO_PKG_VERSION")));
    NodeSettings::load(&config).unwrap();
    for path in [
        "usr/share/man/man1/nuthatch-policy-set.1.gz",
        "usr/share/bash-completion/completions/nuthatch",
        "usr/share/applications/nuthatch.desktop",
        "usr/share/icons/hicolor/scalable/apps/nuthatch.svg",
        "usr/lib/systemd/user/nuthatch-notify.service",
        "usr/lib/systemd/user/timers.target.wants/nuthatch-notify.timer",
    ] {
        assert!(root.join(path).exists(), "{path}");
    }
    for page in ["README.md", "THREATS.md", "docs/emergencies/disaster-recovery.md", "protocol/FORMAT.md"] {
        assert!(root.join("usr/share/doc/nuthatch").join(page).exists(), "{page}");
    }
}

#[test]
fn units_that_back_up_hide_no_files_or_attributes() {
    for name in ["nuthatch-backup@.service", "nuthatch-client.service"] {
        let unit = std::fs::read_to_string(deploy().join("systemd").join(name)).unwrap();
        for key in
            ["ProtectKernelModules", "ProtectClock", "ProtectHome", "PrivateTmp", "PrivateUsers", "InaccessiblePaths"]
        {
            assert!(matches!(value(&unit, key), None | Some("no" | "read-only")), "{name}: {key}");
        }
        for needed in ["CAP_DAC_READ_SEARCH", "CAP_SYS_ADMIN", "CAP_SYS_PTRACE", "CAP_SETUID", "CAP_SETGID"] {
            assert!(value(&unit, "CapabilityBoundingSet").is_none_or(|set| set.contains(needed)), "{name}: {needed}");
        }
    }
}

#[test]
fn an_upgrade_ties_an_installed_storage_to_its_disk_once() {
    let root = tempfile::tempdir().unwrap();
    let drop_in = root.path().join("etc/systemd/system/nuthatch-storage.service.d/setup.conf");
    let mounts = r"After=mnt-usb\x2d1-nuthatch.mount mnt-usb\x2d1.mount mnt.mount";
    put(&drop_in, &format!("[Unit]\n{mounts}\n[Service]\n"));
    for _ in 0..2 {
        let done = run(Command::new(deploy().join("debian/postinst")).arg("configure").env("DPKG_ROOT", root.path()));
        assert_eq!(done.code, 0, "{done:?}");
    }
    let watcher = r"Wants=nuthatch-disk@mnt-usb\x2d1-nuthatch.service";
    assert_eq!(std::fs::read_to_string(drop_in).unwrap(), format!("[Unit]\n{mounts}\n{watcher}\n[Service]\n"));
}

#[test]
#[ignore = "needs systemd"]
fn removing_the_package_disables_its_units_until_it_is_installed_again() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    for (name, unit) in units().iter() {
        put(&root.join("usr/lib/systemd/system").join(name), unit);
    }
    std::fs::create_dir_all(root.join("var/lib")).unwrap();
    let succeeds = |verb, unit| run(Command::new("systemctl").arg("--root").arg(root).args([verb, unit])).code == 0;
    let names = ["nuthatch-client", r"nuthatch-backup@srv-a\x2db.timer", "nuthatch-storage"];
    assert!(succeeds("enable", names[0]) && succeeds("enable", names[1]));
    for (script, action, is_enabled) in [
        ("prerm", "upgrade", true),
        ("prerm", "remove", false),
        ("postrm", "remove", false),
        ("postinst", "configure", true),
        ("prerm", "remove", false),
        ("postrm", "purge", false),
        ("postinst", "configure", false),
    ] {
        let done = run(Command::new(deploy().join("debian").join(script)).arg(action).env("DPKG_ROOT", root));
        assert_eq!(done.code, 0, "{done:?}");
        assert_eq!(
            names.map(|name| succeeds("is-enabled", name)),
            [is_enabled, is_enabled, false],
            "{script} {action}"
        );
    }
}
