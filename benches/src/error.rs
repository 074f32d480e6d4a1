//! The error type for a measurement that ends without a report.

use std::path::Path;

/// What was attempted, to what, and what came of it.
#[derive(Debug)]
pub struct BenchError(pub String);

impl BenchError {
    /// Of something that is done to a file.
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
        Self(error.told())
    }
}
