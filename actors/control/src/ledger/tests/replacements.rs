//! A linked replacement is its original for retention, holds and parents, and no location loses both.

use crate::testing::versions;
use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use protocol::{
    failure::Code,
    ids::SnapshotId,
    record::{Location, LocationSettings, Payload, Person, Role, Storage},
    replicated::{
        Applied, Command, CopyRound, CopyStep, Disposition, DispositionAction, DispositionStatement, Extent, Outcome,
        SnapshotRecord,
    },
    time::UnixMillis,
};

use super::{changes::Series, code, holds::Machine, imports::records};
use crate::{
    Ledger,
    prune::{DuePurges, InheritedSnapshots},
    retention::{KeepReason, SignedFacts},
    testing::*,
};

const DAY: u64 = 86_400_000;
const OWNER: u8 = 50;
const NONE: [&str; 0] = [];

fn first_series_grant(ledger: &Ledger) -> Command {
    let Command::GrantLease { client, repository, attempt, after, .. } = fresh_grant(ledger, 0, 1) else {
        unreachable!()
    };
    Command::GrantLease { client, repository, series: series_id(1), attempt, after }
}

impl Machine {
    fn statement(&self, action: DispositionAction, snapshots: &[SnapshotId]) -> DispositionStatement {
        DispositionStatement {
            cluster: cluster(),
            incarnation: self.ledger.incarnation(),
            client: client(0),
            number: self.ledger.statement_count(&client(0)) + 1,
            action,
            snapshots: snapshots.to_vec(),
            successors: None,
            gives_up_all_at: None,
            undoes_purges: false,
            gives_up_job: None,
            more: Default::default(),
        }
    }

    /// Applies a statement, and checks that a voter accepts and stores the result.
    fn sign(&mut self, author: u8, statement: &DispositionStatement) -> Outcome {
        let role = Some(Role::Owner(client(0)));
        let owner = Person {
            key: key(OWNER),
            name: "ada".into(),
            role,
            expires: UnixMillis(u64::MAX),
            page: None,
            more: Default::default(),
        };
        let person = Some(record(ADMINS[0], 1, Payload::Person(owner)).signed().clone());
        let before = self.ledger.clone();
        let now = self.ledger.cluster_time().0 + 1;
        let outcome =
            apply(&mut self.ledger, now, Command::MarkSnapshots { statement: statement.sign(&signer(author)), person });
        assert_eq!(self.ledger.contradictions(&before), NONE);
        assert_eq!(Stored::new(&self.ledger).read(), self.ledger);
        outcome
    }

    fn mark(&mut self, action: DispositionAction, snapshots: &[SnapshotId]) {
        self.sign(ADMINS[0], &self.statement(action, snapshots)).unwrap();
    }

    fn link(&mut self, author: u8, pairs: &[(SnapshotId, SnapshotId)]) -> Outcome {
        let mut statement = self.statement(DispositionAction::Forget, &[]);
        statement.set_replacements(pairs);
        self.sign(author, &statement)
    }

    /// Commits an import of the first series with this time.
    fn import(&mut self, original: UnixMillis) -> SnapshotId {
        let Applied::Granted(lease) = self.apply(first_series_grant(&self.ledger)) else { unreachable!() };
        let commit = commit_of(&lease, true);
        let id = SnapshotId(commit.object.hash.0);
        self.apply(Command::CommitImport { client: client(0), commit, original });
        id
    }

    fn listed(&self) -> Vec<SnapshotRecord> {
        let entries = self.ledger.history_entries(&client(0)).into_iter().filter(|entry| entry.is_listed());
        entries.map(|entry| entry.current.clone()).collect()
    }

    /// Commits a replacement of each of these snapshots, and returns the pairs.
    fn rewrite(&mut self, originals: &[SnapshotRecord]) -> Vec<(SnapshotId, SnapshotId)> {
        originals.iter().map(|original| (original.id, self.import(original.taken_at()))).collect()
    }

    /// The reasons for keeping the snapshot of each day that retention judges, and the day of the next backup's parent.
    fn verdicts(&self) -> (BTreeMap<u64, BTreeSet<KeepReason>>, Option<u64>) {
        let history = self.history();
        let signed = history.snapshots.iter().map(|(it, _)| (it.id, SignedFacts::at(it.taken_at()))).collect();
        let all = self.ledger.history(&client(0));
        let day_of = |id: SnapshotId| all.iter().find(|it| it.id == id).unwrap().taken_at().0 / DAY;
        let reasons = history.keep_reasons(&signed).into_iter().map(|(id, reasons)| (day_of(id), reasons)).collect();

        let mut ledger = self.ledger.clone();
        let now = ledger.cluster_time().0;
        let grant = first_series_grant(&ledger);
        let Ok(Applied::Granted(_)) = apply(&mut ledger, now, grant) else { unreachable!() };
        let parent = ledger.lease(&client(0), &repository(1)).unwrap().parent.map(|parent| parent.id);
        assert!(parent.is_none_or(|id| self.listed().iter().any(|it| it.id == id)), "the parent is not listed");
        (reasons, parent.map(day_of))
    }
}

#[derive(Debug, Clone)]
enum Event {
    Backups(usize),
    Replace(usize),
    Shrink,
    Pin(prop::sample::Index),
    Release,
    Prune,
    Rebuild,
    /// The bits choose among the listed snapshots, and the flag reverses the order of the replacements.
    Erase(u8, bool),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (1..9_usize).prop_map(Event::Backups),
        2 => (1..=100_usize).prop_map(Event::Replace),
        1 => Just(Event::Shrink),
        1 => any::<prop::sample::Index>().prop_map(Event::Pin),
        1 => Just(Event::Release),
        3 => Just(Event::Prune),
        1 => Just(Event::Rebuild),
        4 => (any::<u8>(), any::<bool>()).prop_map(|(bits, is_reversed)| Event::Erase(bits, is_reversed)),
    ]
}

fn play(series: &mut Series, event: &Event) {
    let machine = &mut series.machine;
    let before = machine.ledger.clone();
    match *event {
        Event::Backups(count) => _ = series.back_up(count),
        Event::Replace(percent) => _ = series.replace(0..series.files.len() * percent / 100).back_up(1),
        Event::Shrink => {
            series.files.truncate(series.files.len().div_ceil(3));
            series.back_up(1);
        }
        Event::Pin(index) => machine.mark(DispositionAction::Pin, &[index.get(&machine.listed()).id]),
        Event::Release => machine.release(),
        Event::Prune => {
            machine.publish();
            machine.purge();
            machine.drop_planned();
        }
        // The fixture has one later incarnation, so a second rebuild would repeat the ids of leases.
        Event::Rebuild if machine.ledger.incarnation() != INCARNATION => {}
        Event::Rebuild => return machine.rebuild(),
        Event::Erase(bits, is_reversed) => {
            let listed = machine.listed().into_iter().rev().enumerate();
            let mut chosen: Vec<_> = listed.filter(|(age, _)| bits >> (age % 8) & 1 == 1).map(|(_, it)| it).collect();
            if is_reversed {
                chosen.reverse();
            }
            let pairs = machine.rewrite(&chosen);
            machine.link(ADMINS[0], &pairs).unwrap();
            let originals: Vec<_> = chosen.iter().map(|original| original.id).collect();
            machine.mark(DispositionAction::ForgetNow, &originals);
        }
    }
    series.machine.retain();
    assert_eq!(series.machine.ledger.contradictions(&before), NONE);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_machine_with_erasures_keeps_and_holds_what_its_twin_does(events in prop::collection::vec(event(), 6..16)) {
        let mut twins = [(); 2].map(|()| {
            // No backup falls on the very moment at which a grace period or a watch ends.
            let mut series = Series::new(90, 25);
            series.machine.records = records(&["keep_daily=3", "keep_weekly=2"]);
            series.back_up(3);
            series
        });
        let [erased, twin] = &mut twins;
        for event in &events {
            play(erased, event);
            if !matches!(event, Event::Erase(..)) {
                play(twin, event);
            }
            prop_assert_eq!(erased.machine.verdicts(), twin.machine.verdicts(), "after {:?}", event);
        }
    }
}

/// A machine with two backups a day apart, and a replacement of each.
fn rewritten() -> (Machine, [(SnapshotId, SnapshotId); 2]) {
    let mut machine = Machine::new();
    for _ in 0..2 {
        machine.wait(1);
        machine.commit((1, 1, false), Some(Extent::default()));
    }
    machine.wait(1);
    let pairs = machine.rewrite(&machine.listed());
    (machine, pairs.try_into().unwrap())
}

#[test]
fn only_an_admin_links_and_only_a_rewrite_of_that_snapshot() {
    let (mut machine, [(first, first_new), (second, second_new)]) = rewritten();
    let backup = machine.commit((1, 1, false), None);
    let backup = machine.listed().into_iter().find(|it| it.commit.lease == backup).unwrap().id;
    assert_eq!(code(machine.link(OWNER, &[(first, first_new)])), Code::Denied);
    for pairs in [
        vec![(first, second_new)],
        vec![(first_new, first)],
        vec![(second, backup)],
        vec![(first, first_new), (first, first_new)],
    ] {
        assert_eq!(code(machine.link(ADMINS[0], &pairs)), Code::Invalid, "{pairs:?}");
    }
    machine.mark(DispositionAction::Forget, &[second_new]);
    assert_eq!(code(machine.link(ADMINS[0], &[(first, first_new), (second, second_new)])), Code::Invalid);
    assert_eq!(machine.listed().len(), 4, "a refused statement changes nothing");
    machine.link(ADMINS[0], &[(first, first_new)]).unwrap();
}

#[test]
fn a_link_needs_the_cluster_version() {
    let mut ledger = enrolled(1);
    raise_to(&mut ledger, versions::REPLACEMENTS - 1);
    let mut machine = Machine { ledger, ..Machine::new() };
    machine.commit((1, 1, false), None);
    let pairs = machine.rewrite(&machine.listed());
    assert_eq!(code(machine.link(ADMINS[0], &pairs)), Code::Invalid);
}

#[test]
fn undoing_a_purge_needs_the_cluster_version() {
    let mut ledger = enrolled(1);
    raise_to(&mut ledger, versions::RELISTING - 1);
    let mut machine = Machine { ledger, ..Machine::new() };
    let mut statement = machine.statement(DispositionAction::Undelete, &[]);
    statement.undoes_purges = true;
    assert_eq!(code(machine.sign(ADMINS[0], &statement)), Code::Invalid);
}

#[test]
fn a_voter_refuses_a_link_that_no_admin_has_signed() {
    let (mut machine, [(first, _), _]) = rewritten();
    machine.mark(DispositionAction::Forget, &[first]);
    let mut forged: Ledger = machine.ledger.clone();
    let chain = forged.enrolled_client_mut(&client(0)).unwrap().chains.get_mut(&repository(1)).unwrap();
    chain.snapshots.get_mut(&3).unwrap().set_replaces(1);
    assert!(forged.contradictions(&machine.ledger)[0].contains("without a signed statement"));
}

#[test]
fn undeleting_an_original_makes_its_replacement_an_import_again() {
    let (mut machine, pairs @ [(first, first_new), (_, second_new)]) = rewritten();
    machine.link(ADMINS[0], &pairs).unwrap();
    machine.wait(1);
    assert_eq!(machine.retain().iter().map(|it| it.id).collect::<Vec<_>>(), [second_new]);

    machine.mark(DispositionAction::Undelete, &[first]);
    assert_eq!(machine.retain().iter().map(|it| it.id).collect::<Vec<_>>(), [first, first_new, second_new]);
    machine.link(ADMINS[0], &pairs[..1]).unwrap();
    let replacement = &machine.listed()[0];
    assert_eq!((replacement.id, machine.ledger.disposition_of(replacement)), (first_new, Some(Disposition::Pinned)));
}

#[test]
fn a_replacement_outlasts_the_time_after_which_its_original_would_be_dropped() {
    let mut series = Series::calm();
    series.machine.records = records(&["keep_daily=100"]);
    series.back_up(10);
    play(&mut series, &Event::Erase(0xff, false));
    play(&mut series, &Event::Prune);
    series.machine.wait(40);
    let verdicts = series.machine.verdicts();
    play(&mut series, &Event::Prune);
    assert_eq!(series.machine.verdicts(), verdicts);
    assert!(verdicts.0.values().all(|reasons| reasons.contains(&KeepReason::Daily)), "{verdicts:?}");
}

/// A storage whose copy is in slot 1.
fn with_copy(settings: LocationSettings) -> Storage {
    let mut storage = storage_named("main");
    storage.set_location(Location { slot: 1, storage: storage_named("usb"), settings, since: UnixMillis(0) }).unwrap();
    storage
}

fn finish_round(machine: &mut Machine, began: UnixMillis) {
    let repository = repository(1);
    let Applied::Claimed(claim) = machine.apply(Command::ClaimLocation { repository, slot: 1 }) else { unreachable!() };
    machine.apply(Command::Copy {
        repository,
        slot: 1,
        claim,
        step: CopyStep::Round(CopyRound { began, ..CopyRound::default() }),
    });
}

#[test]
fn an_original_is_not_purged_while_a_copy_has_it_and_lacks_its_replacement() {
    for is_linked in [true, false] {
        let (mut machine, pairs @ [(first, _), (second, _)]) = rewritten();
        if is_linked {
            machine.link(ADMINS[0], &pairs).unwrap();
        }
        machine.mark(DispositionAction::ForgetNow, &[first, second]);
        machine.records.insert(record(ADMINS[0], 1, Payload::Storage(with_copy(LocationSettings::removable()))));
        let due = |machine: &Machine| {
            let now = machine.ledger.cluster_time();
            Vec::from_iter(
                DuePurges::of((&machine.records, &machine.ledger), &client(0), &repository(1), now).snapshots,
            )
        };
        assert_eq!(due(&machine), [0; 0], "the contents of the copy are unknown");
        finish_round(&mut machine, UnixMillis(DAY * 3 / 2));
        assert_eq!(due(&machine), [2], "it has only the first");
        finish_round(&mut machine, UnixMillis(DAY * 5 / 2));
        assert_eq!(due(&machine), [0; 0]);

        let mut waived = Machine { ledger: machine.ledger.clone(), ..Machine::new() };
        let settings = LocationSettings { waived_until: Some(UnixMillis(u64::MAX)), ..LocationSettings::removable() };
        waived.records.insert(record(ADMINS[0], 1, Payload::Storage(with_copy(settings))));
        assert_eq!(due(&waived), [1, 2]);

        let now = machine.ledger.cluster_time();
        finish_round(&mut machine, now);
        assert_eq!(due(&machine), [1, 2]);
    }
}

/// The sequence numbers of the given-up snapshots that a prune must look for in the storage.
fn inherited(machine: &Machine) -> Option<Vec<u64>> {
    let now = machine.ledger.cluster_time();
    let found = InheritedSnapshots::of((&machine.records, &machine.ledger), &client(0), &repository(1), now).pop()?;
    Some(found.given_up.iter().map(|(snapshot, _)| snapshot.commit.sequence).collect())
}

#[test]
fn after_a_takeover_old_snapshots_are_guarded_until_a_backup_or_an_admin_gives_up_the_machine() {
    for is_rebuild in [true, false] {
        let taken_over = |forgotten: &[usize]| {
            let mut machine = Machine::new();
            for _ in 0..2 {
                machine.commit((1, 1, false), None);
            }
            let ids: Vec<SnapshotId> = forgotten.iter().map(|index| machine.listed()[*index].id).collect();
            machine.mark(DispositionAction::Forget, &ids);
            let mut storage = with_copy(LocationSettings::default());
            machine.records.insert(record(ADMINS[0], 1, Payload::Storage(storage.clone())));
            machine.wait(8);
            assert_eq!(inherited(&machine), None, "nothing has taken over");

            if is_rebuild {
                machine.rebuild();
            } else {
                storage.promote(1, machine.ledger.cluster_time()).unwrap();
                machine.records.insert(record(ADMINS[0], 2, Payload::Storage(storage)));
            }
            machine.wait(if is_rebuild { 20 } else { 1 });
            machine
        };
        assert_eq!(inherited(&taken_over(&[0, 1])), None, "an admin had forgotten them all");

        let mut machine = taken_over(&[0]);
        assert_eq!(inherited(&machine), Some(vec![1]), "rebuild: {is_rebuild}");
        machine.commit((1, 1, false), None);
        assert_eq!(inherited(&machine), None);

        let mut machine = taken_over(&[0]);
        machine.mark(DispositionAction::ForgetNow, &[machine.listed()[0].id]);
        assert_eq!(inherited(&machine), Some(vec![1]), "giving up the lost snapshot gives up no other");
        let mut statement = machine.statement(DispositionAction::Forget, &[]);
        statement.gives_up_all_at = Some(machine.ledger.cluster_time());
        machine.sign(OWNER, &statement).unwrap();
        assert_eq!(inherited(&machine), Some(vec![1]));
        statement.number += 1;
        machine.sign(ADMINS[0], &statement).unwrap();
        assert_eq!(inherited(&machine), None);
    }
}
