//! The keys that the ledger trusts: those of admins and orchestrators, of clients, and of their readers and guests.
//!
//! `keysets` has the cluster's keys, and `rotation` the secrets of each domain. `key_rings` replaces a client's keys on
//! the word of its recovery kit or of one of the `recovery_tokens`, after which `caller` refuses the old ones.
//! `readers` and `shares` let other keys read a client's snapshots.

mod caller;
mod key_rings;
pub(super) mod keysets;
pub(super) mod readers;
mod recovery_tokens;
pub(super) mod rotation;
pub(super) mod shares;
