//! The two ways in which a client comes to exist.
//!
//! A machine enrolls by redeeming a token (`redeem`). If `clones` finds that several machines act as one client, each
//! of them can `separate` into a client of its own.

pub(super) mod clones;
pub(super) mod redeem;
mod separate;
