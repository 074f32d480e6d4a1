//! A frozen, read-only reader of storage format 1, which commit 8faeb06 wrote.
//!
//! Only `nuthatch import nuthatch-v1` uses this module. It declares every structure and limit of the old format itself,
//! so that changes to the current format cannot affect it. Postcard stores no names: the order of the fields and
//! variants in these declarations is the format, and must not change.
//!
//! The reader needs neither index nor ledger. It finds snapshots by listing the client's commits, and chunks by reading
//! the table of contents at the end of each pack.
//!
//! Invariant: nothing is written, and every byte that is returned has been authenticated with the client's keys.

mod chunk;
mod commit;
mod entries;
mod keys;
mod object;
mod packs;
mod storage;
mod tree;
mod walk;

pub use commit::{V1Snapshot, V1Snapshots};
pub use entries::V1EntrySource;
pub use keys::V1Keys;
pub use packs::V1ChunkReader;
pub use storage::V1Storage;
