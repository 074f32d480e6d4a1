//! The error type for a measurement that ends without a report.

use std::path::Path;

/// An error message for the user.
#[derive(Debug)]
pub struct BenchError(pub String);

impl BenchError {
    /// The error of a failed file operation.
    pub fn about(what: &str, path: &Path, error: &dyn std::fmt::Display) -> Self {
        Self(format!("cannot {what} {}: {error}", path.display()))
    }
}

impl From<protocol::failure::Failure> for BenchError {
    fn from(failure: protocol::failure::Failure) -> Self {
        Self(failure.to_string())
    }
}

impl From<repo::RepoError> for BenchError {
    fn from(error: repo::RepoError) -> Self {
        Self(error.full_message())
    }
}
