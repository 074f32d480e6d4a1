//! Finds the ordinary users who have access to a file, from its self-relative security descriptor (MS-DTYP 2.4.6).
//!
//! Invariant: access is never underestimated. Denials and conditions are ignored, and whatever cannot be parsed counts
//! as access for everyone.

use std::{collections::BTreeSet, fmt};

use super::{u16_at, u32_at};

/// `WRITE_DAC`, `WRITE_OWNER` and `GENERIC_ALL`, each of which leads to every other right.
const CONTROL: u32 = 0x4_0000 | 0x8_0000 | 0x1000_0000;
/// The rights to read content: `FILE_READ_DATA` and `GENERIC_READ`.
pub const READ: u32 = CONTROL | 0x1 | 0x8000_0000;
/// The rights to rename or delete any entry of a directory: `FILE_DELETE_CHILD`.
pub const REPLACE_ENTRIES: u32 = CONTROL | 0x40;
/// Those rights, and the right to rename or delete the object itself: `DELETE`.
pub const REPLACE: u32 = REPLACE_ENTRIES | 0x1_0000;
/// All rights to change an object. They add `FILE_WRITE_DATA`, `FILE_APPEND_DATA`, `GENERIC_WRITE`, and
/// `FILE_WRITE_ATTRIBUTES`, which is enough to set a reparse point.
pub const MODIFY: u32 = REPLACE | 0x2 | 0x4 | 0x4000_0000 | 0x100;

const SELF_RELATIVE: u16 = 0x8000;
const DACL_PRESENT: u16 = 0x4;
const INHERIT_ONLY: u8 = 0x8;
const TRUSTED_INSTALLER: &[u32] = &[80, 956_008_885, 3_418_522_649, 1_831_038_044, 1_853_292_631, 2_271_478_464];

/// A security identifier, which names a user or a group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sid {
    authority: u64,
    parts: Vec<u32>,
}

impl Sid {
    /// Parses the SID at the start of `bytes`.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let [1, count @ 0..=15, authority @ ..] = *bytes.first_chunk::<8>()? else { return None };
        let parts = (0..usize::from(count)).map(|index| u32_at(bytes, 8 + 4 * index)).collect::<Option<_>>()?;
        Some(Self { authority: authority.into_iter().fold(0, |high, byte| high << 8 | u64::from(byte)), parts })
    }

    fn everyone() -> Self {
        Self { authority: 1, parts: vec![0] }
    }

    /// Whether it is SYSTEM, Administrators or TrustedInstaller.
    pub fn is_administrative(&self) -> bool {
        self.authority == 5 && matches!(&self.parts[..], [18] | [32, 544] | TRUSTED_INSTALLER)
    }

    /// Whether it can name a single account. A group that an administrator has defined looks the same.
    fn is_account(&self) -> bool {
        match (self.authority, &self.parts[..]) {
            // The built-in groups of a machine or domain lie between its Administrator and its ordinary users.
            (5, [21, _, _, _, 500 | 1000..]) => true,
            // These are services, Entra ID users and Samba's Unix users.
            (5, [19 | 20] | [80, _, _, ..]) | (12 | 22, [1, _, ..]) => true,
            _ => false,
        }
    }

    /// Whether a grant to it admits no further user. That holds for CREATOR OWNER and OWNER RIGHTS, and for app
    /// containers, which get only what their user is granted too.
    fn admits_nobody(&self) -> bool {
        matches!((self.authority, &self.parts[..]), (3, [0 | 4]) | (15, [2 | 3, ..]))
    }

    /// Its user id: 0 if it is administrative, and otherwise a hash that lies above the ids of Unix accounts.
    pub fn uid(&self) -> u32 {
        if self.is_administrative() {
            return 0;
        }
        let [a, b, c, d, ..] = *blake3::hash(self.to_string().as_bytes()).as_bytes();
        1 << 30 | u32::from_le_bytes([a, b, c, d]) >> 2
    }
}

impl fmt::Display for Sid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "S-1-{}", self.authority)?;
        self.parts.iter().try_for_each(|part| write!(f, "-{part}"))
    }
}

/// The owner of a file, and the rights that its DACL grants.
#[derive(Debug)]
pub struct Acl {
    /// The owner, who can always change the DACL.
    pub owner: Sid,
    grants: Vec<AclGrant>,
}

#[derive(Debug)]
struct AclGrant {
    grantee: Sid,
    rights: u32,
    is_inherit_only: bool,
}

impl Acl {
    /// Parses a security descriptor.
    pub fn parse(descriptor: &[u8]) -> Self {
        let control = u16_at(descriptor, 2).filter(|control| descriptor[0] == 1 && control & SELF_RELATIVE != 0);
        let part = |at| {
            let offset = control.and(u32_at(descriptor, at)).filter(|offset| *offset != 0)?;
            descriptor.get(offset as usize..)
        };
        // The descriptor has the offset of the owner at byte 4, and that of the DACL at byte 16.
        let has_dacl = control.is_some_and(|control| control & DACL_PRESENT != 0);
        let list = if has_dacl { part(16) } else { None };
        let unrestricted = || vec![AclGrant { grantee: Sid::everyone(), rights: u32::MAX, is_inherit_only: false }];
        Self {
            owner: part(4).and_then(Sid::parse).unwrap_or_else(Sid::everyone),
            grants: list.and_then(parse_grants).unwrap_or_else(unrestricted),
        }
    }

    /// The users and groups, other than administrators, who have any of these rights.
    pub fn holders(&self, rights: u32) -> BTreeSet<&Sid> {
        self.holders_of(|grant| !grant.is_inherit_only && grant.rights & rights != 0)
    }

    fn holders_of(&self, counts: impl Fn(&&AclGrant) -> bool) -> BTreeSet<&Sid> {
        let granted = self.grants.iter().filter(counts).map(|grant| &grant.grantee).filter(|sid| !sid.admits_nobody());
        granted.chain([&self.owner]).filter(|sid| !sid.is_administrative()).collect()
    }

    /// The users and groups, other than administrators, who can read or change it or may inherit such a right from it.
    pub fn audience(&self) -> BTreeSet<&Sid> {
        self.holders_of(|grant| grant.rights & (READ | MODIFY) != 0)
    }

    /// The user id of the only ordinary account that can change it, 0 if there is none, or `None` if there are several.
    ///
    /// This corresponds to the owner on Unix. The nominal owner does not: a user's profile belongs to SYSTEM.
    pub fn sole_writer(&self) -> Option<u32> {
        match Vec::from_iter(self.holders(MODIFY))[..] {
            [] => Some(0),
            [one] if one.is_account() => Some(one.uid()),
            _ => None,
        }
    }
}

/// Parses the entries of a DACL, without its denials. An entry of an unknown type counts as a grant to everyone.
/// Returns `None` if the list is malformed.
fn parse_grants(list: &[u8]) -> Option<Vec<AclGrant>> {
    let mut rest = list.get(8..usize::from(u16_at(list, 2)?))?;
    let mut grants = Vec::new();
    for _ in 0..u16_at(list, 4)? {
        let (entry, after) = rest.split_at_checked(u16_at(rest, 2)?.into())?;
        let [kind, flags, _, _, rights @ ..] = *entry.first_chunk::<8>()?;
        rest = after;
        let to = match kind {
            // These types allow access, without and with a condition.
            0 | 9 => Sid::parse(&entry[8..])?,
            // These types deny it.
            1 | 6 | 10 | 12 => continue,
            _ => Sid::everyone(),
        };
        grants.push(AclGrant {
            grantee: to,
            rights: u32::from_le_bytes(rights),
            is_inherit_only: flags & INHERIT_ONLY != 0,
        });
    }
    Some(grants)
}
