//! Dropping the records of purged snapshots: what goes, what stays, and what voters, rebuilds and reports make of it.

use protocol::{
    codec::blob::Blob,
    failure::Code,
    ids::{LeaseId, SnapshotId},
    limits,
    record::Payload,
    replicated::{
        Applied, Command, CopyRound, CopyStep, DispositionAction, Extent, Outcome, PruneAction, PruneOptions,
        PruneStatement, PruneStep, SeriesSummary, SnapshotRecord, cluster_version,
    },
    time::UnixMillis,
    wire::{RecordCounts, ReportPeriod},
};

use super::{
    code,
    holds::Machine,
    imports::records,
    retention::{change_disposition, run_until},
};
use crate::{
    Ledger,
    health::HealthJudge,
    ledger::{DropCutoffs, snapshots::lease::SnapshotChain},
    prune::drop_steps,
    report::ReportCollector,
    testing::*,
};

const DAY: u64 = 86_400_000;
const NONE: [&str; 0] = [];

impl Machine {
    pub fn wait(&mut self, days: u64) {
        let until = self.ledger.cluster_time().0 + days * DAY;
        run_until(&mut self.ledger, until);
    }

    /// Makes measured backups of the first series, whose segments count as published.
    fn back_up_times(&mut self, count: usize) {
        for _ in 0..count {
            self.commit((1, 1, false), Some(Extent::default()));
        }
        self.publish();
    }

    pub fn publish(&mut self) {
        for reuse in self.ledger.dedup_states.values_mut() {
            reuse.unpublished.clear();
        }
    }

    pub fn change(&mut self, action: DispositionAction, sequences: &[u64]) {
        let ids: Vec<SnapshotId> = sequences.iter().map(|sequence| self.record(*sequence).id).collect();
        change_disposition(&mut self.ledger, ADMINS[0], action, &ids).unwrap();
        // That statement is dated in the past, so the clock has to catch up again.
        self.apply(Command::UpdateAlerts { changes: Vec::new() });
    }

    fn order(&mut self, action: PruneAction) {
        let repository = repository(1);
        let number = self.ledger.prune_schedule(&repository).0 + 1;
        let incarnation = self.ledger.incarnation();
        let statement =
            PruneStatement { cluster: cluster(), incarnation, repository, number, action, more: Default::default() };
        self.apply(Command::OrderPrune { statement: statement.sign(&signer(ADMINS[0])) });
    }

    fn begin(&mut self) -> LeaseId {
        self.order(PruneAction::Run(PruneOptions::default()));
        let Applied::Claimed(run) = self.apply(Command::BeginPrune { repository: repository(1), domain: DOMAIN })
        else {
            unreachable!()
        };
        run
    }

    fn step(&mut self, run: LeaseId, step: PruneStep) -> Outcome {
        let now = self.ledger.cluster_time().0 + 1;
        apply(&mut self.ledger, now, Command::Prune { repository: repository(1), domain: DOMAIN, run, step })
    }

    pub fn purge(&mut self) {
        let run = self.begin();
        let snapshots = self.ledger.purgeable_snapshots(&client(0), &repository(1), self.ledger.cluster_time());
        let snapshots = snapshots.into_iter().collect();
        let policy = self.ledger.policy_entry();
        self.step(run, PruneStep::Purge { client: client(0), policy, snapshots }).unwrap();
    }

    /// Expires and purges what the policy does not keep, and waits until the records are old enough.
    pub fn age(&mut self) {
        self.publish();
        self.retain();
        self.wait(8);
        self.purge();
        self.wait(23);
    }

    fn plan(&self) -> Vec<PruneStep> {
        drop_steps(&self.records, &self.ledger, &client(0), &repository(1), DropCutoffs::at(self.ledger.cluster_time()))
    }

    /// Drops what an honest leader would, and returns the sequence numbers of the records that are left.
    pub fn drop_planned(&mut self) -> Vec<u64> {
        let run = self.begin();
        for step in self.plan() {
            self.step(run, step).unwrap();
        }
        self.sequences()
    }

    /// The same for a leader that names every record.
    pub fn drop_all(&mut self) -> Vec<u64> {
        let run = self.begin();
        self.step(run, PruneStep::Drop { client: client(0), snapshots: self.sequences(), summary: None }).unwrap();
        self.sequences()
    }

    /// Replaces the ledger with one that was rebuilt from its items.
    pub fn rebuild(&mut self) {
        let items: Vec<_> = Stored::new(&self.ledger).read().export_items().collect();
        self.ledger = admitted();
        raise(&mut self.ledger);
        super::rebuild::begin(&mut self.ledger, &items);
    }

    pub fn sequences(&self) -> Vec<u64> {
        self.ledger.history(&client(0)).into_iter().map(|snapshot| snapshot.commit.sequence).collect()
    }

    fn record(&self, sequence: u64) -> SnapshotRecord {
        self.ledger.history_in(&client(0), &repository(1)).find(|it| it.commit.sequence == sequence).unwrap().clone()
    }
}

fn chain(ledger: &mut Ledger) -> &mut SnapshotChain {
    ledger.enrolled_client_mut(&client(0)).unwrap().chains.get_mut(&repository(1)).unwrap()
}

fn with_backups(count: usize) -> Machine {
    let mut machine = Machine::new();
    machine.back_up_times(count);
    machine
}

/// Ten backups, of which the first nine were purged long enough ago.
fn aged() -> Machine {
    let mut machine = with_backups(10);
    machine.age();
    machine
}

#[test]
fn a_record_goes_thirty_days_after_its_commit_and_fifteen_after_its_purge() {
    for (purge_day, last_day) in [(8, 29), (40, 54)] {
        let mut machine = with_backups(4);
        machine.retain();
        machine.wait(purge_day);
        assert_eq!(machine.drop_all(), [1, 2, 3, 4], "nothing is purged yet");
        machine.purge();
        machine.wait(last_day - purge_day);
        assert_eq!(machine.drop_all(), [1, 2, 3, 4]);
        machine.wait(1);
        assert_eq!(machine.drop_all(), [1, 4]);
    }
}

#[test]
fn a_drop_leaves_only_the_floor_and_the_chain_continues() {
    let mut machine = aged();
    let last = machine.record(9);
    let newest = machine.record(10);
    let before = machine.ledger.clone();
    let mut stored = Stored::new(&before);
    assert_eq!(before.floor(&client(0), &repository(1)), None);

    assert_eq!(machine.drop_planned(), [1, 10]);
    assert_eq!(machine.plan(), []);
    let ledger = &mut machine.ledger;
    let floor = ledger.floor(&client(0), &repository(1)).unwrap();
    assert_eq!((floor.lease, floor.at), (last.commit.lease, last.at));
    assert_eq!(ledger.record_counts(&repository(1)), RecordCounts { records: 2, dropped: 8 });
    assert_eq!((chain(ledger).dispositions.len(), chain(ledger).extents.len()), (1, 2));
    assert_eq!(ledger.visible_snapshots(&client(0)), before.visible_snapshots(&client(0)));
    assert_eq!(ledger.snapshots_count(&client(0)), 1);
    assert_eq!(ledger.first_committed_at(&client(0)), before.first_committed_at(&client(0)));
    assert_eq!(ledger.first_backup_bytes(&repository(1)), before.first_backup_bytes(&repository(1)));
    stored.follow(Some(&before), ledger);
    assert_eq!(stored.read(), *ledger);

    let lease = grant(ledger, 0, 1);
    assert_eq!((lease.sequence, lease.previous), (11, Some(newest.id)));
}

#[test]
fn the_floor_does_not_fall_when_an_older_record_goes_later() {
    let mut machine = with_backups(10);
    machine.change(DispositionAction::Pin, &[2]);
    machine.age();
    assert_eq!(machine.drop_all(), [1, 2, 3, 4, 5, 10]);
    let floor = machine.ledger.floor(&client(0), &repository(1)).unwrap();

    machine.change(DispositionAction::Unpin, &[2]);
    machine.age();
    assert_eq!(machine.drop_all(), [1, 10]);
    let later = machine.ledger.floor(&client(0), &repository(1)).unwrap();
    assert_eq!((later.lease, later.at, later.dropped), (floor.lease, floor.at, 8));
}

#[test]
fn imports_and_the_newest_of_the_chain_and_of_each_series_stay_although_they_are_purged() {
    let mut machine = Machine::new();
    for (series, is_import) in [(1, false), (2, false), (2, false), (3, true), (3, true), (1, false), (1, false)] {
        machine.commit((1, series, is_import), None);
    }
    for _ in 0..2 {
        let commit = commit_of(&grant(&mut machine.ledger, 0, 1), false);
        machine.apply(Command::Commit { client: client(0), commit });
    }
    machine.change(DispositionAction::ForgetNow, &machine.sequences());
    machine.age();
    assert_eq!(machine.drop_all(), [1, 3, 4, 5, 7, 9]);
}

#[test]
fn the_next_complete_and_three_measured_successors_of_an_unpurged_snapshot_stay() {
    let mut machine = with_backups(2);
    machine.commit((1, 1, false), None);
    machine.commit((1, 1, false), None);
    machine.commit((1, 2, false), Some(Extent::default()));
    machine.back_up_times(6);
    machine.change(DispositionAction::Pin, &[2]);
    machine.change(DispositionAction::ForgetNow, &[3, 4]);
    machine.age();
    assert_eq!(machine.drop_all(), [1, 2, 3, 5, 6, 7, 8, 11]);
}

#[test]
fn a_record_stays_with_its_predecessor_while_its_segment_awaits_publication_or_repair() {
    let mut machine = aged();
    let segment = machine.record(5).commit.segments[0];
    let sources = |machine: &Machine| machine.ledger.pack_sources(&client(0), &repository(1), segment.lease);
    let before = sources(&machine);
    for reuse in machine.ledger.dedup_states.values_mut() {
        reuse.unpublished.insert((client(0), segment));
    }
    assert_eq!(machine.drop_all(), [1, 4, 5, 10]);

    let objects = vec![missing_segment(segment)];
    machine.apply(Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects });
    for reuse in machine.ledger.dedup_states.values_mut() {
        reuse.leases_to_reindex.clear();
    }
    assert_eq!(machine.drop_all(), [1, 4, 5, 10], "the segment may come back");

    let objects = vec![missing_segment(segment).key];
    machine.apply(Command::ClearSuspect { repository: repository(1), domain: DOMAIN, objects });
    assert_eq!(machine.drop_all(), [1, 4, 5, 10], "its packs wait to be indexed");
    assert_eq!(sources(&machine), before);

    for reuse in machine.ledger.dedup_states.values_mut() {
        reuse.leases_to_reindex.clear();
    }
    assert_eq!(machine.drop_all(), [1, 10]);
}

#[test]
fn only_the_current_run_drops_and_only_while_pruning_is_allowed() {
    let mut machine = aged();
    let step = machine.plan().remove(0);
    let deposed = machine.begin();
    let run = machine.begin();
    assert_eq!(code(machine.step(deposed, step.clone())), Code::Fenced);

    let lease = machine.record(3).commit.lease;
    let summary = SeriesSummary { series: series_id(1), through: 3, lease, at: UnixMillis(1), changes: Blob(vec![]) };
    let too_long = SeriesSummary { changes: Blob(vec![0; limits::SUMMARY_BYTES_MAX + 1]), ..summary.clone() };
    for summary in [too_long, SeriesSummary { series: series_id(2), ..summary }] {
        let step = PruneStep::Drop { client: client(0), snapshots: vec![2], summary: Some(summary) };
        assert_eq!(code(machine.step(run, step)), Code::Invalid);
    }

    machine.order(PruneAction::Disable);
    assert_eq!(code(machine.step(run, step)), Code::Fenced);
    assert_eq!(machine.sequences().len(), 10);
}

#[test]
fn nothing_is_dropped_and_batches_stay_small_below_version_9() {
    let mut machine = Machine { ledger: enrolled(1), ..Machine::new() };
    machine.records.insert(record(ADMINS[0], 1, Payload::Storage(storage_named("main"))));
    raise_to(&mut machine.ledger, cluster_version::FLOORS - 1);
    machine.back_up_times(4);
    machine.age();
    let run = machine.begin();
    let step = machine.plan().remove(0);
    let times = |it: &Machine| DropCutoffs::of(&it.records, &it.ledger, &repository(1), it.ledger.cluster_time());
    assert_eq!(times(&machine), None);
    assert_eq!(code(machine.step(run, step.clone())), Code::Invalid);

    let packs = (0..=limits::PRUNE_BATCH_MAX as u64).map(|index| object(LeaseId { incarnation: 1, index }, 0));
    let retire = PruneStep::Retire { packs: packs.collect(), copied: 0, more: false };
    assert_eq!(code(machine.step(run, retire.clone())), Code::Invalid);

    raise(&mut machine.ledger);
    assert_eq!(machine.sequences(), [1, 2, 3, 4], "the upgrade alone drops nothing");
    assert!(times(&machine).is_some());
    machine.step(run, step).unwrap();
    assert_eq!(machine.sequences(), [1, 4]);
    machine.step(run, retire).unwrap();
}

#[test]
fn a_long_history_goes_in_bounded_steps_that_may_be_repeated_in_any_order() {
    let mut machine = aged();
    let template = machine.record(10);
    let chain = chain(&mut machine.ledger);
    let purged = chain.dispositions[&9];
    for sequence in 11..=2500 {
        let mut record = template.clone();
        record.commit.sequence = sequence;
        record.commit.lease.index += sequence;
        chain.snapshots.insert(sequence, record);
        chain.dispositions.insert(sequence - 1, purged);
    }

    let steps = machine.plan();
    assert_eq!(steps.len(), 2498_usize.div_ceil(limits::MARKS_AT_ONCE));
    let run = machine.begin();
    for step in steps.iter().rev().chain(&steps) {
        machine.step(run, step.clone()).unwrap();
    }
    assert_eq!(machine.ledger.record_counts(&repository(1)), RecordCounts { records: 2, dropped: 2498 });
}

#[test]
fn a_record_stays_until_every_copy_has_learned_of_the_purge_and_its_delay_has_passed() {
    let mut machine = aged();
    let now = machine.ledger.cluster_time();
    let mut storage = storage_named("main");
    for name in ["disk", "cloud"] {
        let mut copy = storage.primary();
        copy.slot = storage.next_slot();
        copy.storage.name = name.into();
        copy.storage.bucket = name.into();
        storage.set_location(copy).unwrap();
    }
    machine.records.insert(record(ADMINS[0], 1, Payload::Storage(storage.clone())));
    let round = |machine: &mut Machine, slot, days_ago: u64| {
        let repository = repository(1);
        let Applied::Claimed(claim) = machine.apply(Command::ClaimLocation { repository, slot }) else { panic!() };
        let step = CopyStep::Round(CopyRound { began: UnixMillis(now.0 - days_ago * DAY), ..CopyRound::default() });
        machine.apply(Command::Copy { repository, slot, claim, step });
    };
    let has_drops = |Machine { records, ledger }: &Machine| {
        let times = DropCutoffs::of(records, ledger, &repository(1), now);
        times.is_some_and(|times| !drop_steps(records, ledger, &client(0), &repository(1), times).is_empty())
    };
    let [mut disk, cloud] = storage.copies().try_into().unwrap();

    round(&mut machine, cloud.slot, 0);
    assert!(!has_drops(&machine), "the disk has had no round");
    round(&mut machine, disk.slot, 24);
    assert!(!has_drops(&machine), "its round began before the purge");
    round(&mut machine, disk.slot, 22);
    assert!(has_drops(&machine));

    for (version, delay_days, is_over) in [(2, 24, false), (3, 22, true)] {
        disk.settings.delay_secs = delay_days * 86_400;
        storage.set_location(disk.clone()).unwrap();
        machine.records.insert(record(ADMINS[0], version, Payload::Storage(storage.clone())));
        assert_eq!(has_drops(&machine), is_over, "{delay_days} days");
    }
}

#[test]
fn a_rebuild_carries_the_floor_and_needs_version_9_for_it() {
    let mut machine = aged();
    machine.drop_planned();
    let floor = machine.ledger.floor(&client(0), &repository(1));
    let items = machine.ledger.export_items().collect();
    assert_eq!(Command::ImportItems { from: 0, items }.min_cluster_version(), cluster_version::FLOORS);

    machine.rebuild();
    assert_eq!(machine.ledger.floor(&client(0), &repository(1)), floor);
    machine.back_up_times(3);
    let extent = Extent::default();
    machine.apply(Command::RecordExtent { client: client(0), repository: repository(1), sequence: 10, extent });
    machine.age();
    assert_eq!(machine.drop_planned(), [1, 13]);
    assert_eq!(machine.ledger.record_counts(&repository(1)).dropped, 11);
}

#[test]
fn a_voter_that_missed_the_statements_the_purge_and_the_drop_accepts_the_result() {
    let mut machine = with_backups(5);
    machine.change(DispositionAction::Pin, &[2]);
    let commit = commit_of(&grant(&mut machine.ledger, 0, 1), false);
    machine.apply(Command::Commit { client: client(0), commit });
    machine.back_up_times(1);
    let voter = machine.ledger.clone();

    machine.change(DispositionAction::Unpin, &[2]);
    machine.change(DispositionAction::Forget, &[6]);
    machine.age();
    assert_eq!(machine.drop_planned(), [1, 7]);
    assert_eq!(machine.ledger.contradictions(&voter), NONE);
}

#[test]
fn a_voter_refuses_the_loss_of_a_record_that_no_drop_explains() {
    let mut machine = with_backups(2);
    for series in [(1, 2, false), (1, 3, true), (1, 3, true)] {
        machine.commit(series, None);
    }
    let commit = commit_of(&grant(&mut machine.ledger, 0, 1), false);
    machine.apply(Command::Commit { client: client(0), commit });
    machine.back_up_times(8);
    machine.change(DispositionAction::Pin, &[2]);
    machine.age();
    assert_eq!(machine.drop_all(), [1, 2, 3, 4, 5, 6, 7, 8, 9, 14]);
    machine.back_up_times(2);
    let honest = machine.ledger;

    let forged = |forge: &dyn Fn(&mut SnapshotChain)| {
        let mut ledger = honest.clone();
        forge(chain(&mut ledger));
        ledger.contradictions(&honest)
    };
    let without = |sequence: u64| forged(&move |chain| _ = chain.snapshots.remove(&sequence));
    assert_eq!(without(8), NONE, "it was purged");
    let needed =
        [(2, "pinned"), (3, "its series' newest"), (4, "an import"), (6, "not followed"), (15, "above the floor")];
    for (sequence, why) in needed {
        assert_eq!(without(sequence).len(), 1, "{why}");
    }

    assert_eq!(forged(&|chain| chain.floor = None).len(), 1);
    for sequence in [9, 16] {
        let move_floor =
            |chain: &mut SnapshotChain| chain.floor.as_mut().unwrap().lease = chain.snapshots[&sequence].commit.lease;
        assert_eq!(forged(&move_floor).len(), 1, "{sequence}");
    }
}

#[test]
fn a_report_counts_no_dropped_backup_as_missed_and_says_from_when_it_is_complete() {
    let mut machine = Machine { records: records(&["keep_last=1", "time_zone=UTC"]), ..Machine::new() };
    for _ in 0..100 {
        let next = machine.ledger.cluster_time().0 + DAY / 2;
        run_until(&mut machine.ledger, next);
        machine.back_up_times(1);
        if machine.sequences().len() == 20 {
            machine.change(DispositionAction::ForgetNow, &machine.sequences()[..19]);
            machine.purge();
        }
    }
    machine.wait(3);
    let now = machine.ledger.cluster_time();
    let report = |machine: &Machine, from: u64| {
        let period = ReportPeriod { from: UnixMillis(from), until: now };
        ReportCollector::new(&machine.records, &machine.ledger, HealthJudge::default(), period, now)
            .page(None)
            .items
            .remove(0)
    };
    let whole = report(&machine, 0);
    let month = report(&machine, now.0 - 30 * DAY);
    let activity = machine.ledger.activity(&client(0), now);
    let last_dropped = machine.record(19).at;
    assert!(whole.missed > Some(0) && whole.missed <= Some(3), "only the last three days have none: {whole:?}");
    assert_eq!((whole.backups, whole.complete_from), (100, None));

    assert_eq!(machine.drop_planned().len(), 82);
    let partial = report(&machine, 0);
    assert_eq!((partial.backups, partial.missed), (82, whole.missed));
    assert_eq!(partial.complete_from, Some(UnixMillis(last_dropped.0 + 1)));
    let later = report(&machine, now.0 - 30 * DAY);
    assert_eq!((later.backups, later.missed, later.complete_from), (month.backups, month.missed, None));
    assert_eq!(machine.ledger.activity(&client(0), now).good, activity.good);
}
