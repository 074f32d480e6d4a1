//! Access control: the identity of callers, their permissions and their rate limits.

pub mod budget;
pub mod standing;
pub mod tickets;
pub mod tokens;
