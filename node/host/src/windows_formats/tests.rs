use std::collections::BTreeSet;

use ::env::files::{LinkKind, Name};
use proptest::{collection::vec, prelude::*, sample::select};
use protocol::path::Path;

use super::{
    acl::{self, Acl, Sid},
    native_path::{self, NativeLocation},
    reparse,
};

const SYSTEM: &str = "S-1-5-18";
const ADMINS: &str = "S-1-5-32-544";
const INSTALLER: &str = "S-1-5-80-956008885-3418522649-1831038044-1853292631-2271478464";
const USERS: &str = "S-1-5-32-545";
const AUTHENTICATED: &str = "S-1-5-11";
const EVERYONE: &str = "S-1-1-0";
const ADA: &str = "S-1-5-21-1-2-3-1001";
const BOB: &str = "S-1-5-21-1-2-3-1002";
const FULL: u32 = 0x1f_01ff;
const READ_EXECUTE: u32 = 0x12_00a9;

/// The type, flags, rights and SID of an access control entry.
type Ace = (u8, u8, u32, &'static str);

fn sid(text: &str) -> Vec<u8> {
    let numbers: Vec<u32> = text.split('-').skip(2).map(|number| number.parse().unwrap()).collect();
    let mut bytes = vec![1, numbers.len() as u8 - 1, 0, 0, 0, 0, 0, numbers[0] as u8];
    bytes.extend(numbers[1..].iter().flat_map(|number| number.to_le_bytes()));
    bytes
}

fn descriptor(owner: &str, aces: &[Ace]) -> Vec<u8> {
    let mut entries = Vec::new();
    for &(kind, flags, rights, to) in aces {
        entries.extend([kind, flags, 8 + sid(to).len() as u8, 0]);
        entries.extend(rights.to_le_bytes());
        entries.extend(sid(to));
    }
    let head = [0x8004_0001, 20, 0, 0, 20 + sid(owner).len() as u32].map(u32::to_le_bytes).concat();
    let list_head = [2, 8 + entries.len() as u16, aces.len() as u16, 0].map(u16::to_le_bytes).concat();
    [head, sid(owner), list_head, entries].concat()
}

fn with_admins(owner: &str, aces: &[Ace]) -> Acl {
    Acl::parse(&descriptor(owner, &[&[(0, 3, FULL, SYSTEM), (0, 3, FULL, ADMINS)], aces].concat()))
}

fn texts(sids: BTreeSet<&Sid>) -> Vec<String> {
    sids.into_iter().map(Sid::to_string).collect()
}

fn uid(text: &str) -> u32 {
    Sid::parse(&sid(text)).unwrap().uid()
}

#[test]
fn users_can_add_to_the_system_drive_and_program_data_but_not_replace_entries() {
    let drive = [(0, 0, 4, AUTHENTICATED), (0, 11, 0xe001_0000, AUTHENTICATED), (0, 3, READ_EXECUTE, USERS)];
    let program_data = [(0, 11, 0x1000_0000, "S-1-3-0"), (0, 3, READ_EXECUTE, USERS), (0, 2, 0x116, USERS)];
    for acl in [with_admins(INSTALLER, &drive), with_admins(SYSTEM, &program_data)] {
        assert!(acl.holders(acl::REPLACE).is_empty(), "{acl:?}");
        assert_eq!(acl.sole_writer(), None);
    }
    let below_drive = with_admins(ADMINS, &[(0, 16, 0x13_01bf, AUTHENTICATED)]);
    assert_eq!(texts(below_drive.holders(acl::REPLACE)), [AUTHENTICATED]);
    assert!(below_drive.holders(acl::REPLACE_ENTRIES).is_empty());
}

#[test]
fn the_only_ordinary_writer_counts_as_the_owner() {
    assert_eq!(with_admins(SYSTEM, &[(0, 3, FULL, ADA), (0, 3, FULL, "S-1-15-3-4096")]).sole_writer(), Some(uid(ADA)));
    assert_eq!(with_admins(BOB, &[]).sole_writer(), Some(uid(BOB)));
    assert_eq!(with_admins(INSTALLER, &[(0, 3, READ_EXECUTE, USERS)]).sole_writer(), Some(0));
    assert_eq!(with_admins(BOB, &[(0, 3, FULL, ADA)]).sole_writer(), None);
    assert_eq!(with_admins(SYSTEM, &[(0, 3, FULL, "S-1-5-21-1-2-3-513")]).sole_writer(), None);
    assert!(uid(ADA) != uid(BOB) && uid(ADA) >= 1 << 30);
}

#[test]
fn missing_lists_unknown_entries_and_inheritable_rights_are_not_private() {
    let mut bytes = descriptor(SYSTEM, &[]);
    assert!(Acl::parse(&bytes).audience().is_empty());
    bytes[16] = 0;
    assert_eq!(texts(Acl::parse(&bytes).audience()), [EVERYONE]);
    assert_eq!(texts(with_admins(SYSTEM, &[(5, 0, FULL, SYSTEM)]).audience()), [EVERYONE]);
    assert_eq!(texts(with_admins(SYSTEM, &[(0, 11, READ_EXECUTE, USERS)]).audience()), [USERS]);
}

fn aces() -> impl Strategy<Value = Vec<Ace>> {
    let rights = prop_oneof![(0..32_u32).prop_map(|bit| 1_u32 << bit), Just(FULL), Just(READ_EXECUTE)];
    vec((select(vec![0_u8, 1, 9]), 0..32_u8, rights, select(vec![SYSTEM, ADMINS, USERS, EVERYONE, ADA, BOB])), 0..6)
}

/// The access check of Windows for one right: the first entry that applies to the token decides.
fn is_granted(aces: &[Ace], token: &[&str], right: u32) -> bool {
    let first = aces.iter().find(|(_, flags, rights, to)| flags & 8 == 0 && rights & right != 0 && token.contains(to));
    first.is_some_and(|(kind, ..)| *kind != 1)
}

proptest! {
    #[test]
    fn no_user_who_can_write_is_overlooked(owner in select(vec![SYSTEM, ADA, BOB]), aces in aces()) {
        let sole_writer = Acl::parse(&descriptor(owner, &aces)).sole_writer();
        for user in [ADA, BOB] {
            let rights = [0x2, 0x4, 0x40, 0x100, 0x1_0000, 0x4_0000, 0x8_0000];
            if owner == user || rights.into_iter().any(|right| is_granted(&aces, &[user, USERS, EVERYONE], right)) {
                prop_assert!(sole_writer.is_none_or(|writer| writer == uid(user)));
            }
        }
    }

    #[test]
    fn a_truncated_descriptor_is_open_to_everyone(aces in aces(), cut in any::<prop::sample::Index>()) {
        let bytes = descriptor(SYSTEM, &aces);
        prop_assert_eq!(texts(Acl::parse(&bytes[..cut.index(bytes.len())]).holders(acl::REPLACE)), [EVERYONE]);
    }
}

#[test]
fn names_and_paths_cannot_reach_streams_or_devices() {
    for name in [r"..\x", r"\x", "C:", "file:stream", "dir::$INDEX_ALLOCATION", "*"] {
        assert!(native_path::name(Name::new(name).unwrap()).is_err(), "{name}");
    }
    for path in ["/home", "/PhysicalDrive0:", "/GLOBALROOT:/Device", r"/Volume{\}:", r"/C:/a\b", "/UNC:/?/C:"] {
        assert!(native_path::locate(Path::new(path)).is_err(), "{path}");
    }
    for path in ["/", "/UNC:", "/UNC:/host"] {
        assert_eq!(native_path::locate(Path::new(path)).unwrap(), NativeLocation::Virtual);
    }
    for (path, native) in [
        ("/C:", r"\??\C:\"),
        ("/C:/a/../../CON/b.", r"\??\C:\CON\b."),
        ("/UNC:/host/share/..", r"\??\UNC\host\share\"),
        ("/HarddiskVolumeShadowCopy3:", r"\??\GLOBALROOT\Device\HarddiskVolumeShadowCopy3\"),
    ] {
        assert_eq!(
            native_path::locate(Path::new(path)).unwrap(),
            NativeLocation::Native(native.encode_utf16().collect())
        );
    }
}

#[test]
fn link_data_has_the_documented_layout() {
    let wide = |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
    let junction = [vec![3, 0, 0, 0xa0, 36, 0, 0, 0, 0, 0, 16, 0, 18, 0, 8, 0], wide("\\??\\C:\\x\0C:\\x\0")];
    assert_eq!(reparse::encode(Path::new("/C:/x"), LinkKind::Junction).unwrap(), junction.concat());
    let link = [vec![12, 0, 0, 0xa0, 32, 0, 0, 0, 0, 0, 8, 0, 10, 0, 8, 0, 1, 0, 0, 0], wide("..\\x\0..\\x\0")];
    assert_eq!(reparse::encode(Path::new("../x"), LinkKind::File).unwrap(), link.concat());
}

#[test]
fn link_targets_survive_or_are_refused() {
    for target in ["/C:", "/C:/Users/é", "/UNC:/host/share/x", "/Volume{0a-1b}:", "../a/b", "./a", "/etc/hosts", "/"] {
        let data = reparse::encode(Path::new(target), LinkKind::Directory).unwrap();
        assert_eq!(reparse::target(&data).unwrap(), target);
    }
    for target in ["", r"\\host\share", "C:/x", "/??/C:", &"long/".repeat(1000)] {
        assert!(reparse::encode(Path::new(target), LinkKind::File).is_err(), "{target}");
    }
    assert!(reparse::encode(Path::new("relative"), LinkKind::Junction).is_err());
}

#[test]
fn deduplicated_compressed_and_cloud_files_are_not_links() {
    assert_eq!([0, 0x8000_0013, 0x8000_0017, 0x9000_601a].map(reparse::is_link), [false; 4]);
    assert_eq!([reparse::JUNCTION, 0xa000_000c, 0xa000_001d, 0x8000_001b].map(reparse::is_link), [true; 4]);
}
