//! The snapshot that `latest:PATH` selects, and the targets that a restore accepts.

use std::{
    fs,
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink},
        process::CommandExt as _,
    },
    path::Path,
    process::Command,
};

use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::support::fleet::{Done, Fleet, put, run};

const NOBODY: u32 = 65534;

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

/// A client `a` that has backed up `source/top` and `source/sub/inner`.
fn backed_up() -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    put(&fleet.path("source/top"), "top\n");
    put(&fleet.path("source/sub/inner"), "inner\n");
    fleet.back_up("a").well();
    fleet
}

fn restore(fleet: &Fleet, from: &str, to: &str, more: &[&str]) -> Done {
    fleet.client("a", &[&["restore", &format!("latest:{}", fleet.file(from)), &fleet.file(to)], more].concat())
}

#[test]
fn path_decides_which_snapshot_is_the_latest() {
    let fleet = backed_up();
    latest_with_a_path_prefers_a_snapshot_that_holds_all_of_it(&fleet);
    latest_with_a_path_is_the_newest_snapshot_that_contains_it(&fleet);
}

fn latest_with_a_path_prefers_a_snapshot_that_holds_all_of_it(fleet: &Fleet) {
    let whole = fleet.client("a", &["snapshots"]).well()["snapshots"][0]["id"].clone();
    let part = fleet.client("a", &["backup", &fleet.file("source/top")]).well()["snapshot"].clone();
    let done = restore(fleet, "source", "whole-one", &[]).well();
    assert_eq!((&done["snapshot"], read(&fleet.path("whole-one/sub/inner"))), (&whole, "inner\n".into()));
    assert_eq!((&done["layers"][0]["snapshot"], &done["cautions"]), (&part, &serde_json::json!([])));
    assert_eq!(restore(fleet, "source/top", "whole-two", &[]).well()["snapshot"], part);
    // No snapshot holds all of the parent directory.
    assert_eq!(restore(fleet, "", "whole-three", &[]).well()["snapshot"], part);

    // A source that is suddenly empty is reported, and stored as an empty directory.
    put(&fleet.path("disk/file"), "file\n");
    let both = || fleet.client("a", &["backup", &fleet.file("disk"), &fleet.file("source")]);
    let mounted = both().well()["snapshot"].clone();
    fs::remove_file(fleet.path("disk/file")).unwrap();
    assert_eq!(both().code, 3);
    assert_eq!(restore(fleet, "disk", "whole-four", &[]).well()["snapshot"], mounted);
}

fn latest_with_a_path_is_the_newest_snapshot_that_contains_it(fleet: &Fleet) {
    put(&fleet.path("source/top"), "second\n");
    let second = fleet.back_up("a").well()["snapshot"].clone();
    fs::remove_file(fleet.path("source/top")).unwrap();
    let third = fleet.back_up("a").well()["snapshot"].clone();
    put(&fleet.path("other/file"), "other\n");
    fleet.client("a", &["snapshot", "create", &fleet.file("other")]).well();

    let done = restore(fleet, "source/top", "one", &[]).well();
    assert_eq!((&done["snapshot"], read(&fleet.path("one/top"))), (&second, "second\n".into()));
    assert!(done["notes"].to_string().contains("is not in the newest snapshot"), "{done}");
    assert_eq!(restore(fleet, "source", "two", &[]).well()["snapshot"], third);
    let shared = fleet.client("a", &["share", "create", &format!("latest:{}", fleet.file("source/top"))]).well();
    assert_eq!(shared["snapshot"], second);
    restore(fleet, "source/absent", "three", &[]).fails(1, "not_found", &["absent", "any complete snapshot"]);
    // A snapshot that is named by its id is never replaced by another.
    let named = format!("{}:{}", third.as_str().unwrap(), fleet.file("source/top"));
    fleet.client("a", &["restore", &named, &fleet.file("four")]).fails(1, "not_found", &["top"]);
}

#[test]
#[ignore = "variation"]
fn latest_with_a_path_through_a_followed_link_names_the_real_path() {
    let fleet = backed_up();
    put(&fleet.path("source/sub/deleted"), "deleted\n");
    fleet.back_up("a").well();
    fs::remove_file(fleet.path("source/sub/deleted")).unwrap();
    fs::rename(fleet.path("source/sub"), fleet.path("moved")).unwrap();
    symlink(fleet.path("moved"), fleet.path("source/sub")).unwrap();
    put(&fleet.path("moved/inner"), "newer\n");
    fleet.client("a", &["snapshot", "create", &fleet.file("source"), &(fleet.file("source/sub") + "/")]).well();

    for (typed, real) in [("source/sub", "moved"), ("source/sub/inner", "moved/inner")] {
        let advice = format!("latest:{}", node_host::text::path_word(&fleet.path(real)));
        restore(&fleet, typed, "out", &[]).fails(1, "not_found", &["symbolic link", &advice]);
    }
    restore(&fleet, "moved/inner", "out", &[]).well();
    assert_eq!(read(&fleet.path("out/inner")), "newer\n");
    restore(&fleet, "source/sub/deleted", "out", &[]).well();
    assert_eq!(read(&fleet.path("out/deleted")), "deleted\n");
}

#[test]
fn restore_accepts_the_usual_paths_and_targets() {
    let fleet = backed_up();
    the_path_of_an_address_may_be_relative_or_start_with_a_tilde(&fleet);
    file_can_be_restored_to_its_own_path(&fleet);
    a_target_may_be_a_symbolic_link_to_a_directory(&fleet);
    a_target_may_hold_other_files_but_none_that_collides(&fleet);
}

fn the_path_of_an_address_may_be_relative_or_start_with_a_tilde(fleet: &Fleet) {
    let in_source = |args: &[&str]| {
        run(fleet.client_command("a", args).current_dir(fleet.path("source")).env("HOME", fleet.dir.path()))
    };
    for path in ["sub/inner", "./sub/inner", "../source/sub/inner", "~/source/sub/inner"] {
        assert_eq!(in_source(&["dump", &format!("latest:{path}")]).stdout, "inner\n", "{path}");
    }
    assert!(in_source(&["ls", "latest", "sub"]).stdout.contains("inner"));
    in_source(&["share", "create", "latest:~/source/sub", "--json"]).well();
    in_source(&["dump", "latest:absent", "--target", "out", "--json"]).fails(1, "not_found", &["source/absent"]);

    fs::remove_file(fleet.path("source/top")).unwrap();
    let done = in_source(&["restore", "latest:top", "top"]);
    assert_eq!(done.stdout, format!("Restored 1 file to {}\n", fleet.file("source")), "{done:?}");
    assert_eq!(read(&fleet.path("source/top")), "top\n");
    in_source(&["restore", "latest:top", "out", "--yes", "--json"]).fails(2, "usage", &["--delete"]);
}

fn file_can_be_restored_to_its_own_path(fleet: &Fleet) {
    let file = fleet.path("source/top");
    fs::remove_file(&file).unwrap();
    restore(fleet, "source/top", "source/top", &[]).well();
    assert_eq!(read(&file), "top\n");

    put(&file, "edited\n");
    restore(fleet, "source/top", "source/top", &[]).fails(1, "invalid", &["source/top", "--overwrite"]);
    assert_eq!(read(&file), "edited\n");
    restore(fleet, "source/top", "source/top", &["--overwrite", "if-changed"]).well();
    assert_eq!(read(&file), "top\n");

    fs::remove_dir_all(fleet.path("source/sub")).unwrap();
    restore(fleet, "source/sub", "source/sub", &[]).well();
    assert_eq!(read(&fleet.path("source/sub/inner")), "inner\n");
}

fn a_target_may_be_a_symbolic_link_to_a_directory(fleet: &Fleet) {
    chmod(fleet.dir.path(), 0o755);
    for (link, target) in [("plain", "plain"), ("slash", "slash/")] {
        fs::create_dir(fleet.path(&format!("{link}-disk"))).unwrap();
        symlink(format!("{link}-disk"), fleet.path(link)).unwrap();
        restore(fleet, "source", target, &[]).well();
        assert!(fleet.path(link).is_symlink() && fleet.path(&format!("{link}-disk/top")).exists());
    }
    symlink("unmounted", fleet.path("dangling")).unwrap();
    restore(fleet, "source", "dangling", &[]).fails(1, "invalid", &["symbolic link", "does not exist"]);
}

fn a_target_may_hold_other_files_but_none_that_collides(fleet: &Fleet) {
    chmod(&fleet.path("source"), 0o755);
    put(&fleet.path("out/mine"), "mine\n");
    put(&fleet.path("out/sub/mine"), "mine\n");
    for path in ["out", "out/sub"] {
        chmod(&fleet.path(path), 0o710);
    }
    assert_eq!(restore(fleet, "source", "out", &[]).well()["files"], 2);
    assert_eq!(
        ["mine", "top", "sub/mine", "sub/inner"].map(|name| read(&fleet.path("out").join(name))),
        ["mine\n", "top\n", "mine\n", "inner\n"]
    );
    assert_eq!(["out", "out/sub"].map(|path| mode(&fleet.path(path))), [0o710; 2]);

    // A file, a file in the place of a directory, and a directory in the place of a file.
    for (target, file, taken) in [("x", "sub/inner", "sub/inner"), ("y", "sub", "sub"), ("z", "top/mine", "top")] {
        put(&fleet.path(target).join(file), "mine\n");
        restore(fleet, "source", target, &[]).fails(1, "invalid", &[&format!("{target}/{taken}"), "--overwrite"]);
        assert_eq!(read(&fleet.path(target).join(file)), "mine\n");
        assert_eq!(fs::read_dir(fleet.path(target)).unwrap().count(), 1, "nothing is written");
    }
    chmod(&fleet.path("source/sub"), 0o700);
    fleet.back_up("a").well();
    put(&fleet.path("open/mine"), "mine\n");
    chmod(&fleet.path("open"), 0o755);
    let exposed = restore(fleet, "source/sub", "open", &[]);
    assert!(exposed.well()["notes"].to_string().contains("only their owners can reach"), "{exposed:?}");
    assert_eq!(mode(&fleet.path("open/inner")) & 0o077, 0);
    // Only the selected names count.
    assert_eq!(restore(fleet, "source", "x", &["--path", "top"]).well()["files"], 1);
}

#[test]
#[ignore = "needs root"]
fn root_distrusts_targets_that_another_user_controls() {
    let fleet = backed_up();
    root_refuses_a_target_that_is_a_symbolic_link_of_another_user(&fleet);
    root_restores_into_a_changed_directory_with_the_flag_that_the_message_names(&fleet);
}

fn root_refuses_a_target_that_is_a_symbolic_link_of_another_user(fleet: &Fleet) {
    chmod(fleet.dir.path(), 0o755);
    fs::create_dir(fleet.path("private")).unwrap();
    symlink("private", fleet.path("foreign")).unwrap();
    lchown(fleet.path("foreign"), Some(NOBODY), None).unwrap();
    restore(fleet, "source", "foreign", &[]).fails(1, "invalid", &["symbolic link", "other than root"]);
}

fn root_restores_into_a_changed_directory_with_the_flag_that_the_message_names(fleet: &Fleet) {
    // Anybody could have swapped `sub`, and it has another owner now.
    chmod(&fleet.path("source"), 0o777);
    lchown(fleet.path("source/sub"), Some(NOBODY), None).unwrap();
    fs::remove_file(fleet.path("source/sub/inner")).unwrap();
    let guarded = restore(fleet, "source", "source", &["--overwrite", "if-changed"]);
    let reason = guarded.json()["problem_list"][0]["reason"].to_string();
    assert!(guarded.code == 3 && reason.contains("--trust-directories"), "{guarded:?}");
    assert!(!fleet.path("source/sub/inner").exists());

    chmod(&fleet.path("source"), 0o777);
    restore(fleet, "source", "source", &["--overwrite", "if-changed", "--trust-directories"]).well();
    assert_eq!(read(&fleet.path("source/sub/inner")), "inner\n");
    assert_eq!(fs::metadata(fleet.path("source/sub")).unwrap().uid(), 0);
}

/// A client that is not root, for whom permissions count. It works in the directory `user`.
struct User(Fleet);

impl User {
    fn new() -> Self {
        let fleet = Fleet::ready();
        chmod(fleet.dir.path(), 0o755);
        put(&fleet.path("user/token"), &fleet.token(&[]));
        // The build directory may be closed to other users.
        let copied = Command::new("install").arg(env!("CARGO_BIN_EXE_nuthatch")).arg(fleet.path("nuthatch")).status();
        assert!(copied.unwrap().success());
        let user = Self(fleet);
        user.run(&["enroll", "--no-start", "--token-file", "token"]).well();
        user
    }

    fn run(&self, args: &[&str]) -> Done {
        let mut command = Command::new(self.0.path("nuthatch"));
        if is_root() {
            let owned =
                Command::new("chown").args(["-hR", &format!("{NOBODY}:{NOBODY}"), &self.0.file("user")]).status();
            assert!(owned.unwrap().success());
            command.uid(NOBODY).gid(NOBODY);
        }
        run(command.env_clear().current_dir(self.0.path("user")).args(args).args(["--json", "--data-dir", "data"]))
    }
}

#[test]
#[ignore = "variation"]
fn a_user_restores_into_a_read_only_directory_and_through_an_own_link() {
    let user = User::new();
    let source = user.0.path("user/source");
    let file = user.0.path("user/source/file");
    let from = format!("latest:{}", source.display());
    let from_file = format!("latest:{}", file.display());
    put(&file, "old\n");
    chmod(&source, 0o755);
    user.run(&["snapshot", "create", "source"]).well();
    // The target keeps its mode unless it gets that of a directory in the snapshot.
    for (from, expected) in [(&from_file, 0o555), (&from, 0o755)] {
        put(&file, "spoilt\n");
        chmod(&source, 0o555);
        user.run(&["restore", from, "source", "--overwrite", "if-changed"]).well();
        assert_eq!((read(&file), mode(&source)), ("old\n".into(), expected));
    }
    let disk = user.0.path("user/disk");
    put(&disk.join("mine"), "mine\n");
    chmod(&disk, 0o500);
    symlink("disk", user.0.path("user/link")).unwrap();
    user.run(&["restore", &from, "link"]).well();
    assert_eq!((read(&disk.join("file")), mode(&disk)), ("old\n".into(), 0o500));
    chmod(&disk, 0o700);
}

#[test]
#[ignore = "needs root"]
fn a_user_restores_into_a_directory_of_another_user() {
    let user = User::new();
    put(&user.0.path("user/source/file"), "content\n");
    chmod(&user.0.path("user/source"), 0o700);
    user.run(&["snapshot", "create", "source"]).well();
    let shared = user.0.path("shared");
    fs::create_dir(&shared).unwrap();
    chmod(&shared, 0o777);
    // It is empty only the first time.
    for _ in 0..2 {
        let done = user.run(&["restore", "latest:source", &user.0.file("shared"), "--overwrite", "always"]);
        assert!(done.stderr.contains("other users may be able to read"), "{done:?}");
        let notes = done.well()["notes"].to_string();
        assert_eq!(notes.matches("destination directory's own").count(), 1, "{notes}");
        assert_eq!((read(&shared.join("file")), mode(&shared)), ("content\n".into(), 0o777));
    }
}

#[test]
#[ignore = "needs extended attributes and ACLs"]
fn a_user_restores_a_read_only_file_with_an_acl_and_extended_attributes() {
    const ACL: &str = "system.posix_acl_access";
    let user = User::new();
    let original = user.0.path("user/source/file");
    let restored = user.0.path("user/out/file");
    put(&original, "content\n");
    // Mode 444, and user 1001 may read: tag, permissions and id of each entry.
    let entries = [(1_u16, u32::MAX), (2, 1001), (4, u32::MAX), (16, u32::MAX), (32, u32::MAX)];
    let entries = entries.map(|(tag, id)| [&tag.to_le_bytes()[..], &4_u16.to_le_bytes(), &id.to_le_bytes()].concat());
    let acl = [2_u32.to_le_bytes().to_vec(), entries.concat()].concat();
    let set = |path: &Path, name: &str, value: &[u8]| setxattr(path, name, value, XattrFlags::empty());
    set(&original, "user.note", b"kept").unwrap();
    set(&original, ACL, &acl).unwrap();
    let get = |name: &str| {
        let mut value = [0; 256];
        getxattr(&restored, name, &mut value).ok().map(|len| value[..len].to_vec())
    };
    let state = || (get("user.note"), get("user.extra"), get(ACL), mode(&restored));
    let expected = (Some(b"kept".to_vec()), None, Some(acl.clone()), 0o444);
    let from = format!("latest:{}", original.display());
    user.run(&["snapshot", "create", "source"]).well();
    user.run(&["restore", &from, "out"]).well();
    assert_eq!(state(), expected);

    // The attributes of a read-only file that exists are corrected too.
    chmod(&restored, 0o644);
    for name in ["user.note", "user.extra"] {
        set(&restored, name, b"changed").unwrap();
    }
    chmod(&restored, 0o444);
    user.run(&["restore", &from, "out", "--overwrite", "if-changed"]).well();
    assert_eq!(state(), expected);
}
