//! The attributes of a tar entry: mode, owners, time, device numbers, extended attributes and ACLs.

use std::{collections::BTreeMap, io};

use nix::unistd::{Group, User};
use protocol::{codec::blob::Blob, format::tree::Xattr, limits, time::FileTime};
use repo::ImportMetadata;
use tar::Header;

use super::{damaged, pax::PaxRecords};

/// The PAX keys of the two POSIX ACLs as text, and the extended attributes in which Linux keeps them.
const ACLS: [(&str, &[u8]); 2] =
    [("SCHILY.acl.access", b"system.posix_acl_access"), ("SCHILY.acl.default", b"system.posix_acl_default")];
/// The version of Linux's binary form of an ACL.
const ACL_VERSION: u32 = 2;
/// The number of entries in an ACL that says no more than the mode.
const ACL_BASE_ENTRIES: usize = 3;

/// The names that the archive gives to user and group ids.
#[derive(Default)]
pub struct TarOwnerNames {
    pub users: BTreeMap<u32, Blob>,
    pub groups: BTreeMap<u32, Blob>,
}

/// Decodes an entry's attributes. Those that cannot be imported are described in `problems`.
pub fn decode_metadata(
    header: &Header,
    records: &PaxRecords,
    owners: &mut TarOwnerNames,
    problems: &mut Vec<String>,
) -> io::Result<ImportMetadata> {
    let old = header.as_old();
    let uid = numeric_field(records, "uid", &old.uid)?;
    let gid = numeric_field(records, "gid", &old.gid)?;
    remember_name(&mut owners.users, uid, records.get("uname").or(header.username_bytes()).unwrap_or_default());
    remember_name(&mut owners.groups, gid, records.get("gname").or(header.groupname_bytes()).unwrap_or_default());
    let mtime = match records.time("mtime")? {
        Some(mtime) => mtime,
        None => FileTime { secs: header.mtime()?.cast_signed(), nanos: 0 },
    };
    let mut xattrs = decode_xattrs(records)?;
    for (key, name) in ACLS {
        // The binary form, where the archive has it too, needs no names resolved.
        if xattrs.iter().any(|xattr| xattr.name.0 == name) {
            continue;
        }
        let Some(text) = records.get(key) else { continue };
        let is_access_acl = key == ACLS[0].0;
        match parse_acl(&String::from_utf8_lossy(text), owners) {
            // The mode already says all that such an ACL does.
            Ok(entries) if entries.is_empty() || is_access_acl && entries.len() == ACL_BASE_ENTRIES => {}
            Ok(entries) => xattrs.push(Xattr { name: Blob(name.to_vec()), value: Blob(encode_acl(&entries)) }),
            Err(reason) => problems.push(format!("its ACL was left out, because {reason}")),
        }
    }
    if records.get("SCHILY.acl.ace").is_some() {
        problems.push("its NFSv4 ACL was left out".into());
    }
    let mut mode = numeric_field(records, "mode", &old.mode)?;
    // The lost ACL may have shut out somebody whom the mode admits.
    if let Some(problem) = problems.last_mut() {
        mode &= !0o077;
        problem.push_str(", so only its owner has access");
    }
    Ok(ImportMetadata { mode, uid, gid, mtime, flags: 0, xattrs })
}

/// Decodes the `st_rdev` of a device.
pub fn decode_device(header: &Header, records: &PaxRecords) -> io::Result<u64> {
    let fields = header.as_ustar().map(|variant| (&variant.dev_major, &variant.dev_minor));
    let fields = fields.or(header.as_gnu().map(|variant| (&variant.dev_major, &variant.dev_minor)));
    let (major, minor) = fields.ok_or_else(|| damaged("a device has no numbers"))?;
    Ok(rustix::fs::makedev(
        numeric_field(records, "SCHILY.devmajor", major)?,
        numeric_field(records, "SCHILY.devminor", minor)?,
    ))
}

/// Reads a PAX record, or else a header field. The `tar` crate accepts neither a blank field nor a mode in base 256,
/// which Kopia writes.
fn numeric_field(records: &PaxRecords, key: &str, field: &[u8; 8]) -> io::Result<u32> {
    let value = match records.number(key)? {
        Some(value) => Some(value),
        None if field[0] & 0x80 != 0 => Some(u64::from_be_bytes(*field) & (u64::MAX >> 1)),
        None => {
            let digits = field.split(|byte| *byte == 0).next().unwrap_or_default().trim_ascii();
            digits.iter().try_fold(0, |sum, digit| Some(sum * 8 + u64::from(char::from(*digit).to_digit(8)?)))
        }
    };
    value.and_then(|value| u32::try_from(value).ok()).ok_or_else(|| damaged(&format!("its {key} is not valid")))
}

fn remember_name(names: &mut BTreeMap<u32, Blob>, id: u32, name: &[u8]) {
    // A login name has at most 255 bytes.
    if (1..=255).contains(&name.len()) && names.len() < limits::OWNERS_MAX {
        names.entry(id).or_insert_with(|| Blob(name.to_vec()));
    }
}

/// Decodes the extended attributes. GNU tar and Go write `SCHILY.xattr` records. libarchive writes its own and may
/// repeat them in that form, so its own take precedence.
fn decode_xattrs(records: &PaxRecords) -> io::Result<Vec<Xattr>> {
    let mut plain = Vec::new();
    let mut encoded = Vec::new();
    let xattr = |name, value| Xattr { name: Blob(name), value: Blob(value) };
    for (key, value) in records.iter() {
        if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
            plain.push(xattr(unescape(name, |byte| matches!(byte, b'%' | b'=')), value.to_vec()));
        } else if let Some(name) = key.strip_prefix(b"LIBARCHIVE.xattr.") {
            let unpadded = value.split(|byte| *byte == b'=').next().unwrap_or_default();
            let value = data_encoding::BASE64_NOPAD.decode(unpadded);
            let value = value.map_err(|_| damaged("an extended attribute is not valid base64"))?;
            encoded.push(xattr(unescape(name, |_| true), value));
        } else if key == b"RHT.security.selinux" {
            plain.push(xattr(b"security.selinux".to_vec(), [value, b"\0"].concat()));
        }
    }
    Ok(if encoded.is_empty() { plain } else { encoded })
}

/// Decodes `%XX` where it stands for a byte that the writer escapes.
fn unescape(mut text: &[u8], is_escaped: fn(u8) -> bool) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        let hex = if *first == b'%' { rest.get(..2) } else { None };
        let escaped = hex.and_then(|hex| data_encoding::HEXUPPER_PERMISSIVE.decode(hex).ok()?.pop());
        let escaped = escaped.filter(|byte| is_escaped(*byte));
        bytes.push(escaped.unwrap_or(*first));
        text = if escaped.is_some() { &rest[2..] } else { rest };
    }
    bytes
}

/// An entry of an ACL. Linux requires the order of the first two fields.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AclEntry {
    tag: u16,
    id: u32,
    permissions: u16,
}

/// Parses entries of the form `user:ann:rw-`, to which some programs append `:1000`.
fn parse_acl(text: &str, owners: &mut TarOwnerNames) -> Result<Vec<AclEntry>, String> {
    let lines = text.lines().flat_map(|line| line.split('#').next().unwrap_or_default().split(','));
    let mut entries = Vec::new();
    for line in lines.map(str::trim).filter(|line| !line.is_empty()) {
        let fields: Vec<&str> = line.split(':').collect();
        let (kind, name, permissions, id) = match fields[..] {
            [kind, permissions] => (kind, "", permissions, None),
            [kind, name, permissions] => (kind, name, permissions, None),
            [kind, name, permissions, id] => (kind, name, permissions, id.parse().ok()),
            _ => return Err(format!("{line:?} is not an ACL entry")),
        };
        let user = |name: &str| Some(User::from_name(name).ok()??.uid.as_raw());
        let group = |name: &str| Some(Group::from_name(name).ok()??.gid.as_raw());
        let (tag, id) = match (kind, name) {
            ("user" | "u", "") => (0x01, u32::MAX),
            ("user" | "u", _) => (0x02, resolve_owner_id(&mut owners.users, name, id, user)?),
            ("group" | "g", "") => (0x04, u32::MAX),
            ("group" | "g", _) => (0x08, resolve_owner_id(&mut owners.groups, name, id, group)?),
            ("mask" | "m", "") => (0x10, u32::MAX),
            ("other" | "o", "") => (0x20, u32::MAX),
            _ => return Err(format!("{line:?} is not an ACL entry")),
        };
        let bit = |letter: char, bit: u16| if permissions.contains(letter) { bit } else { 0 };
        entries.push(AclEntry { tag, id, permissions: bit('r', 4) | bit('w', 2) | bit('x', 1) });
    }
    entries.sort();
    Ok(entries)
}

/// Finds the id of a name in an ACL: in the ACL itself, among the archive's owners, or else on this machine.
fn resolve_owner_id(
    names: &mut BTreeMap<u32, Blob>,
    name: &str,
    id: Option<u32>,
    look_up: impl FnOnce(&str) -> Option<u32>,
) -> Result<u32, String> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    let known = names.iter().find(|(_, known)| known.0 == name.as_bytes()).map(|(id, _)| *id);
    // In the archive, this machine's id may belong to someone else.
    let id = id.or(known).or_else(|| look_up(name).filter(|id| !names.contains_key(id)));
    let id = id.ok_or_else(|| format!("the id of {name:?} is unknown"))?;
    remember_name(names, id, name.as_bytes());
    Ok(id)
}

fn encode_acl(entries: &[AclEntry]) -> Vec<u8> {
    let mut bytes = ACL_VERSION.to_le_bytes().to_vec();
    for AclEntry { tag, id, permissions } in entries {
        bytes.extend(tag.to_le_bytes().into_iter().chain(permissions.to_le_bytes()).chain(id.to_le_bytes()));
    }
    bytes
}
