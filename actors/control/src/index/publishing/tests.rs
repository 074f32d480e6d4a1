use proptest::prelude::*;
use protocol::{
    ids::LeaseId,
    replicated::{Applied, Command, NewSegment, Publication},
};

use super::*;
use crate::{Ledger, testing::*};

const OTHER: ClientId = ClientId([9; 16]);

fn reuse(ledger: &Ledger) -> &DedupState {
    ledger.dedup_state(&repository(1), &DOMAIN).unwrap()
}

fn claim(ledger: &mut Ledger) -> LeaseId {
    let command =
        Command::ClaimPublisher { node: protocol::ids::NodeId([1; 16]), repository: repository(1), domain: DOMAIN };
    match apply(ledger, 1, command) {
        Ok(Applied::Claimed(claim)) => claim,
        other => panic!("{other:?}"),
    }
}

/// Performs a chore by publishing one segment, counting `rows_of_own` rows for each client segment.
fn carry_out(ledger: &mut Ledger, claim: LeaseId, salt: &mut u8, rows_of_own: u64, chore: IndexTask) {
    *salt += 1;
    let mut publication = Publication {
        claim,
        repository: repository(1),
        domain: DOMAIN,
        scope: None,
        segments: Vec::new(),
        covers_own: Vec::new(),
        covers: Vec::new(),
        repairs: Vec::new(),
    };
    let rows = match chore {
        IndexTask::Publish { scope, segments: own } => {
            publication.scope = scope;
            publication.covers_own = own;
            rows_of_own * publication.covers_own.len() as u64
        }
        IndexTask::Merge { scope, runs } => {
            publication.scope = scope;
            publication.covers = runs.concat();
            publication.covers.iter().map(|name| reuse(ledger).published()[name].rows).sum()
        }
        IndexTask::Repair { scope, leases: lost } => {
            publication.scope = scope;
            publication.repairs = lost;
            rows_of_own * publication.repairs.len() as u64
        }
    };
    publication.segments = vec![NewSegment { name: object(claim, *salt), rows, first: 0, last: u32::MAX }];
    assert_eq!(apply(ledger, 1, Command::PublishSegments { publication }), Ok(Applied::Published));
}

fn commit(ledger: &mut Ledger, number: u8) -> Vec<ObjectName> {
    let lease = grant(ledger, number, 1);
    let commit = commit_of(&lease, true);
    apply(ledger, 1, Command::Commit { client: client(number), commit: commit.clone() }).unwrap();
    commit.segments
}

#[test]
fn only_trusting_members_are_published_in_one_run() {
    let mut ledger = enrolled(2);
    let written = [commit(&mut ledger, 0), commit(&mut ledger, 1)].concat();
    let Some(IndexTask::Publish { scope: None, segments: own }) =
        next_task(reuse(&ledger), Trust::Trusting, &DeferredIndexWork::default(), Duration::ZERO)
    else {
        panic!()
    };
    assert_eq!(
        own.iter().map(|(_, name)| *name).collect::<std::collections::BTreeSet<_>>(),
        written.into_iter().collect()
    );
    let Some(IndexTask::Publish { scope: Some(one), segments: own }) =
        next_task(reuse(&ledger), Trust::Untrusting, &DeferredIndexWork::default(), Duration::ZERO)
    else {
        panic!()
    };
    assert!(own.iter().all(|(holder, _)| *holder == one));
    let mut aside = DeferredIndexWork::default();
    for (holder, name) in own.iter() {
        aside.defer_forever(IndexWorkItem::Own(*holder, *name));
    }
    let left = next_task(reuse(&ledger), Trust::Untrusting, &aside, Duration::ZERO);
    assert!(
        matches!(left, Some(IndexTask::Publish { scope: Some(other), .. }) if other != one),
        "what is set aside waits"
    );
}

#[test]
fn other_members_join_a_validation_unless_they_are_deferred() {
    let mut ledger = enrolled(3);
    let segments = [0, 1, 2].map(|number| commit(&mut ledger, number));
    let mut aside = DeferredIndexWork::default();
    for name in segments[1].iter() {
        aside.record_failure(IndexWorkItem::Own(client(1), *name), Duration::ZERO, Duration::ZERO);
    }

    let others = segments_of_other_members(reuse(&ledger), &client(0), &aside, Duration::ZERO);
    assert!(!others.is_empty());
    assert_eq!(others, segments[2].iter().map(|name| (client(2), *name)).collect::<Vec<_>>());
}

#[test]
fn too_many_runs_are_merged_though_something_waits() {
    let mut ledger = enrolled(1);
    let claim = claim(&mut ledger);
    let publish = |ledger: &mut Ledger, salt: &mut u8| {
        let own = commit(ledger, 0).into_iter().map(|name| (client(0), name)).collect();
        carry_out(ledger, claim, salt, 1, IndexTask::Publish { scope: None, segments: own });
    };
    let mut salt = 0;
    for _ in 0..URGENT_MERGE_RUNS {
        publish(&mut ledger, &mut salt);
    }
    commit(&mut ledger, 0);
    assert!(matches!(
        next_task(reuse(&ledger), Trust::Trusting, &DeferredIndexWork::default(), Duration::ZERO),
        Some(IndexTask::Publish { .. })
    ));
    publish(&mut ledger, &mut salt);
    assert!(matches!(
        next_task(reuse(&ledger), Trust::Trusting, &DeferredIndexWork::default(), Duration::ZERO),
        Some(IndexTask::Merge { .. })
    ));
}

#[test]
fn lost_segments_are_reindexed_first() {
    let mut ledger = enrolled(1);
    let segments = commit(&mut ledger, 0);
    let suspect = Command::MarkSuspect {
        repository: repository(1),
        domain: DOMAIN,
        objects: segments.iter().copied().map(missing_segment).collect(),
    };
    assert_eq!(apply(&mut ledger, 1, suspect), Ok(Applied::SuspectMarked(1)));
    let scope = Some(client(0));
    let lost = vec![(client(0), segments[0].lease)];
    assert_eq!(
        next_task(reuse(&ledger), Trust::Untrusting, &DeferredIndexWork::default(), Duration::ZERO),
        Some(IndexTask::Repair { scope, leases: lost })
    );
}

#[test]
fn unreadable_segment_does_not_block_other_work() {
    let mut ledger = enrolled(2);
    let own = [0, 1].map(|number| (client(number), commit(&mut ledger, number)[0]));
    let suspect = missing_segment(own[0].1);
    let suspect = Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects: vec![suspect] };
    assert_eq!(apply(&mut ledger, 1, suspect), Ok(Applied::SuspectMarked(1)));
    let lease = own[0].1.lease;
    let name = own[1].1;
    let lost = IndexWorkItem::Lost(own[0].0, lease);
    let waits = IndexWorkItem::Own(own[1].0, name);
    let next =
        |aside: &DeferredIndexWork, secs| next_task(reuse(&ledger), Trust::Trusting, aside, Duration::from_secs(secs));
    let repair = Some(IndexTask::Repair { scope: None, leases: vec![(own[0].0, lease)] });
    let publish = Some(IndexTask::Publish { scope: None, segments: vec![(own[1].0, name)] });
    let mut aside = DeferredIndexWork::default();
    assert_eq!(next(&aside, 0), repair);
    aside.record_failure(lost, Duration::from_secs(1), Duration::ZERO);
    assert_eq!([next(&aside, 0), next(&aside, 10)], [publish.clone(), publish.clone()]);
    aside.record_failure(waits, Duration::from_secs(2), Duration::ZERO);
    assert_eq!([next(&aside, 0), next(&aside, 10), next(&aside, 20)], [None, repair.clone(), repair]);
    aside.record_failure(lost, Duration::from_secs(1), Duration::from_secs(20));
    assert_eq!(next(&aside, 30), publish, "who waits longest");
}

#[test]
fn merge_fits_in_one_command() {
    let name = object(LeaseId { incarnation: 0, index: 1 }, 1);
    let merged = |lens: &[usize]| runs_fitting_command(lens.iter().map(|len| vec![name; *len]).collect()).len();
    let half = MERGED_SEGMENTS_MAX / 2;
    let most = 2 * limits::RUNS_PER_CLASS_MAX;
    assert_eq!([merged(&[half, half]), merged(&[half, half, 1]), merged(&[half, half - 1, 1, 1])], [2, 2, 3]);
    assert_eq!([merged(&[MERGED_SEGMENTS_MAX, MERGED_SEGMENTS_MAX, 1]), merged(&vec![1; most + 1])], [2, most]);
}

#[test]
fn classes_grow_by_eight() {
    assert_eq!([0, SMALL_ROWS - 1, SMALL_ROWS, 8 * SMALL_ROWS - 1, 8 * SMALL_ROWS].map(size_class), [0, 0, 1, 1, 2]);
    assert_eq!(size_class(u64::MAX), size_class(u64::MAX - 1));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(24) })]

    /// For any number and size of snapshots, a view has few segments and the publisher's work terminates.
    #[test]
    fn the_number_of_segments_grows_with_the_logarithm(
        commits in 1..150_usize,
        rows in prop_oneof![1..100_u64, 1000..100_000_u64],
        trusting: bool,
    ) {
        let mut ledger = enrolled(2);
        let claim = claim(&mut ledger);
        let trust = if trusting { Trust::Trusting } else { Trust::Untrusting };
        let mut salt = 0;
        for number in 0..commits {
            commit(&mut ledger, (number % 2) as u8);
            let mut steps = 0;
            while let Some(chore) = next_task(reuse(&ledger), trust, &DeferredIndexWork::default(), Duration::ZERO) {
                // A name's salt is a byte, and names of merged segments may come again.
                if let IndexTask::Merge { runs, .. } = &chore {
                    prop_assert!(runs.len() > limits::RUNS_PER_CLASS_MAX);
                }
                carry_out(&mut ledger, claim, &mut salt, rows, chore);
                salt %= 250;
                steps += 1;
                prop_assert!(steps < 10, "the work does not end");
            }
        }
        let view = ledger.current_view(&client(0), &repository(1)).unwrap();
        prop_assert!(view.own.is_empty());
        let classes = size_class(rows * commits as u64) as usize + 1;
        let most = limits::RUNS_PER_CLASS_MAX * classes;
        prop_assert!(view.shared.len() <= most, "{} segments in {classes} classes", view.shared.len());
        let total: u64 = reuse(&ledger).published().values().map(|segment| segment.rows).sum();
        prop_assert_eq!(total, rows * commits as u64, "rows were lost");
        prop_assert!(ledger.current_view(&OTHER, &repository(1)).is_none(), "a stranger reads nothing");
    }
}
