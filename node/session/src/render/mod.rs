//! The text and JSON forms that several commands share.

pub mod activity;
pub mod additions;
pub mod cause;
pub mod check;
pub mod jobs;
pub mod json_lines;
pub mod local_status;
pub mod policy_text;
pub mod protection;
pub mod route;
pub mod run_result;
pub mod space;
pub mod trash;
