//! Reads a disk that QEMU exports, with its holes and its map of changes. Everything blocks.

use std::{
    io::{self, Read as _, Write as _},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use ::env::files::DiskExtent;

use super::{
    COMMAND_READ, GREETING, MESSAGE_BYTES_MAX, OPTION_GO, OPTION_MAGIC, OPTION_REPLY_MAGIC, REPLY_ACK, REPLY_ERROR,
    REPLY_INFO, REQUEST_MAGIC,
};

const OPTION_STRUCTURED_REPLY: u32 = 8;
const OPTION_SET_META_CONTEXT: u32 = 10;
const COMMAND_DISCONNECT: u16 = 2;
const COMMAND_BLOCK_STATUS: u16 = 7;
const STRUCTURED_REPLY_MAGIC: u32 = 0x668e_33ef;
const CHUNK_IS_LAST: u16 = 1;
const CHUNK_NONE: u16 = 0;
const CHUNK_DATA: u16 = 1;
const CHUNK_HOLE: u16 = 2;
const CHUNK_BLOCK_STATUS: u16 = 5;
const STATE_ZERO: u32 = 2;
const STATE_DIRTY: u32 = 1;

/// The part of a disk whose status one request asks for.
const STATUS_BYTES: u64 = 1 << 30;
/// A disk that does not answer for this long has failed.
const TIMEOUT: Duration = Duration::from_secs(300);

pub struct NbdClient {
    socket: UnixStream,
    size: u64,
    allocation: StatusContext,
    changes: Option<StatusContext>,
    /// The offset at which the known extents begin.
    status_start: u64,
}

/// One kind of block status.
struct StatusContext {
    id: u32,
    /// The end and the flags of each extent of the last reply.
    extents: Vec<(u64, u32)>,
}

impl StatusContext {
    fn extent_at(&self, offset: u64) -> Option<(u64, u32)> {
        self.extents.get(self.extents.partition_point(|(end, _)| *end <= offset)).copied()
    }
}

fn malformed() -> io::Error {
    io::Error::other("QEMU has sent an unexpected answer")
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn read_array<const N: usize>(mut socket: &UnixStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    socket.read_exact(&mut bytes).map(|()| bytes)
}

fn read_u32(socket: &UnixStream) -> io::Result<u32> {
    read_array(socket).map(u32::from_be_bytes)
}

fn read_payload(mut socket: &UnixStream, len: u32) -> io::Result<Vec<u8>> {
    let mut payload = vec![0; Some(len).filter(|len| *len <= MESSAGE_BYTES_MAX).ok_or_else(malformed)? as usize];
    socket.read_exact(&mut payload).map(|()| payload)
}

/// Sends an option, and returns the type and the data of each reply before the acknowledgement.
fn negotiate(mut socket: &UnixStream, option: u32, data: &[u8]) -> io::Result<Vec<(u32, Vec<u8>)>> {
    socket.write_all(&[&OPTION_MAGIC.to_be_bytes()[..], &option.to_be_bytes(), &with_length(data)].concat())?;
    let mut replies = Vec::new();
    loop {
        if u64::from_be_bytes(read_array(socket)?) != OPTION_REPLY_MAGIC || read_u32(socket)? != option {
            return Err(malformed());
        }
        let kind = read_u32(socket)?;
        let payload = read_payload(socket, read_u32(socket)?)?;
        match kind {
            REPLY_ACK => return Ok(replies),
            REPLY_ERROR.. => {
                return Err(io::Error::other(format!("QEMU refused to export the disk: {}", payload.escape_ascii())));
            }
            _ => replies.push((kind, payload)),
        }
    }
}

impl NbdClient {
    /// Connects to an export, which must have the bitmap if one is named.
    pub fn connect(path: &Path, export: &str, bitmap: Option<&str>) -> io::Result<Self> {
        let mut socket = UnixStream::connect(path)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        if read_array::<18>(&socket)?[..16] != GREETING[..16] {
            return Err(malformed());
        }
        let fixed_newstyle: u32 = 1;
        socket.write_all(&fixed_newstyle.to_be_bytes())?;
        negotiate(&socket, OPTION_STRUCTURED_REPLY, &[])?;

        let mut names = vec!["base:allocation".to_owned()];
        names.extend(bitmap.map(|bitmap| format!("qemu:dirty-bitmap:{bitmap}")));
        let mut query = with_length(export.as_bytes());
        query.extend((names.len() as u32).to_be_bytes());
        query.extend(names.iter().flat_map(|name| with_length(name.as_bytes())));
        let offered = negotiate(&socket, OPTION_SET_META_CONTEXT, &query)?;
        let context = |name: &String| {
            let mut contexts = offered.iter().filter_map(|(_, payload)| payload.split_first_chunk());
            let (id, _) = contexts.find(|(_, offered)| *offered == name.as_bytes()).ok_or_else(malformed)?;
            Ok::<_, io::Error>(StatusContext { id: u32::from_be_bytes(*id), extents: Vec::new() })
        };
        let allocation = context(&names[0])?;
        let changes = names.get(1).map(context).transpose()?;

        let without_requests = [with_length(export.as_bytes()), vec![0, 0]].concat();
        let replies = negotiate(&socket, OPTION_GO, &without_requests)?;
        let mut infos = replies.iter().filter(|(kind, _)| *kind == REPLY_INFO);
        let size = infos.find_map(|(_, info)| info.strip_prefix(&[0, 0])?.first_chunk()).ok_or_else(malformed)?;
        Ok(Self { socket, size: u64::from_be_bytes(*size), allocation, changes, status_start: 0 })
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    pub fn has_map(&self) -> bool {
        self.changes.is_some()
    }

    /// The extent that begins at an offset. Without a map, everything has changed.
    pub fn extent_at(&mut self, offset: u64) -> io::Result<DiskExtent> {
        if let Some(extent) = self.known_extent_at(offset) {
            return Ok(extent);
        }
        self.status_start = offset;
        for context in [Some(&mut self.allocation), self.changes.as_mut()].into_iter().flatten() {
            context.extents.clear();
        }
        self.send(COMMAND_BLOCK_STATUS, offset, STATUS_BYTES.min(self.size - offset) as u32)?;
        loop {
            let (is_last, kind, len) = self.read_chunk_header()?;
            let payload = read_payload(&self.socket, len)?;
            let mut words = payload.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word));
            let id = words.next().filter(|_| kind == CHUNK_BLOCK_STATUS);
            let contexts = [Some(&mut self.allocation), self.changes.as_mut()];
            if let Some(context) = contexts.into_iter().flatten().find(|context| Some(context.id) == id) {
                let mut end = offset;
                while let (Some(len), Some(flags)) = (words.next(), words.next()) {
                    end += u64::from(len);
                    context.extents.push((end.min(self.size), flags));
                }
            }
            if is_last {
                return self.known_extent_at(offset).ok_or_else(malformed);
            }
        }
    }

    fn known_extent_at(&self, offset: u64) -> Option<DiskExtent> {
        let (allocation_end, allocation) = self.allocation.extent_at(offset).filter(|_| offset >= self.status_start)?;
        let (changes_end, changes) =
            self.changes.as_ref().map_or(Some((u64::MAX, STATE_DIRTY)), |changes| changes.extent_at(offset))?;
        let end = allocation_end.min(changes_end);
        Some(DiskExtent { end, is_zero: allocation & STATE_ZERO != 0, is_changed: changes & STATE_DIRTY != 0 })
    }

    /// Fills the buffer.
    pub fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.send(COMMAND_READ, offset, buffer.len() as u32)?;
        let mut filled_len = 0;
        loop {
            let (is_last, kind, len) = self.read_chunk_header()?;
            if kind != CHUNK_NONE {
                let start = u64::from_be_bytes(read_array(&self.socket)?).checked_sub(offset);
                let part_len = match kind {
                    CHUNK_DATA => len.saturating_sub(8),
                    CHUNK_HOLE => read_u32(&self.socket)?,
                    _ => return Err(malformed()),
                };
                let part = start.and_then(|start| buffer.get_mut(usize::try_from(start).ok()?..));
                let part = part.and_then(|rest| rest.get_mut(..part_len as usize)).ok_or_else(malformed)?;
                if kind == CHUNK_DATA {
                    self.socket.read_exact(part)?;
                } else {
                    part.fill(0);
                }
                filled_len += part.len();
            }
            if is_last {
                return if filled_len == buffer.len() { Ok(()) } else { Err(malformed()) };
            }
        }
    }

    fn send(&mut self, command: u16, offset: u64, len: u32) -> io::Result<()> {
        let no_flags = [0; 2];
        // One request is open at a time, so replies need no cookie.
        let cookie = [0; 8];
        let magic = REQUEST_MAGIC.to_be_bytes();
        let fields =
            [&magic[..], &no_flags, &command.to_be_bytes(), &cookie, &offset.to_be_bytes(), &len.to_be_bytes()];
        self.socket.write_all(&fields.concat())
    }

    /// Returns whether the next chunk of a reply is its last, its type and its length. Fails if it reports an error.
    fn read_chunk_header(&mut self) -> io::Result<(bool, u16, u32)> {
        let [m0, m1, m2, m3, f0, f1, k0, k1, .., l0, l1, l2, l3] = read_array::<20>(&self.socket)?;
        if u32::from_be_bytes([m0, m1, m2, m3]) != STRUCTURED_REPLY_MAGIC {
            return Err(malformed());
        }
        let kind = u16::from_be_bytes([k0, k1]);
        let len = u32::from_be_bytes([l0, l1, l2, l3]);
        if kind >= 1 << 15 {
            let payload = read_payload(&self.socket, len)?;
            let message = payload.get(6..).unwrap_or_default();
            return Err(io::Error::other(format!("QEMU cannot read the disk: {}", message.escape_ascii())));
        }
        Ok((u16::from_be_bytes([f0, f1]) & CHUNK_IS_LAST != 0, kind, len))
    }
}

impl Drop for NbdClient {
    fn drop(&mut self) {
        // Without this, QEMU logs an error.
        let _ = self.send(COMMAND_DISCONNECT, 0, 0);
    }
}
