//! The program as its users meet it: real processes, real sockets, exit codes and words.

#![allow(clippy::disallowed_methods, reason = "a test uses the machine as any program would")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test says by a panic that it failed")]

mod admins;
mod alone;
mod attest;
mod bad_input;
mod clocks;
mod cluster;
mod copied;
mod credentials;
mod demo;
mod deploy;
mod escrow;
mod fleet;
mod hostile;
mod interrupted;
mod kits;
mod lists;
mod main_job;
mod mapped;
mod moves;
mod outages;
mod readme;
mod rebuild;
mod recovery;
mod restored;
mod returns;
mod rotation;
mod sealed;
mod shared;
mod shares;
mod sources;
mod storage;
mod threats;
mod usage;
