//! The marker that makes a prefix a repository.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    format::{self, Magic},
    ids::RepositoryId,
};

const MAGIC: Magic = Magic { bytes: b"nuthatch", name: "repository marker" };
/// Pre-release drafts of format 2 had non-zero numbers here.
const DRAFT: u32 = 0;

#[derive(Serialize, Deserialize)]
struct RepositoryMarker {
    repository: RepositoryId,
    draft: u32,
    more: Extensions,
}

/// The bytes of a repository's marker.
pub fn encode(repository: &RepositoryId) -> Vec<u8> {
    let marker = RepositoryMarker { repository: *repository, draft: DRAFT, more: Extensions::default() };
    let mut bytes = format::begin(MAGIC, 0);
    bytes.extend(codec::encode(&marker));
    format::finish(&mut bytes);
    bytes
}

/// Decodes a marker, and returns its repository's id.
pub fn decode(bytes: &[u8]) -> Result<RepositoryId, DecodeError> {
    let what = MAGIC.name;
    let RepositoryMarker { repository, draft, more } = codec::decode(what, format::body(MAGIC, bytes)?)?;
    if draft != DRAFT {
        return Err(DecodeError::Draft { what });
    }
    more.check_critical(what, &[]).map(|()| repository)
}
