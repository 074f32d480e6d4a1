//! The state of a storage as a whole: the rounds, sweeps and scrubs of its `locations`, and its measured `usage`.

pub(super) mod locations;
pub(super) mod usage;
