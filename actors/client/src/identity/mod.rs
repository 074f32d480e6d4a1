//! A client's identity: its keys and profile, enrollment, the recovery kit, recovery and clones.

pub(super) mod clone_detection;
pub mod enroll;
pub mod kit;
mod name;
pub mod profile;
pub mod rebuilt;
pub(super) mod recovery;
pub(super) mod recovery_token;
mod separate;
#[cfg(test)]
mod tests;
