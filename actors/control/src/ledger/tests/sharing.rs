//! A property test of sharing. Two replicas apply any sequence of commits, claims, publications and damage reports.
//! After each, every client's view must still lead to all that it ever committed.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use protocol::{
    failure::Code,
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, NodeId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Applied, Command, NewSegment, Outcome, Publication, Suspect},
};

use crate::{Ledger, testing::*};

const CLIENTS: u8 = 3;

/// A generated event. Indices are taken modulo the number of candidates.
#[derive(Debug, Clone)]
enum Event {
    Commit { client: u8 },
    Claim { node: u8 },
    Publish { scope: Option<u8>, own: usize, covers: usize, repair: bool, segments: u8, spoil: Spoil },
    PublishAgain { publication: usize },
    MarkSuspect { own: Option<usize>, published: Option<usize>, pack: Option<u8> },
    ClearSuspect { which: usize },
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Spoil {
    Nothing,
    OldClaim,
    ForeignName,
    CoverTwice,
    OtherScope,
    Unknown,
}

fn event() -> impl Strategy<Value = Event> {
    let spoil = prop_oneof![
        8 => Just(Spoil::Nothing),
        1 => Just(Spoil::OldClaim),
        1 => Just(Spoil::ForeignName),
        1 => Just(Spoil::CoverTwice),
        1 => Just(Spoil::OtherScope),
        1 => Just(Spoil::Unknown),
    ];
    let some = || proptest::option::weighted(0.4, 0..8usize);
    prop_oneof![
        6 => (0..CLIENTS).prop_map(|client| Event::Commit { client }),
        2 => (0..2u8).prop_map(|node| Event::Claim { node }),
        6 => (proptest::option::weighted(0.3, 0..CLIENTS), 0..4usize, 0..4usize, any::<bool>(), 0..3u8, spoil).prop_map(
            |(scope, own, covers, repair, segments, spoil)| Event::Publish { scope, own, covers, repair, segments, spoil }
        ),
        1 => (0..20usize).prop_map(|publication| Event::PublishAgain { publication }),
        1 => (some(), some(), proptest::option::weighted(0.5, 0..4u8))
            .prop_map(|(own, published, pack)| Event::MarkSuspect { own, published, pack }),
        1 => (0..8usize).prop_map(|which| Event::ClearSuspect { which }),
    ]
}

/// Marks a check that runs after all suspects were cleared.
struct AllIsBack;

/// A model of the ledger's state, plus the contents of each segment, which the ledger does not know.
#[derive(Default)]
struct Model {
    salt: u8,
    claims: Vec<LeaseId>,
    /// All own segments that were ever committed.
    committed: BTreeSet<(ClientId, ObjectName)>,
    /// Segments in which the publisher found no valid rows.
    refuted: BTreeSet<(ClientId, ObjectName)>,
    /// For each segment ever published, the client segments whose rows it holds.
    contents: BTreeMap<ObjectName, BTreeSet<(ClientId, ObjectName)>>,
    publications: Vec<Publication>,
    epoch: u64,
}

impl Model {
    fn command(&mut self, ledger: &mut Ledger, event: &Event) -> Option<Command> {
        self.salt = self.salt.wrapping_add(1);
        let reuse = ledger.dedup_state(&repository(1), &DOMAIN);
        Some(match event.clone() {
            Event::Commit { client: number } => {
                let lease = grant(ledger, number, 1);
                Command::Commit { client: client(number), commit: commit_of(&lease, true) }
            }
            Event::Claim { node } => {
                Command::ClaimPublisher { node: NodeId([node; 16]), repository: repository(1), domain: DOMAIN }
            }
            Event::Publish { scope, own, covers, repair, segments, spoil } => {
                let reuse = reuse?;
                let scope = scope.map(client);
                let fits = |holder: &ClientId| scope.is_none_or(|scope| scope == *holder);
                let claim = *match spoil {
                    Spoil::OldClaim => self.claims.first()?,
                    _ => self.claims.last()?,
                };
                let name = |number| object(claim, self.salt.wrapping_mul(7).wrapping_add(number));
                let segment = |name| NewSegment { name, rows: 10, first: 0, last: 9 };
                let mut publication = Publication {
                    claim,
                    repository: repository(1),
                    domain: DOMAIN,
                    scope,
                    segments: (0..segments).map(name).map(segment).collect(),
                    covers_own: reuse
                        .unpublished()
                        .iter()
                        .filter(|(holder, _)| fits(holder))
                        .take(own)
                        .copied()
                        .collect(),
                    covers: (reuse.published().iter().filter(|(_, old)| old.scope == scope).take(covers))
                        .map(|(name, _)| *name)
                        .collect(),
                    repairs: reuse
                        .leases_to_reindex()
                        .iter()
                        .filter(|(holder, _)| repair && fits(holder))
                        .take(1)
                        .copied()
                        .collect(),
                };
                match spoil {
                    Spoil::Nothing | Spoil::OldClaim => {}
                    Spoil::ForeignName => {
                        publication.segments.push(segment(object(LeaseId { incarnation: 9, index: 9 }, 1)));
                    }
                    Spoil::CoverTwice => publication.segments.push(*publication.segments.first()?),
                    Spoil::OtherScope => {
                        let other = reuse.published().iter().find(|(_, old)| old.scope != scope)?;
                        publication.covers.push(*other.0);
                    }
                    Spoil::Unknown => publication.covers_own.push((client(0), object(claim, 255))),
                }
                Command::PublishSegments { publication }
            }
            Event::PublishAgain { publication } => {
                let publication = self.publications.get(publication.checked_rem(self.publications.len())?)?.clone();
                Command::PublishSegments { publication }
            }
            Event::MarkSuspect { own, published, pack } => {
                let reuse = reuse?;
                let pick = |number: Option<usize>, names: Vec<ObjectName>| {
                    number.and_then(|number| names.get(number.checked_rem(names.len())?).copied())
                };
                let own = pick(own, self.committed.iter().map(|(_, name)| *name).collect());
                let published = pick(published, reuse.published().keys().copied().collect());
                let pack = pack.map(|salt| object(LeaseId { incarnation: 1, index: 1 }, salt));
                let objects = own.into_iter().chain(published).map(missing_segment).chain(pack.map(missing)).collect();
                Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects }
            }
            Event::ClearSuspect { which } => {
                let suspects: Vec<ObjectKey> = reuse?.suspects().map(|suspect| suspect.key).collect();
                let objects = vec![*suspects.get(which.checked_rem(suspects.len())?)?];
                Command::ClearSuspect { repository: repository(1), domain: DOMAIN, objects }
            }
        })
    }

    fn note(&mut self, before: &Ledger, command: &Command, outcome: &Outcome) {
        let reuse = before.dedup_state(&repository(1), &DOMAIN);
        match (command, outcome) {
            (Command::Commit { client, commit }, Ok(_)) => {
                self.committed.extend(commit.segments.iter().map(|segment| (*client, *segment)));
            }
            (Command::ClaimPublisher { .. }, Ok(Applied::Claimed(claim))) => self.claims.push(*claim),
            (Command::PublishSegments { publication }, Ok(Applied::Published)) => {
                assert_eq!(self.claims.last(), Some(&publication.claim), "an old claim published");
                let reuse = reuse.unwrap();
                let repeated = !publication.segments.is_empty()
                    && publication.segments.iter().all(|segment| reuse.published().contains_key(&segment.name));
                if repeated {
                    return;
                }
                let mut contents: BTreeSet<_> = publication.covers_own.iter().copied().collect();
                for name in &publication.covers {
                    assert_eq!(reuse.published()[name].scope, publication.scope);
                    contents.extend(self.contents[name].clone());
                }
                let repaired = |own: &&(ClientId, ObjectName)| publication.repairs.contains(&(own.0, own.1.lease));
                // Reindexing a lease whose packs are missing refutes nothing, since they may reappear.
                let refuted = contents.clone();
                contents.extend(self.committed.iter().filter(repaired));
                match publication.segments.first() {
                    // Attribute all rows to the run's first segment: only their reachability matters.
                    Some(first) => {
                        for segment in &publication.segments {
                            self.contents.entry(segment.name).or_default();
                        }
                        self.contents.insert(first.name, contents);
                    }
                    None => self.refuted.extend(refuted),
                }
                self.publications.push(publication.clone());
            }
            (Command::PublishSegments { publication }, Err(failure))
                if self.claims.last() == Some(&publication.claim) =>
            {
                assert_eq!(failure.code, Code::Invalid, "{failure}");
            }
            (Command::PublishSegments { .. }, Err(failure)) => assert_eq!(failure.code, Code::Fenced, "{failure}"),
            (Command::MarkSuspect { objects, .. }, Ok(Applied::SuspectMarked(epoch))) => {
                let is_new = |suspect: &Suspect| !reuse.is_some_and(|reuse| reuse.is_suspect(&suspect.key));
                self.epoch += u64::from(objects.iter().any(is_new));
                assert_eq!(*epoch, self.epoch);
            }
            (Command::ClearSuspect { .. }, Ok(Applied::SuspectCleared)) => {}
            (command, outcome) => panic!("{command:?}: {outcome:?}"),
        }
    }

    fn check(&self, ledger: &Ledger, all_is_back: Option<AllIsBack>) {
        let Some(reuse) = ledger.dedup_state(&repository(1), &DOMAIN) else { return };
        for number in 0..CLIENTS {
            let client = client(number);
            let view = ledger.current_view(&client, &repository(1)).unwrap();
            let own: BTreeSet<_> = view.own.iter().map(|name| (client, *name)).collect();
            assert!(own.is_subset(&self.committed), "a view names what was never committed");
            assert!(view.own.is_sorted(), "own segments are named the oldest first");
            let mut found = own;
            for shared in view.shared.iter().filter(|shared| !reuse.is_segment_suspect(&shared.name)) {
                let published = reuse.published()[&shared.name];
                assert_eq!(published.scope.is_some(), shared.private);
                assert!(published.scope.is_none_or(|scope| scope == client), "a view names another's private segment");
                found.extend(self.contents[&shared.name].iter().copied());
            }
            for own in self.committed.iter().filter(|(holder, _)| *holder == client) {
                let excused = self.refuted.contains(own)
                    || all_is_back.is_none()
                        && (reuse.leases_to_reindex().contains(&(own.0, own.1.lease))
                            || reuse.is_segment_suspect(&own.1));
                assert!(excused || found.contains(own), "{} cannot be found any more", own.1);
            }
            let suspects: BTreeSet<_> = view.suspects.iter().map(|object| object.name).collect();
            assert!(suspects.iter().all(|name| reuse.suspects().any(|suspect| suspect.key.name == *name)));
            for unlisted in reuse.suspects().filter(|suspect| !suspects.contains(&suspect.key.name)) {
                let is_others = |(holder, own): &(ClientId, ObjectName)| *own == unlisted.key.name && *holder != client;
                assert!(self.committed.iter().any(is_others), "{} may be relied upon", unlisted.key.name);
            }
            assert!(view.suspects.iter().all(|object| object.epoch <= self.epoch));
            assert_eq!(view.epoch, self.epoch);
        }
    }

    /// I16: once all suspect objects are back in the storage, everything can be found again.
    fn check_all_back(&self, ledger: &Ledger) {
        let Some(reuse) = ledger.dedup_state(&repository(1), &DOMAIN) else { return };
        let objects = reuse.suspects().map(|suspect| suspect.key).collect();
        let mut ledger = ledger.clone();
        let end = Command::ClearSuspect { repository: repository(1), domain: DOMAIN, objects };
        assert_eq!(apply(&mut ledger, 1, end), Ok(Applied::SuspectCleared));
        self.check(&ledger, Some(AllIsBack));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(256) })]

    #[test]
    fn committed_rows_always_stay_reachable(events in proptest::collection::vec(event(), 1..40)) {
        let mut ledger = enrolled_once();
        let mut model = Model::default();
        for event in events {
            // A commit needs a lease of its own, granted by the same entries.
            let Some(command) = model.command(&mut ledger, &event) else { continue };
            let mut replica = Stored::new(&ledger).read();
            let before = ledger.clone();
            let index = ledger.applied_index().unwrap() + 1;
            let outcomes = ledger.apply(index, &entry(1, vec![command.clone()]));
            prop_assert_eq!(&replica.apply(index, &entry(1, vec![command.clone()])), &outcomes);
            prop_assert_eq!(&replica, &ledger);
            model.note(&before, &command, &outcomes[0]);
            model.check(&ledger, None);
            model.check_all_back(&ledger);
        }
    }
}

fn enrolled_once() -> Ledger {
    static START: std::sync::LazyLock<Ledger> = std::sync::LazyLock::new(|| enrolled(CLIENTS));
    START.clone()
}

#[test]
fn snapshot_records_the_suspect_epoch_of_its_lease() {
    let mut ledger = enrolled(1);
    let lost = |salt| object(LeaseId { incarnation: 1, index: 1 }, salt);
    let suspect = |ledger: &mut Ledger, salt| {
        let objects = vec![missing(lost(salt))];
        apply(ledger, 1, Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects })
    };
    assert_eq!(suspect(&mut ledger, 1), Ok(Applied::SuspectMarked(1)));
    let lease = grant(&mut ledger, 0, 1);
    assert_eq!((lease.view.epoch, lease.view.suspects.len()), (1, 1));
    // This object becomes suspect while the lease is open, so the lease's snapshot may need it.
    assert_eq!(suspect(&mut ledger, 2), Ok(Applied::SuspectMarked(2)));
    assert_eq!(suspect(&mut ledger, 2), Ok(Applied::SuspectMarked(2)), "it becomes suspect only once");
    let commit = commit_of(&lease, true);
    apply(&mut ledger, 1, Command::Commit { client: client(0), commit }).unwrap();
    let next = grant(&mut ledger, 0, 1);
    assert_eq!(next.parent.map(|parent| parent.epoch), Some(1));
    assert_eq!(next.view.suspects.iter().filter(|suspects| suspects.epoch > 1).count(), 1);
    // An object that reappears and is lost again starts a new epoch.
    let objects = [1, 2, 3].map(|salt| missing(lost(salt)).key).to_vec();
    let end = Command::ClearSuspect { repository: repository(1), domain: DOMAIN, objects };
    assert_eq!(apply(&mut ledger, 1, end), Ok(Applied::SuspectCleared));
    assert_eq!(grant(&mut ledger, 0, 1).view.suspects, []);
    assert_eq!(suspect(&mut ledger, 1), Ok(Applied::SuspectMarked(3)));
}

/// The storage was rolled back: a client's segment, the published segment that covers it and the packs are gone.
#[test]
fn segment_reindexed_without_packs_is_used_when_it_returns() {
    let mut ledger = enrolled(2);
    let lease = grant(&mut ledger, 0, 1);
    let own = object(lease.id, 7);
    let commit = CommitFacts { segments: vec![own], ..commit_of(&lease, true) };
    apply(&mut ledger, 1, Command::Commit { client: client(0), commit }).unwrap();
    let claim = Command::ClaimPublisher { node: NodeId([1; 16]), repository: repository(1), domain: DOMAIN };
    let Ok(Applied::Claimed(claim)) = apply(&mut ledger, 1, claim) else { panic!("no claim") };
    let published = NewSegment { name: object(claim, 8), rows: 1, first: 0, last: 1 };
    let publish = |ledger: &mut Ledger, segments, covers_own, repairs| {
        let repository = repository(1);
        let domain = DOMAIN;
        let publication =
            Publication { claim, repository, domain, scope: None, segments, covers_own, covers: vec![], repairs };
        assert_eq!(apply(ledger, 1, Command::PublishSegments { publication }), Ok(Applied::Published));
    };
    publish(&mut ledger, vec![published], vec![(client(0), own)], vec![]);
    let objects = vec![own, published.name];
    let suspects = objects.iter().copied().map(missing_segment).collect();
    apply(&mut ledger, 1, Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects: suspects })
        .unwrap();
    publish(&mut ledger, vec![], vec![], vec![(client(0), lease.id)]);
    let objects = objects.into_iter().map(|name| ObjectPrefix::Index(DOMAIN).object(name)).collect();
    apply(&mut ledger, 1, Command::ClearSuspect { repository: repository(1), domain: DOMAIN, objects }).unwrap();
    let view = ledger.current_view(&client(1), &repository(1)).unwrap();
    assert!(view.shared.iter().any(|shared| shared.name == published.name), "the other member finds nothing of it");
}

/// A segment may be the only index of packs from interrupted backups.
#[test]
fn lost_segment_reindexes_adopted_leases() {
    let mut ledger = enrolled(1);
    let [first, second, last] = [1, 2, 3].map(|_| grant(&mut ledger, 0, 1));
    assert_eq!(last.view.left, [first.id, second.id]);
    let segment = object(last.id, 7);
    let commit = CommitFacts { segments: vec![segment], ..commit_of(&last, true) };
    apply(&mut ledger, 1, Command::Commit { client: client(0), commit }).unwrap();
    let objects = vec![missing_segment(segment)];
    apply(&mut ledger, 1, Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects }).unwrap();
    let lost = ledger.dedup_state(&repository(1), &DOMAIN).unwrap().leases_to_reindex();
    assert_eq!(lost.iter().copied().collect::<Vec<_>>(), [first.id, second.id, last.id].map(|id| (client(0), id)));
}

#[test]
fn suspect_set_is_bounded() {
    let mut ledger = enrolled(1);
    let suspects = |index| missing(object(LeaseId { incarnation: 0, index }, 1));
    let mut objects: Vec<Suspect> = (0..limits::SUSPECT_OBJECTS_MAX as u64).map(suspects).collect();
    let mut suspect = |objects: &[Suspect]| {
        let command = Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects: objects.to_vec() };
        apply(&mut ledger, 1, command).map_err(|failure| failure.code)
    };
    assert_eq!(suspect(&objects), Ok(Applied::SuspectMarked(1)));
    objects.push(suspects(limits::SUSPECT_OBJECTS_MAX as u64));
    assert_eq!(suspect(&objects), Err(Code::Invalid));
    assert_eq!(suspect(&objects[..2]), Ok(Applied::SuspectMarked(1)), "what is known takes no more room");
}

/// A fleet's storage was emptied, which loses a segment and a commit for every backup ever made.
#[test]
fn private_suspects_are_exempt_from_the_limit_and_only_in_their_clients_view() {
    let mut ledger = enrolled(2);
    grant(&mut ledger, 0, 1);
    let names: Vec<ObjectName> =
        (0..=limits::SUSPECT_OBJECTS_MAX as u64).map(|index| object(LeaseId { incarnation: 0, index }, 1)).collect();
    ledger.dedup_states.get_mut(&(repository(1), DOMAIN)).unwrap().queue_segments(&client(0), &names);
    let mut suspect = |objects: Vec<Suspect>| {
        apply(&mut ledger, 1, Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects })
    };
    assert_eq!(suspect(names.iter().copied().map(missing_segment).collect()), Ok(Applied::SuspectMarked(1)));
    // Commits do not count against the limit either.
    let alone = |prefix: ObjectPrefix, hash| names.iter().map(move |name| prefix.object(object(name.lease, hash)));
    let keys = alone(ObjectPrefix::Snapshot(client(0)), 2).chain(alone(ObjectPrefix::Snapshot(client(0)), 3));
    assert_eq!(suspect(keys.map(|key| Suspect { key, is_missing: true }).collect()), Ok(Applied::SuspectMarked(2)));
    assert_eq!(suspect(vec![missing(names[0])]), Ok(Applied::SuspectMarked(3)));
    let in_view = |number| ledger.current_view(&client(number), &repository(1)).unwrap().suspects;
    assert_eq!(in_view(1).len(), 1);
    assert_eq!(in_view(0).len(), limits::SUSPECT_SEGMENTS_MAX + limits::SUSPECTS_PRIVATE_MAX + 1);
    // Some suspects were evicted, so the view says that the extent of the loss is unknown.
    assert_eq!(in_view(0).iter().filter(|suspects| suspects.epoch == 2 && suspects.is_segment).count(), 1);
}

/// A client's report about its own commit must not affect a pack or segment of the same name.
#[test]
fn suspect_does_not_affect_other_objects_of_the_same_name() {
    let mut ledger = enrolled(2);
    let lease = grant(&mut ledger, 0, 1);
    let own = object(lease.id, 7);
    let commit = CommitFacts { segments: vec![own], ..commit_of(&lease, true) };
    apply(&mut ledger, 1, Command::Commit { client: client(0), commit }).unwrap();
    let repository = repository(1);
    let domain = DOMAIN;
    let before = ledger.dedup_state(&repository, &domain).unwrap().unpublished().clone();
    let mut suspect = |prefix: ObjectPrefix| {
        let objects = vec![Suspect { key: prefix.object(own), is_missing: true }];
        apply(&mut ledger, 1, Command::MarkSuspect { repository, domain, objects }).unwrap();
        let reuse = ledger.dedup_state(&repository, &domain).unwrap();
        (reuse.is_segment_suspect(&own), *reuse.unpublished() == before, reuse.suspects().count())
    };
    assert_eq!(suspect(ObjectPrefix::Snapshot(client(1))), (false, true, 1));
    assert_eq!(suspect(ObjectPrefix::Pack(DOMAIN)), (false, true, 2));
    assert_eq!(suspect(ObjectPrefix::Index(DOMAIN)), (true, false, 3));
}

#[test]
fn pack_missed_by_reindexing_is_indexed_when_it_returns() {
    let mut ledger = enrolled(1);
    let lease = grant(&mut ledger, 0, 1);
    let segment = ObjectPrefix::Index(DOMAIN).object(object(lease.id, 7));
    let pack = ObjectPrefix::Pack(DOMAIN).object(object(lease.id, 8));
    let commit = CommitFacts { segments: vec![segment.name], ..commit_of(&lease, true) };
    apply(&mut ledger, 1, Command::Commit { client: client(0), commit }).unwrap();
    let repository = repository(1);
    let domain = DOMAIN;
    let Ok(Applied::Claimed(claim)) =
        apply(&mut ledger, 1, Command::ClaimPublisher { node: NodeId([1; 16]), repository, domain })
    else {
        panic!("no claim")
    };
    let objects = vec![Suspect { key: segment, is_missing: true }, Suspect { key: pack, is_missing: false }];
    apply(&mut ledger, 1, Command::MarkSuspect { repository, domain, objects }).unwrap();
    let repairs = vec![(client(0), lease.id)];
    let scope = None;
    let segments = vec![];
    let covers_own = vec![];
    let covers = vec![];
    let publication = Publication { claim, repository, domain, scope, segments, covers_own, covers, repairs };
    apply(&mut ledger, 1, Command::PublishSegments { publication }).unwrap();
    assert!(ledger.dedup_state(&repository, &domain).unwrap().leases_to_reindex().is_empty());
    apply(&mut ledger, 1, Command::ClearSuspect { repository, domain, objects: vec![pack] }).unwrap();
    let reuse = ledger.dedup_state(&repository, &domain).unwrap();
    assert_eq!(reuse.leases_to_reindex().iter().collect::<Vec<_>>(), [&(client(0), lease.id)]);
    assert!(reuse.unpublished().is_empty());
}
