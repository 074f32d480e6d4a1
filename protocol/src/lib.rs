//! The formats of all data that leaves a Nuthatch process: identifiers, limits, signed records, the commands of the
//! log, wire messages, tokens, shares, recovery kits, error codes and the on-storage formats.
//!
//! Invariant: nothing here does I/O, reads a clock or draws randomness. Whoever
//! needs either passes the result in. `WIRE.md` and `FORMAT.md` beside this
//! crate describe the bytes well enough to write another implementation.

pub mod backoff;
pub mod codec;
pub mod crypto;
pub mod failure;
pub mod format;
pub mod ids;
pub mod job;
pub mod kit_words;
pub mod limits;
pub mod local;
pub mod names;
pub mod path;
pub mod reader;
pub mod record;
pub mod recovery_token;
pub mod release;
pub mod replicated;
pub mod share;
pub mod system;
pub mod time;
pub mod token;
pub mod wire;

pub use protocol_kernels as kernels;
