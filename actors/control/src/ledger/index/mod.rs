//! The stored data of each domain: its index segments, its suspect objects, and the snapshots that lack chunks.
//!
//! `publish` turns the segments of commits into the shared index, and `pack_sources` limits the packs that they may
//! name. `suspects` excludes damaged objects from deduplication, and `attest` records which snapshots need them.
//! `known_damage` and `backlog` sum this state up for the rounds of copies and for the health checks.

pub(super) mod attest;
mod backlog;
pub(super) mod known_damage;
pub(super) mod pack_sources;
pub(super) mod publish;
pub(super) mod suspect_set;
mod suspects;
