//! Access control: the identity of callers, their permissions and their rate limits.

pub mod authorization;
pub mod rate_limit;
pub mod readers;
pub mod tickets;
pub mod tokens;
