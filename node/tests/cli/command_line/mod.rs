//! Tests of the conventions that all commands share: arguments, input files, output and exit codes.

pub mod bad_input;
pub mod file_encodings;
pub mod output;
pub mod short_names;
pub mod usage_errors;
pub mod value_spellings;
