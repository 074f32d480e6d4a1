//! Tests of the script for several layouts. `.ci/system` runs one on real disks.

use std::{cell::Cell, os::unix::fs::MetadataExt as _, process::Command};

use super::*;

/// A machine that is given by its programs' output, and by its files.
#[derive(Default)]
struct Described {
    /// The columns of `lsblk`, with `-` for an empty one, and without `/dev/`.
    devices: &'static str,
    /// `DEVICE ROOT POINT TYPE SOURCE OPTIONS`
    mounts: &'static str,
    pvs: &'static str,
    lvs: &'static str,
    /// The output of `btrfs subvolume get-default`.
    default_subvolume: &'static str,
    files: &'static [&'static str],
    lacks_sfdisk: bool,
    fstab: &'static str,
    /// The links to devices, each with the `MAJ:MIN` and `PARTUUID` of its device.
    links: &'static [(&'static str, &'static str)],
}

impl MachineInspector for Described {
    fn run_program(&self, program: &str, args: &[&str]) -> io::Result<String> {
        let cell = |(column, cell): (usize, &str)| match cell {
            "-" => String::new(),
            _ if column < 3 => format!("/dev/{cell}"),
            _ => cell.into(),
        };
        let row = |line: &str| line.split_whitespace().enumerate().map(cell).collect::<Vec<_>>().join(" ") + "\n";
        match program {
            "lsblk" if args[0] == "--nodeps" => {
                let link = self.links.iter().find(|(link, _)| args.last() == Some(link));
                link.map(|(_, answer)| (*answer).into()).ok_or_else(|| io::Error::other("not a block device"))
            }
            "lsblk" => Ok(self.devices.lines().map(row).collect()),
            "pvs" => Ok(self.pvs.into()),
            "lvs" => Ok(self.lvs.into()),
            "btrfs" => Ok(self.default_subvolume.into()),
            _ if self.lacks_sfdisk => Err(io::Error::other("the program sfdisk is not installed")),
            _ => Ok(format!(
                "label: gpt\ndevice: {0}\nlast-lba: 9999\n\n{0}1 : start=  2048, size=  4096, name=\"$(a)\"\n",
                args[1]
            )),
        }
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        if path.ends_with("dm/uuid") {
            return Ok(b"CRYPT-LUKS2-1f-crypt".into());
        }
        if path.starts_with("/etc") {
            return if path.ends_with("fstab") { Ok(self.fstab.into()) } else { Err(io::ErrorKind::NotFound.into()) };
        }
        let line = |(index, line): (usize, &str)| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let parent = usize::from(index > 0);
            format!("{} {parent} {} rw - {}\n", index + 1, fields[..3].join(" "), fields[3..].join(" "))
        };
        Ok(self.mounts.lines().enumerate().map(line).collect::<String>().into())
    }

    fn exists(&self, path: &Path) -> bool {
        let name = path.strip_prefix("/dev").ok().and_then(Path::to_str);
        let is_device = self.devices.lines().any(|line| line.split_whitespace().next() == name);
        is_device || self.files.iter().any(|file| Path::new(file).starts_with(path))
    }
}

impl Described {
    fn script(&self, sources: &[&str]) -> String {
        let sources: Vec<PathBuf> = sources.iter().map(PathBuf::from).collect();
        let script = generate_script(self, &sources).unwrap().unwrap();
        assert!(Command::new("sh").args(["-n", "-c", &script]).status().unwrap().success(), "{script}");
        script
    }
}

/// The lines of a function.
fn body<'a>(script: &'a str, name: &str) -> Vec<&'a str> {
    let lines = script.lines().skip_while(|line| *line != format!("{name}() {{")).skip(1);
    lines.take_while(|line| *line != "}").map(str::trim).collect()
}

fn plain() -> Described {
    Described {
        devices: r"sda  sda  -   8:0  disk 9000000 512 -    -     -
                   sda1 sda1 sda 8:1  part 2097152 512 ext4 root  it's\x20$(x)\x0aEND
                   sdb  sdb  -   8:16 disk 9000000 512 xfs  data  -
                   loop0 loop0 - 7:0  loop 1000000 512 ext4 image -",
        mounts: "8:1  /    /          ext4     /dev/sda1  rw
                 8:1  /usr /usr       ext4     /dev/sda1  rw
                 8:16 /    /mnt/data  xfs      /dev/sdb   rw
                 0:50 /    /home/evil fuse     /dev/sdb   rw
                 7:0  /    /srv/image ext4     /dev/loop0 rw",
        files: &["/boot/grub/grub.cfg"],
        ..Described::default()
    }
}

#[test]
fn only_the_disks_of_the_system_and_of_named_sources_are_needed() {
    let script = plain().script(&["/"]);
    assert_eq!(
        body(&script, "check_layout"),
        ["check_programs mkfs.ext4 sfdisk", r#"check_disk "$disk1" 3162624 512"#]
    );
    assert_eq!(body(&script, "mount_layout"), [r#"mount_at / -t ext4 "$(partition "$disk1" 1)""#]);

    let script = plain().script(&["/", "/mnt/data/films"]);
    assert!(script.contains("\ndisks=2\n") && script.contains("# DISK2 replaces /dev/sdb"), "{script}");
    assert_eq!(body(&script, "create_layout").last(), Some(&r#"mkfs.xfs -q -f -m uuid=data "$disk2""#));
    if cfg!(target_arch = "x86_64") {
        assert_eq!(body(&script, "make_bootable"), [r#"install_boot_code grub-install "$disk1""#]);
    }
}

/// A machine whose `/efi` is mounted only by a lookup below it.
struct Automounting {
    mounted: Described,
    is_mounted: Cell<bool>,
}

impl MachineInspector for Automounting {
    fn run_program(&self, program: &str, args: &[&str]) -> io::Result<String> {
        self.mounted.run_program(program, args)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let idle = Described { mounts: "8:2 / / ext4 /dev/sda2 rw\n0:40 / /efi autofs systemd-1 rw", ..self.mounted };
        if self.is_mounted.get() { self.mounted.read(path) } else { idle.read(path) }
    }

    fn exists(&self, path: &Path) -> bool {
        if path.parent().is_some_and(|parent| parent.starts_with("/efi")) {
            self.is_mounted.set(true);
        }
        self.mounted.exists(path)
    }
}

#[test]
fn an_idle_automounted_efi_partition_is_recorded() {
    let mounted = Described {
        devices: "sda  sda  -   8:0 disk 9000000000 512 -    -         -
                  sda1 sda1 sda 8:1 part 536870912  512 vfat 12AB-34CD -
                  sda2 sda2 sda 8:2 part 4016777216 512 ext4 root      -",
        mounts: "8:2 / /    ext4 /dev/sda2 rw
                 8:1 / /efi vfat /dev/sda1 rw",
        files: &["/sys/firmware/efi", "/efi/EFI/systemd"],
        ..Described::default()
    };
    let machine = Automounting { mounted, is_mounted: Cell::new(false) };
    let script = generate_script(&machine, &[PathBuf::from("/")]).unwrap().unwrap();
    assert!(body(&script, "mount_layout").iter().any(|line| line.starts_with("mount_at /efi -t vfat")), "{script}");
    assert!(body(&script, "make_bootable").contains(&"in_new_system bootctl --esp-path=/efi install"), "{script}");
}

#[test]
fn labels_stay_text_and_the_table_fits_another_disk() {
    let expected = [
        r#"sfdisk --quiet --wipe-partitions always "$disk1" <<'END'"#,
        "label: gpt",
        r#"/dev/sda1 : start=  2048, size=  4096, name="$(a)""#,
        "END",
        r#"await_partitions "$disk1""#,
        r#"mkfs.ext4 -q -F -U root -L 'it'\''s $(x)\nEND' "$(partition "$disk1" 1)""#,
    ];
    assert_eq!(body(&plain().script(&["/"]), "create_layout"), expected);
}

#[test]
fn lvm_on_luks_is_created_from_all_disks_of_its_group() {
    let machine = Described {
        devices: "nvme0n1      nvme0n1   -         259:0 disk  9000000000 512 -           -         -
                  nvme0n1p1    nvme0n1p1 nvme0n1   259:1 part  536870912  512 vfat        12AB-34CD -
                  nvme0n1p12   nvme0n1p12 nvme0n1  259:2 part  4016777216 512 crypto_LUKS luks      -
                  mapper/crypt dm-0      nvme0n1p12 253:0 crypt 4000000000 512 LVM2_member pv1      -
                  mapper/vg-root dm-1    dm-0      253:1 lvm   1073741824 512 ext4        root      -
                  sdb          sdb       -         8:16  disk  9000000000 512 LVM2_member pv2       -",
        mounts: "253:1 / /         ext4 /dev/mapper/vg-root rw
                 259:1 / /boot/efi vfat /dev/nvme0n1p1      rw,fmask=0077,dmask=0077,codepage=437",
        pvs: "  pv1|vg|4194304\n  pv2|vg|4194304\n  pv3||0\n",
        lvs: "  vg|a|800|thin,sparse|pool||/dev/mapper/vg-a\n  vg|pool|400|thin,pool|||/dev/mapper/vg-pool\n  \
              vg|root|1073741824|linear|||/dev/mapper/vg-root\n  vg|old|400|linear||root|/dev/mapper/vg-old\n",
        files: &["/sys/firmware/efi", "/boot/grub/grub.cfg"],
        ..Described::default()
    };
    let script = machine.script(&["/"]);
    let expected = [
        r#"mkfs.vfat -F 32 -i 12AB34CD "$(partition "$disk1" 1)""#,
        "echo 'Choose a passphrase for the encrypted volume' crypt",
        r#"cryptsetup luksFormat --type luks2 --offset 32768 --uuid luks --pbkdf pbkdf2 "$(partition "$disk1" 12)""#,
        r#"cryptsetup open "$(partition "$disk1" 12)" crypt"#,
        "pvcreate --yes --norestorefile --uuid pv1 /dev/mapper/crypt",
        r#"pvcreate --yes --norestorefile --uuid pv2 "$disk2""#,
        r#"vgcreate --physicalextentsize 4194304b vg /dev/mapper/crypt "$disk2""#,
        "lvcreate --yes --type thin-pool --size 400b --name pool vg",
        "lvcreate --yes --size 1073741824b --name root vg",
        "mkfs.ext4 -q -F -U root /dev/vg/root",
        "lvcreate --yes --thinpool pool --virtualsize 800b --name a vg",
    ];
    assert_eq!(body(&script, "create_layout")[5..], expected);
    let efi = r#"mount_at /boot/efi -t vfat -o fmask=0077,dmask=0077 "$(partition "$disk1" 1)""#;
    assert_eq!(body(&script, "mount_layout"), ["mount_at / -t ext4 /dev/vg/root", efi]);
    let last =
        ["in_new_system grub-install --efi-directory=/boot/efi", r#"add_key_file crypt "$(partition "$disk1" 12)""#];
    assert_eq!(body(&script, "make_bootable"), last);

    let rhel_8 = Described { files: &["/sys/firmware/efi", "/boot/grub2/grubenv"], ..machine }.script(&["/"]);
    assert!(body(&rhel_8, "make_bootable")[0].contains("The restored EFI partition has the boot loader"));

    if cfg!(target_arch = "x86_64") {
        let script = Described { files: &["/boot/grub/grub.cfg"], ..machine }.script(&["/"]);
        let on_first_disk = r#"install_boot_code grub-install "$disk1""#;
        assert_eq!(body(&script, "make_bootable"), [on_first_disk, last[1]]);
    }
}

#[test]
fn mounted_btrfs_subvolumes_are_created() {
    let machine = Described {
        devices: "sda sda - 8:0 disk 9000000 512 btrfs pool -",
        mounts: "0:31 /@     /     btrfs /dev/sda rw,compress=zstd:1,subvolid=256,subvol=/@
                 0:31 /@home /home btrfs /dev/sda rw,subvolid=257,subvol=/@home
                 0:31 /@/usr /usr  btrfs /dev/sda rw,subvolid=256,subvol=/@",
        default_subvolume: "ID 5 (FS_TREE)\n",
        ..Described::default()
    };
    let script = machine.script(&["/"]);
    let subvolumes = [r#"create_subvolume "$disk1" /@"#, r#"create_subvolume "$disk1" /@home"#];
    assert_eq!(body(&script, "create_layout")[1..], subvolumes);
    let root = r#"mount_at / -t btrfs -o compress=zstd:1,subvol=/@ "$disk1""#;
    assert_eq!(body(&script, "mount_layout"), [root, r#"mount_at /home -t btrfs -o subvol=/@home "$disk1""#]);
    assert!(body(&script, "make_bootable")[0].starts_with("incomplete "));

    let script = Described { default_subvolume: "ID 256 gen 9 top level 5 path @\n", ..machine }.script(&["/"]);
    assert_eq!(body(&script, "create_layout")[3..], [r#"set_default_subvolume "$disk1" /@"#]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test imitates a restored system")]
fn mount_by_an_old_subvolume_id_makes_the_restore_incomplete() {
    let script = plain().script(&["/"]);
    let functions = ["incomplete", "check_subvolume_ids"].map(|name| {
        let lines = body(&script, name).join("\n");
        format!("{name}() {{\n{lines}\n}}\n")
    });
    let check =
        format!("set -eu; root=$0; status=0; note() {{ :; }}\n{}check_subvolume_ids; exit $status", functions.concat());
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("etc")).unwrap();
    for (fstab, status) in [
        ("UUID=a /home btrfs rw,subvolid=257,subvol=/@home 0 0\n", 3),
        ("UUID=a /home btrfs subvol=/@home 0 0\nUUID=a /top btrfs subvolid=5 0 0\n# subvolid=257\n", 0),
    ] {
        fs::write(root.path().join("etc/fstab"), fstab).unwrap();
        let output = Command::new("sh").args(["-c", &check]).arg(root.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{fstab}");
    }
}

#[test]
fn shares_and_bind_mounts_stay_out_of_the_file_system_below_them() {
    let machine = Described {
        devices: "sda  sda  -   8:0 disk 9000000 512 -    -    -
                  sda1 sda1 sda 8:1 part 2097152 512 ext4 root -
                  sda2 sda2 sda 8:2 part 2097152 512 ext4 data -",
        mounts: r"8:1  /         /               ext4    /dev/sda1 rw
                  8:2  /         /mnt/data       ext4    /dev/sda2 rw
                  8:1  /usr      /usr            ext4    /dev/sda1 rw
                  8:1  /srv/site /var/www        ext4    /dev/sda1 rw
                  8:1  /srv/conf /etc/bound.conf ext4    /dev/sda1 rw
                  8:2  /mail     /var/mail       ext4    /dev/sda2 rw
                  0:40 /         /srv/my\040[nas] nfs4   nas:/     rw
                  0:41 /         /mnt/nas        nfs4    nas:/     rw
                  0:42 /         /tank           zfs     tank      rw
                  0:43 /         /run            tmpfs   tmpfs     rw
                  0:44 /         /var/lib/box    overlay overlay   rw",
        files: &["/usr", "/var/www", "/var/mail"],
        ..Described::default()
    };
    let script = machine.script(&["/"]);
    let before = [
        r"leave_out '/srv/my [nas]' '/srv/my\ \[nas\]/*'",
        "leave_out /tank '/tank/*'",
        "bind_at /var/mail /mnt/data/mail",
        "leave_out /var/www '/var/www/*'",
    ];
    assert_eq!(body(&script, "prepare_other_mounts"), before);
    let after = [
        "explain_share '/srv/my [nas]' 'nas:/ (nfs4)'",
        "explain_local /tank 'tank (zfs)'",
        "check_bind /var/www /srv/site",
    ];
    assert_eq!(body(&script, "explain_other_mounts"), after);

    let script = machine.script(&["/", "/mnt/data", "/mnt/nas/films"]);
    let before = body(&script, "prepare_other_mounts");
    assert!(
        before.contains(&"leave_out /mnt/nas '/mnt/nas/*'") && before.contains(&"leave_out /var/mail '/var/mail/*'")
    );
}

#[test]
fn devices_of_fstab_get_names_that_survive_the_restore() {
    let machine = Described {
        devices: "sda            sda  -    8:0   disk 9000000 512 -           -    -
                  sda1           sda1 sda  8:1   part 2097152 512 ext4        root -
                  sda2           sda2 sda  8:2   part 2097152 512 -           -    -
                  sda3           sda3 sda  8:3   part 2097152 512 LVM2_member pv   -
                  mapper/vg-swap dm-0 sda3 253:0 lvm  1048576 512 swap        swap -",
        mounts: "8:1 / / ext4 /dev/sda1 rw",
        fstab: "# /dev/sda3\n/dev/sda1 / ext4\n/dev/sda2 none swap\n/dev/disk/by-id/dm-1 none swap\n/dev/gone /a xfs\n",
        links: &[
            ("/dev/sda1", "8:1 a"),
            ("/dev/sda2", "8:2 b"),
            ("/dev/sda3", "8:3 c"),
            ("/dev/disk/by-id/dm-1", "253:0"),
        ],
        ..Described::default()
    };
    let script = machine.script(&["/"]);
    let expected = [
        r#"[ "$1" != /dev/disk/by-id/dm-1 ] || echo /dev/mapper/vg-swap"#,
        r#"[ "$1" != /dev/sda1 ] || echo UUID=root"#,
        r#"[ "$1" != /dev/sda2 ] || echo PARTUUID=b"#,
    ];
    assert_eq!(body(&script, "lasting_name"), expected);
    assert_eq!(body(&script, "check_boot_devices"), ["check_boot_device / root"]);
}

#[test]
fn raspberry_pi_needs_no_boot_loader() {
    let machine = Described {
        devices: "mmcblk0   mmcblk0   -       179:0 disk 9000000 512 -    -         -
                  mmcblk0p1 mmcblk0p1 mmcblk0 179:1 part 2097152 512 vfat 12AB-34CD -
                  mmcblk0p2 mmcblk0p2 mmcblk0 179:2 part 2097152 512 ext4 root      -",
        mounts: "179:2 / /              ext4 /dev/mmcblk0p2 rw
                 179:1 / /boot/firmware vfat /dev/mmcblk0p1 rw",
        files: &["/boot/firmware/config.txt"],
        ..Described::default()
    };
    assert_eq!(body(&machine.script(&["/"]), "make_bootable"), [":"]);
}

#[test]
fn layouts_that_cannot_be_created_stop_the_script_before_it_writes() {
    let raid = Described {
        devices: "sda sda -   8:0  disk  9000000 512 linux_raid_member array -
                  md0 md0 sda 9:0  raid1 8000000 512 ext4              root  -
                  sdb sdb -   8:16 disk  9000000 512 linux_raid_member array -
                  md0 md0 sdb 9:0  raid1 8000000 512 ext4              root  -",
        mounts: "9:0 / / ext4 /dev/md0 rw",
        ..Described::default()
    };
    let spread = Described {
        devices: "sda sda - 8:0  disk 9000000 512 btrfs pool -
                  sdb sdb - 8:16 disk 9000000 512 btrfs pool -",
        mounts: "0:31 / / btrfs /dev/sda rw,subvol=/",
        ..Described::default()
    };
    let zfs = Described { mounts: "0:31 / / zfs tank/root rw", files: &["/dev/zfs"], ..plain() };
    for machine in [raid, spread, zfs] {
        assert_eq!(body(&machine.script(&["/"]), "check_layout")[0], "unsupported /");
    }
}

#[test]
fn container_has_no_layout_and_a_missing_program_is_an_error() {
    for mounts in ["0:40 / / overlay overlay rw", "8:2 /machines/a / ext4 /dev/hosts rw"] {
        assert_eq!(generate_script(&Described { mounts, ..plain() }, &[]).unwrap(), None);
    }
    let error = generate_script(&Described { lacks_sfdisk: true, ..plain() }, &[]).unwrap_err();
    assert!(error.to_string().contains("sfdisk is not installed"));
}

#[test]
fn script_is_private_and_replaced_only_if_it_changes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("nuthatch/script");
    let saved = |text| save_if_changed(&path, text).and_then(|()| path.metadata()).unwrap();
    let first = saved("one");
    assert_eq!(first.mode() & 0o777, 0o600);
    assert_eq!(saved("one").ino(), first.ino());
    assert_eq!(saved("three").len(), 5);
}
