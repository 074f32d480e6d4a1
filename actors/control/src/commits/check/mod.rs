//! Checks a commit object against its client's claims about it.
//!
//! Invariant: the ledger's record of a commit matches the signed object, so that a restore without orchestrators
//! arrives at the same chain.

#[cfg(test)]
mod tests;

use protocol::{
    failure::Failure,
    format::commit::{CommitBody, CommitFacts, CommitObject},
    ids::{ClientId, LeaseId, PublicKey, RepositoryId, SeriesId, Sha256, SnapshotId},
    names::ObjectName,
    time::UnixMillis,
};

/// The fields of a commit object whose form and signature were verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedCommit {
    /// SHA-256 of the bytes that were read.
    pub hash: Sha256,
    /// The repository that it names.
    pub repository: RepositoryId,
    /// The client that it names.
    pub client: ClientId,
    /// The lease that it names.
    pub lease: LeaseId,
    /// Its position in the chain.
    pub sequence: u64,
    /// The commit before it.
    pub previous: Option<SnapshotId>,
    /// The series that it names.
    pub series: SeriesId,
    /// Whether it is a whole backup.
    pub complete: bool,
    /// The index segments it names; `None` if commits of its format name none.
    pub segments: Option<Vec<ObjectName>>,
    /// Its original time, if it is an import.
    pub imported: Option<UnixMillis>,
}

impl VerifiedCommit {
    /// Decodes a commit object, and checks that one of `commit_keys` signed it.
    pub fn of(bytes: &[u8], commit_keys: &[PublicKey]) -> Result<Self, Failure> {
        Ok(Self::from_body(bytes, CommitObject::verify(bytes, commit_keys)?))
    }

    /// As [`Self::of`], for a commit that is not in the ledger yet. A malformed extension is refused only now, because a
    /// snapshot that has been accepted must stay readable.
    pub fn of_new(bytes: &[u8], commit_keys: &[PublicKey]) -> Result<Self, Failure> {
        let body = CommitObject::verify(bytes, commit_keys)?;
        body.check_extensions()?;
        Ok(Self::from_body(bytes, body))
    }

    fn from_body(bytes: &[u8], body: CommitBody) -> Self {
        Self {
            hash: Sha256::of(bytes),
            repository: body.repository,
            client: body.client,
            lease: body.lease,
            sequence: body.sequence,
            previous: body.previous,
            series: body.series,
            complete: body.complete,
            imported: body.original_time,
            segments: Some(body.segments),
        }
    }
}

/// The expected contents of a commit, from the caller's enrollment and request.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedCommit<'a> {
    /// The caller.
    pub client: &'a ClientId,
    /// The repository in the request.
    pub repository: &'a RepositoryId,
    /// The commit as the request describes it.
    pub claimed: &'a CommitFacts,
}

/// Checks that a commit object matches the caller and the claims in its request. The error names the first difference.
pub fn check_matches(expected: ExpectedCommit<'_>, stored: &VerifiedCommit) -> Result<(), Failure> {
    let ExpectedCommit { client, repository, claimed } = expected;
    let name = claimed.object;
    if stored.hash != name.hash {
        return Err(Failure::corrupt(format!(
            "the commit object {name} is damaged in storage: its SHA-256 is {}; commit again",
            stored.hash
        )));
    }
    if stored.client != *client {
        return Err(Failure::denied(format!("the commit object {name} belongs to another client")));
    }
    let comparisons = [
        ("repository", stored.repository == *repository),
        ("lease", stored.lease == claimed.lease && name.lease == claimed.lease),
        ("sequence number", stored.sequence == claimed.sequence),
        ("previous commit", stored.previous == claimed.previous),
        ("series", stored.series == claimed.series),
        ("completeness", stored.complete == claimed.complete),
        ("index segments", stored.segments.as_ref().is_none_or(|segments| *segments == claimed.segments)),
    ];
    match comparisons.into_iter().find(|(_, same)| !same) {
        None => Ok(()),
        Some((field, _)) => {
            Err(Failure::invalid(format!("the commit object {name} does not match the request in its {field}")))
        }
    }
}
