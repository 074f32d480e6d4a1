use protocol::{
    codec::blob::Blob,
    crypto::sign::{self, Signed, Signer},
    failure::Code,
    ids::DomainId,
    replicated::TornPaths,
};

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
fn commit_with_a_malformed_extension_is_refused_when_new_but_stays_readable() {
    let (facts, _) = case();
    let signer = Signer::from_seed(&[4; 32]);
    let mut body = CommitBody {
        repository: repository(1),
        domain: DomainId([1; 16]),
        client: client(0),
        lease: facts.lease,
        sequence: 1,
        previous: None,
        series: facts.series,
        complete: true,
        at: UnixMillis(1),
        nodes: Vec::new(),
        held: Vec::new(),
        segments: Vec::new(),
        bytes_stored: 0,
        key_certificate: Signed::new(&signer, sign::COMMIT, Vec::new()),
        ring: Blob(Vec::new()),
        own: 0,
        manifest: Blob(Vec::new()),
        original_time: None,
        coverage: Default::default(),
        file_counts: None,
        counts_across_rotations: false,
        excluded: None,
        requests_pin: false,
        stored_key: None,
        torn_paths: TornPaths::TooMany,
        is_by_hand: false,
        more: Default::default(),
    };
    let keys = [signer.public()];
    VerifiedCommit::of_new(&CommitObject::sign(&body, &signer), &keys).unwrap();

    body.more.set(130, &9_u8);
    let bytes = CommitObject::sign(&body, &signer);
    let refusal = VerifiedCommit::of_new(&bytes, &keys).unwrap_err();
    assert!(refusal.message.contains("extension 130"), "{refusal}");
    VerifiedCommit::of(&bytes, &keys).unwrap();
    assert_eq!(CommitObject::verify(&bytes, &keys).unwrap().torn_paths, TornPaths::TooMany);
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
