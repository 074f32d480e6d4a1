//! The decision logic of Nuthatch, without I/O: it takes state and events, and returns decisions.
//!
//! Invariant: nothing here waits, does I/O, reads a clock or draws randomness.
//! Time and random numbers are arguments, so that every replica decides alike,
//! and every run replays.
//!
//! `docs/design/decisions.md` names the module that answers each question. No module imports one on a later floor:
//!
//! ```text
//! advice, overlap, schedule, series, run_history, voting ◀── ledger ◀── records ◀── access, network, policy
//! ◀── orders, quota, retention, upgrade ◀── snapshots ◀── checks, copies ◀── damage, prune ◀── problem
//! ◀── health, locks ◀── alerts ◀── cluster_health ◀── report
//! ```

pub mod access;
pub mod advice;
pub mod alerts;
pub mod checks;
pub mod clocks;
pub mod cluster_health;
pub mod commits;
pub mod copies;
pub mod damage;
pub mod escrow;
pub mod health;
pub mod index;
pub mod ledger;
pub mod local_users;
pub mod locks;
pub mod network;
pub mod next_run;
pub mod orders;
pub mod overlap;
pub mod pace;
pub mod policy;
pub mod problem;
pub mod prune;
pub mod quota;
pub mod records;
pub mod refusals;
pub mod report;
pub mod retention;
pub mod run_history;
pub mod run_outcome;
pub mod schedule;
pub mod series;
pub mod snapshots;
pub mod text;
pub mod units;
pub mod upgrade;
pub mod voting;

pub use access::authorization::{CallerRole, authorize};
pub use ledger::{Ledger, OpenLease};
pub use records::{InsertOutcome, RecordSet};
pub use voting::voters::{MembershipChange, RaftMembership};

#[cfg(test)]
mod testing;
