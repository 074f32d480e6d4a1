//! The options and value parsers that several commands share.

pub mod args;
pub mod compression;
pub mod download;
pub mod paths;
pub mod patterns;
pub(crate) mod period;
pub mod report_period;
pub mod since;
pub mod value_parsers;
pub mod windows_shells;
