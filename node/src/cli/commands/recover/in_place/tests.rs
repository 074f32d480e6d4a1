//! Tests of the step that deletes and renames files, when they have changed since the comparison.
#![expect(clippy::disallowed_methods, reason = "a test makes its files as any program would")]

use std::{fs, os::unix::fs::symlink};

use node_host::HostFiles;

use super::*;

fn set_aside(home: &Path, templates: &[&str], differing: &[&str]) -> Result<(), CliError> {
    let region = PathRegion::of([home.to_path_buf()]);
    let placement = Placement {
        parts: vec![PlacedPart { snapshot: SnapshotId([0; 32]), start: home.to_path_buf(), region }],
        compared_at: UnixMillis(0),
        to_set_aside: differing.iter().map(|name| home.join(name)).collect(),
        templates: templates.iter().map(|name| home.join(name)).collect(),
        preview: String::new(),
    };
    placement.set_aside(&HostFiles::new(), CommandOutput::new(false))
}

#[test]
fn making_way_loses_no_file_that_an_earlier_recovery_has_set_aside() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("home");
    fs::create_dir(&home).unwrap();
    for name in [".profile", "first", "second", "second.before-recovery", "../outside"] {
        fs::write(home.join(name), name).unwrap();
    }
    symlink("..", home.join("link")).unwrap();
    let content = |name: &str| fs::read_to_string(home.join(name)).unwrap();

    set_aside(&home, &[".profile"], &["first", "first-wal", "second"]).unwrap();
    assert_eq!(content("first.before-recovery"), "first");
    assert_eq!(content("second.2.before-recovery"), "second");
    assert_eq!(content("second.before-recovery"), "second.before-recovery");

    set_aside(&home, &[], &["link/outside"]).unwrap_err();
    assert_eq!(content("../outside"), "../outside");
}
