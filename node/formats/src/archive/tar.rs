//! The POSIX (PAX) tar encoder. Extended headers carry whatever does not fit a ustar header, under the keywords that
//! GNU tar and libarchive use.

use std::{collections::BTreeMap, io};

use protocol::{
    format::{
        manifest::Owner,
        tree::{Entry, EntryContent, Xattr},
    },
    path::{OsStrExt as _, Path},
    time::FileTime,
};
use repo::{HardLinks, LinkRelation};
use tar::{EntryType, Header};

use super::{AddOutcome, ArchiveEncoder};

const BLOCK_BYTES: usize = 512;
/// The length of a ustar header's fields for the name and the link target.
const NAME_FIELD_BYTES: usize = 100;
/// The largest values of the octal fields of 8 and 12 bytes.
const SHORT_FIELD_MAX: u64 = 0o7777777;
const LONG_FIELD_MAX: u64 = 0o77777777777;
/// The extended attributes in which Linux keeps POSIX ACLs.
const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";

pub(super) struct TarEncoder {
    output: Vec<u8>,
    users: BTreeMap<u32, String>,
    groups: BTreeMap<u32, String>,
    links: HardLinks,
    /// Bytes of the current file that are still to come, and the zeros that then fill its last block.
    remaining: u64,
    padding: usize,
}

/// The records of one extended header.
#[derive(Default)]
struct PaxHeaderBuilder(Vec<u8>);

impl PaxHeaderBuilder {
    /// Adds `LENGTH KEY=VALUE\n`, where the length counts its own digits.
    fn add(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let key = key.as_ref();
        let value = value.as_ref();
        let digits = |number: usize| number.ilog10() as usize + 1;
        // The three further bytes are the space, the equals sign and the newline.
        let rest = key.len() + value.len() + 3;
        let len = rest + digits(rest + digits(rest));
        self.0.extend_from_slice(&[format!("{len} ").as_bytes(), key, b"=", value, b"\n"].concat());
    }

    /// Returns the value for a numeric field of the header, and adds a record if `value` does not fit there.
    fn fit_number(&mut self, key: &str, value: u64, max: u64) -> u64 {
        if value > max {
            self.add(key, value.to_string());
        }
        value.min(max)
    }

    /// Fills a name field of the header, and adds a record unless the field is enough.
    fn fit_name(&mut self, key: &str, name: &[u8], field: &mut [u8; NAME_FIELD_BYTES]) {
        let len = name.len().min(field.len());
        field[..len].copy_from_slice(&name[..len]);
        let is_utf8 = str::from_utf8(name).is_ok();
        if len < name.len() && !is_utf8 {
            self.add("hdrcharset", "BINARY");
        }
        if len < name.len() || is_utf8 && !name.is_ascii() {
            self.add(key, name);
        }
    }

    fn add_xattrs(&mut self, xattrs: &[Xattr], mode: u32) {
        let has = |name: &[u8]| xattrs.iter().any(|xattr| xattr.name.0 == name);
        // libarchive 3.8 ignores the header's mode if an entry has any ACL, so a default ACL alone would give mode 0.
        if has(DEFAULT_ACL) && !has(ACCESS_ACL) {
            let [user, group, other] = [6, 3, 0].map(|shift| permissions_text(mode >> shift));
            self.add("SCHILY.acl.access", format!("user::{user}\ngroup::{group}\nother::{other}\n"));
        }
        for xattr in xattrs {
            self.add_xattr(xattr);
        }
    }

    /// Adds the record of an extended attribute. A POSIX ACL gets a second record with its text form.
    fn add_xattr(&mut self, xattr: &Xattr) {
        let mut key = b"SCHILY.xattr.".to_vec();
        for byte in &xattr.name.0 {
            match byte {
                b'=' => key.extend_from_slice(b"%3D"),
                b'%' => key.extend_from_slice(b"%25"),
                other => key.push(*other),
            }
        }
        self.add(key, &xattr.value.0);
        let acl_key = match &*xattr.name.0 {
            ACCESS_ACL => "SCHILY.acl.access",
            DEFAULT_ACL => "SCHILY.acl.default",
            _ => return,
        };
        if let Some(text) = acl_text(&xattr.value.0) {
            self.add(acl_key, text);
        }
    }
}

impl TarEncoder {
    pub fn new(users: &[Owner], groups: &[Owner]) -> Self {
        let names = |owners: &[Owner]| {
            let named =
                owners.iter().filter_map(|owner| Some((owner.id, String::from_utf8(owner.name.0.clone()).ok()?)));
            named.collect::<BTreeMap<_, _>>()
        };
        let users = names(users);
        let groups = names(groups);
        Self { output: Vec::new(), users, groups, links: HardLinks::default(), remaining: 0, padding: 0 }
    }

    fn write_extended_header(&mut self, len: usize) {
        const NAME: &[u8] = b"././@PaxHeader";
        let mut header = Header::new_ustar();
        header.as_old_mut().name[..NAME.len()].copy_from_slice(NAME);
        header.set_entry_type(EntryType::XHeader);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(len as u64);
        header.set_cksum();
        self.output.extend_from_slice(header.as_bytes());
    }

    fn write_zeros(&mut self, len: usize) {
        self.output.resize(self.output.len() + len, 0);
    }
}

impl ArchiveEncoder for TarEncoder {
    fn start_entry(&mut self, path: &Path, entry: &Entry) -> io::Result<AddOutcome> {
        let attributes = &entry.attributes;
        let (mut kind, mut size, mut target, device) = match &entry.what {
            EntryContent::File { len, .. } => (EntryType::Regular, *len, Vec::new(), 0),
            EntryContent::Directory { .. } => (EntryType::Directory, 0, Vec::new(), 0),
            EntryContent::Symlink { target } => (EntryType::Symlink, 0, target.0.clone(), 0),
            EntryContent::Fifo => (EntryType::Fifo, 0, Vec::new(), 0),
            EntryContent::CharDevice { rdev } => (EntryType::Char, 0, Vec::new(), *rdev),
            EntryContent::BlockDevice { rdev } => (EntryType::Block, 0, Vec::new(), *rdev),
            EntryContent::Socket | EntryContent::Other => return Ok(AddOutcome::Unsupported),
        };
        let mut name = path.as_os_str().as_bytes().to_vec();
        if kind == EntryType::Directory {
            name.push(b'/');
        } else if let LinkRelation::FurtherName(first) = self.links.relate(path, attributes, &entry.what) {
            kind = EntryType::Link;
            size = 0;
            target = first.path().as_os_str().as_bytes().to_vec();
        }

        let mut header = Header::new_ustar();
        let mut records = PaxHeaderBuilder::default();
        header.set_entry_type(kind);
        records.fit_name("path", &name, &mut header.as_old_mut().name);
        records.fit_name("linkpath", &target, &mut header.as_old_mut().linkname);
        header.set_mode(attributes.mode & 0o7777);
        header.set_size(records.fit_number("size", size, LONG_FIELD_MAX));
        header.set_uid(records.fit_number("uid", attributes.uid.into(), SHORT_FIELD_MAX));
        header.set_gid(records.fit_number("gid", attributes.gid.into(), SHORT_FIELD_MAX));
        if let Some(user) = self.users.get(&attributes.uid)
            && header.set_username(user).is_err()
        {
            records.add("uname", user);
        }
        if let Some(group) = self.groups.get(&attributes.gid)
            && header.set_groupname(group).is_err()
        {
            records.add("gname", group);
        }
        let seconds = attributes.mtime.secs.clamp(0, LONG_FIELD_MAX.cast_signed());
        header.set_mtime(seconds.cast_unsigned());
        if attributes.mtime != (FileTime { secs: seconds, nanos: 0 }) {
            records.add("mtime", decimal_time(attributes.mtime));
        }
        let (major, minor) = device_numbers(device);
        header.set_device_major(major)?;
        header.set_device_minor(minor)?;
        header.set_cksum();
        records.add_xattrs(&entry.xattrs, attributes.mode);

        if !records.0.is_empty() {
            self.write_extended_header(records.0.len());
            self.output.extend_from_slice(&records.0);
            self.write_zeros(padding_len(records.0.len() as u64));
        }
        self.output.extend_from_slice(header.as_bytes());
        self.remaining = size;
        self.padding = padding_len(size);
        Ok(if size > 0 { AddOutcome::NeedsContent } else { AddOutcome::Complete })
    }

    fn write_content(&mut self, content: &[u8]) -> io::Result<()> {
        let remaining = self.remaining.checked_sub(content.len() as u64);
        self.remaining = remaining.ok_or_else(|| io::Error::other("a file is longer than its header says"))?;
        self.output.extend_from_slice(content);
        if self.remaining == 0 {
            let padding = std::mem::take(&mut self.padding);
            self.write_zeros(padding);
        }
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        self.write_zeros(2 * BLOCK_BYTES);
        Ok(())
    }

    /// GNU tar accepts an archive that ends between two entries, so the output ends in a header without its data.
    fn abort(&mut self) {
        if self.remaining == 0 {
            self.write_extended_header(BLOCK_BYTES);
        }
    }

    fn buffered_len(&self) -> usize {
        self.output.len()
    }

    fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }
}

/// Splits a device number in Linux's encoding into its major and minor parts.
pub(super) fn device_numbers(device: u64) -> (u32, u32) {
    let major = ((device >> 32) & 0xffff_f000) | ((device >> 8) & 0xfff);
    let minor = ((device >> 12) & 0xffff_ff00) | (device & 0xff);
    (major as u32, minor as u32)
}

/// The number of zeros that fill `len` bytes up to a whole block.
fn padding_len(len: u64) -> usize {
    (len.wrapping_neg() % BLOCK_BYTES as u64) as usize
}

/// Formats a time as decimal seconds. Before 1970 the fraction counts backwards too.
pub(super) fn decimal_time(time: FileTime) -> String {
    let nanos = i128::from(time.secs) * 1_000_000_000 + i128::from(time.nanos);
    let sign = if nanos < 0 { "-" } else { "" };
    let nanos = nanos.unsigned_abs();
    format!("{sign}{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000)
}

/// Converts a POSIX ACL from Linux's binary form to the text that `tar --acls` reads, with numeric ids.
pub(super) fn acl_text(binary: &[u8]) -> Option<String> {
    let (entries, []) = binary.strip_prefix(&2u32.to_le_bytes())?.as_chunks::<8>() else { return None };
    let lines = entries.iter().map(|&[tag, _, permissions, _, a, b, c, d]| {
        let id = u32::from_le_bytes([a, b, c, d]);
        let subject = match tag {
            0x01 => "user:".to_owned(),
            0x02 => format!("user:{id}"),
            0x04 => "group:".to_owned(),
            0x08 => format!("group:{id}"),
            0x10 => "mask:".to_owned(),
            0x20 => "other:".to_owned(),
            _ => return None,
        };
        Some(format!("{subject}:{}\n", permissions_text(permissions.into())))
    });
    lines.collect()
}

/// Formats the lowest three bits as `rwx`.
fn permissions_text(bits: u32) -> String {
    [(4, 'r'), (2, 'w'), (1, 'x')].into_iter().map(|(bit, letter)| if bits & bit == 0 { '-' } else { letter }).collect()
}
