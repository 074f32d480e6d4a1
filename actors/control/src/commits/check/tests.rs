use protocol::failure::Code;

use super::*;
use crate::testing::{client, commit_of, enrolled, grant, repository};

fn case() -> (CommitFacts, VerifiedCommit) {
    let claimed = commit_of(&grant(&mut enrolled(1), 0, 1), true);
    let read = VerifiedCommit {
        hash: claimed.object.hash,
        repository: repository(1),
        client: client(0),
        lease: claimed.lease,
        sequence: claimed.sequence,
        previous: claimed.previous,
        series: claimed.series,
        complete: claimed.complete,
        segments: Some(claimed.segments.clone()),
        imported: None,
    };
    (claimed, read)
}

fn check(claimed: &CommitFacts, read: &VerifiedCommit) -> Result<(), Failure> {
    let expected = ExpectedCommit { client: &client(0), repository: &repository(1), claimed };
    check_matches(expected, read)
}

#[test]
fn matching_commit_is_accepted() {
    let (claimed, mut read) = case();
    assert_eq!(check(&claimed, &read), Ok(()));
    read.segments = None;
    assert_eq!(check(&claimed, &read), Ok(()), "a format that names no segments claims none");
}

#[test]
fn every_difference_is_refused_and_named() {
    type Change<'a> = (&'a str, Code, &'a dyn Fn(&mut VerifiedCommit));
    let changes: [Change<'_>; 9] = [
        ("damaged", Code::Corrupt, &|read| read.hash.0[0] ^= 1),
        ("another client", Code::Denied, &|read| read.client = client(1)),
        ("repository", Code::Invalid, &|read| read.repository = repository(2)),
        ("lease", Code::Invalid, &|read| read.lease.index += 1),
        ("sequence", Code::Invalid, &|read| read.sequence += 1),
        ("series", Code::Invalid, &|read| read.series.0[0] ^= 1),
        ("previous", Code::Invalid, &|read| read.previous = Some(SnapshotId([1; 32]))),
        ("completeness", Code::Invalid, &|read| read.complete = false),
        ("segments", Code::Invalid, &|read| read.segments = Some(vec![])),
    ];
    for (what, code, change) in changes {
        let (claimed, mut read) = case();
        change(&mut read);
        let failure = check(&claimed, &read).expect_err(what);
        assert_eq!(failure.code, code, "{what}");
        assert!(failure.message.contains(what), "{failure}");
    }
}

#[test]
fn an_object_named_under_another_lease_is_refused() {
    let (mut claimed, read) = case();
    claimed.object.lease.index += 1;
    assert_eq!(check(&claimed, &read).map_err(|failure| failure.code), Err(Code::Invalid));
}
