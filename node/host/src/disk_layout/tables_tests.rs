//! Tests of `tables.sh` on an imitated system, in which shell functions stand in for the programs that read disks.

use std::{fs, process::Command};

/// The new disk has `/` and `/home`, which are mounted, a swap partition, a LUKS volume and a blank partition.
const SYSTEM: &str = r#"
set -eu; root=$0; status=0
findmnt() {
    case $4:${6#"$root"} in
    SOURCE:/) echo /dev/new1 ;;
    SOURCE:/home) echo /dev/new2 ;;
    FSTYPE:/ | FSTYPE:/home) echo ext4 ;;
    esac
}
blkid() {
    case $6:${7:-} in
    UUID:/dev/new1) echo root ;;
    UUID:/dev/new2) echo home ;;
    TYPE:/dev/new[1-4]) echo formatted ;;
    UUID=root:) echo /dev/new1 ;;
    UUID=home:) echo /dev/new2 ;;
    UUID=swap:) echo /dev/new3 ;;
    UUID=luks:) echo /dev/new4 ;;
    PARTUUID=blank:) echo /dev/new5 ;;
    *) return 2 ;;
    esac
}
mdadm() { echo 'ARRAY /dev/md0 UUID=12:34'; }
lasting_name() {
    [ "$1" != /dev/sda3 ] || echo UUID=swap
    [ "$1" != /dev/sda5 ] || echo PARTUUID=blank
}
check_boot_devices() { check_boot_device / root; }
"#;

struct Checked {
    status: i32,
    messages: String,
    /// The first of the files afterwards.
    table: String,
}

/// Checks a system that has these files in `/etc`.
#[expect(clippy::disallowed_methods, reason = "the test imitates a restored system")]
fn check(files: &[(&str, &str)]) -> Checked {
    let root = tempfile::tempdir().unwrap();
    let etc = root.path().join("etc");
    fs::create_dir(&etc).unwrap();
    for (name, text) in files {
        fs::write(etc.join(name), text).unwrap();
    }
    let script = [include_str!("tables.sh"), SYSTEM, "check_tables; exit $status"].concat();
    let output = Command::new("sh").args(["-c", &script]).arg(root.path()).output().unwrap();
    Checked {
        status: output.status.code().unwrap(),
        messages: String::from_utf8(output.stderr).unwrap(),
        table: fs::read_to_string(etc.join(files[0].0)).unwrap(),
    }
}

#[test]
fn old_names_of_restored_devices_are_corrected() {
    let fstab = |home: &str, swap: &str| {
        format!("# /dev/sda1\n\n/dev/disk/by-uuid/root / ext4 rw 0 1\n  {home}\t/home ext4 rw 0 2\n{swap} none swap sw")
    };
    let checked = check(&[("fstab", &fstab("/dev/disk/by-id/dm-uuid-LVM-old", "/dev/sda3"))]);
    assert_eq!((checked.status, checked.messages.as_str()), (0, ""));
    assert_eq!(checked.table, fstab("UUID=home", "UUID=swap"));

    let checked = check(&[("crypttab", "swap /dev/sda5 /dev/urandom swap,size=256\n")]);
    assert_eq!((checked.status, checked.table.as_str()), (3, "swap PARTUUID=blank /dev/urandom swap,size=256\n"));
    assert!(checked.messages.contains("rebuild the initial RAM disk"), "{}", checked.messages);
}

#[test]
fn only_a_line_that_would_stop_the_boot_makes_the_restore_incomplete() {
    for (table, line, status, message) in [
        ("fstab", "UUID=\"home\" /home auto rw", 0, ""),
        ("fstab", "nas:/export /srv/nas nfs rw", 0, ""),
        ("fstab", "//nas/share /srv/nas cifs rw", 0, ""),
        ("fstab", "tmpfs /tmp tmpfs rw", 0, ""),
        ("fstab", "/home/site /var/www none bind", 0, ""),
        ("fstab", "/swap.img none swap sw", 0, "Create it again"),
        ("fstab", "UUID=gone /mnt/usb ext4 rw,nofail", 0, "boots without it"),
        ("fstab", "UUID=gone /mnt/usb ext4 rw", 3, "Line 2 of /etc/fstab names UUID=gone"),
        ("fstab", "/dev/sdb1 /mnt/usb ext4", 3, "add the option nofail"),
        ("fstab", "PARTUUID=blank /windows ntfs rw", 3, "missing or blank"),
        ("fstab", "/srv/disk.img /srv/disk ext4 loop", 3, "/srv/disk.img"),
        ("fstab", "UUID=home /home xfs rw", 3, "expects xfs at /home"),
        ("crypttab", "srv UUID=luks none luks", 0, ""),
        ("crypttab", "srv UUID=luks /etc/lost.key luks", 3, "/etc/lost.key"),
        ("fstab", "/dev/zram0 /var/log ext4 rw", 0, ""),
        ("crypttab", "swap /dev/sdb3 /dev/urandom swap,nofail", 3, "may overwrite"),
        ("crypttab", "srv UUID=gone", 3, "UUID=gone"),
        ("mdadm.conf", "ARRAY /dev/md0 UUID=12:34", 0, ""),
        ("mdadm.conf", "ARRAY /dev/md0 UUID=56:78", 3, "mdadm.conf lacks the array"),
    ] {
        let text = format!("# A comment\n{line}\n");
        let Checked { status: found, messages, table } = check(&[(table, &text)]);
        let is_explained = messages.contains(message) && messages.is_empty() == message.is_empty();
        assert!(found == status && is_explained && table == text, "{line}: {found} {messages}");
    }

    let opened_at_boot = [("fstab", "/dev/mapper/srv /srv ext4 rw\n"), ("crypttab", "srv UUID=luks\n")];
    assert_eq!(check(&opened_at_boot).status, 0);
}
