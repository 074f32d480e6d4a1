//! Restores of attributes that Linux cannot store.

use std::{fs, os::unix::fs::MetadataExt as _};

use crate::support::fleet::Fleet;

#[test]
#[ignore = "variation"]
fn unsupported_attributes_are_one_note_and_cost_nothing_else() {
    restore_unsupported_attributes(rustix::process::getegid().as_raw());
}

#[test]
#[ignore = "needs root"]
fn unsupported_attributes_do_not_keep_root_from_restoring_the_group() {
    restore_unsupported_attributes(4321);
}

fn restore_unsupported_attributes(group: u32) {
    let fleet = Fleet::ready();
    fleet.enroll("c", &fleet.token(&[])).well();
    let mut archive = tar::Builder::new(Vec::new());
    for (name, kind, xattr) in [
        ("d/file", tar::EntryType::Regular, "SCHILY.xattr.com.apple.quarantine"),
        ("d/pipe", tar::EntryType::Fifo, "SCHILY.xattr.user.note"),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_mode(0o640);
        header.set_mtime(1_500_000_000);
        header.set_uid(u32::MAX.into());
        header.set_gid(group.into());
        archive.append_pax_extensions([(xattr, &b"x"[..])]).unwrap();
        archive.append_data(&mut header, name, &[][..]).unwrap();
    }
    fs::write(fleet.path("a.tar"), archive.into_inner().unwrap()).unwrap();
    fleet.client("c", &["import", "tar", &fleet.file("a.tar"), "--time", "2020-01-01"]).well();
    for when in ["never", "if-changed", "always"] {
        let done = fleet.client("c", &["restore", "latest:/d", &fleet.file("out"), "--overwrite", when]).well();
        assert_eq!(done["attributes_unsupported"], 2, "{done}");
        assert_eq!(done["notes"].to_string().matches("cannot store").count(), 1, "{done}");
        for path in ["out/file", "out/pipe"] {
            let found = fs::metadata(fleet.path(path)).unwrap();
            assert_eq!(
                (found.mode() & 0o7777, found.mtime(), found.is_file()),
                (0o640, 1_500_000_000, path == "out/file")
            );
            assert_eq!(found.gid(), group);
        }
        // The next restore has to replace this file with the pipe.
        fs::remove_file(fleet.path("out/pipe")).unwrap();
        fs::write(fleet.path("out/pipe"), "").unwrap();
    }
}
