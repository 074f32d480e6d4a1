//! A domain's index: looks up chunks, turns clients' own segments into published ones, and merges those to keep their
//! number low. `tasks::index_publisher` decides when.
//!
//! Invariant: a row is published only if it matches the pack's table of contents, or the pack is suspect. In an
//! untrusting domain, it is published to other members only after this node has hashed the chunk against its id (I11).

mod block_spans;
pub mod heads;
pub mod lookup;
pub mod merge;
pub mod new_pack;
pub mod own_segments;
mod pack_source;
mod publications;
mod read_ahead;
pub mod read_retries;
pub mod reindex;
pub mod repair;
mod run_writer;
mod share_packs;
pub mod store;
pub mod suspect_quota;
mod tables;
pub mod unindexed;
