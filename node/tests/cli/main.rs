//! The program as its users meet it: real processes, real sockets, exit codes and words.

#![allow(clippy::disallowed_methods, reason = "a test uses the machine as any program would")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test says by a panic that it failed")]

mod admins;
mod alerts;
mod alone;
mod attest;
mod bad_input;
mod clocks;
mod cluster;
mod copied;
mod credentials;
mod demo;
mod deploy;
mod empty;
mod escrow;
mod exclusions;
mod fleet;
mod hostile;
mod interrupted;
mod json_keys;
mod kits;
mod lists;
mod main_job;
mod manual;
mod mapped;
mod metrics;
mod moves;
mod names;
mod orders;
mod outages;
mod output;
mod people;
mod policies;
mod rebuild;
mod recovery;
mod resident;
mod restore_keys;
mod restore_targets;
mod restored;
mod returns;
mod rotation;
mod saved_files;
mod schedules;
mod sealed;
mod shared;
mod shares;
mod sources;
mod spellings;
mod storage;
mod threats;
mod trash;
mod twins;
mod undelete;
mod upgrades;
mod usage;
