//! `nuthatch storage`.

pub mod policy;
pub mod prune;
pub mod remove;
pub mod undelete;
pub mod usage;

use crate::cli::storage::{among, probe as check, read_credential, storages};
