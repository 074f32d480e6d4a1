//! Decides which owners, modes and extended attributes the restored entries get.
//!
//! `owners` maps the stored ids to local ones, unless `accounts` finds that /etc/passwd is restored too. `privileges`
//! and `platform` then drop what this process or system cannot set. `parents` covers the directories above the restored
//! path.

pub(super) mod accounts;
pub(super) mod owners;
pub(super) mod parents;
pub(super) mod platform;
pub(super) mod privacy;
pub(super) mod privileges;
