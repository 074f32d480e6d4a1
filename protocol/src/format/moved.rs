//! Move notes, which tell the readers of a storage that a client's later snapshots are in another one.
//!
//! A note is only a header, and its name says all. It is not signed, so it never keeps a snapshot from being read.

use crate::{
    format::{self, Magic},
    ids::{ClientId, LeaseId, Sha256},
    names::ObjectName,
};

const MAGIC: Magic = Magic { bytes: b"nuthmove", name: "move note" };

/// The path and the bytes of the note that follows a client's snapshot with this lease.
pub fn encode(client: &ClientId, lease: LeaseId) -> (String, Vec<u8>) {
    let mut bytes = format::begin(MAGIC, 0);
    format::finish(&mut bytes);
    (format!("client/{client}/moved/{}", ObjectName { lease, hash: Sha256::of(&bytes) }), bytes)
}

/// The client and the lease that a path names, if it is that of a note.
pub fn parse_path(path: &str) -> Option<(ClientId, LeaseId)> {
    let (client, name) = path.strip_prefix("client/")?.split_once("/moved/")?;
    Some((client.parse().ok()?, name.parse::<ObjectName>().ok()?.lease))
}
