//! The terminal: output, prompts, progress and signals, for commands and for the running node.

pub mod input;
pub mod json_help;
pub mod output;
pub mod person;
pub mod progress;
pub mod signals;
