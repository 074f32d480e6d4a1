//! The snapshots that a lockout pins, so that the good state outlasts the holds and the retention rules.

use std::collections::{BTreeMap, BTreeSet};

use control::{retention::KeepReason, snapshots::Moment};
use node_host::human;
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{
    ids::{ClientId, SnapshotId},
    replicated::{Disposition, DispositionAction, SnapshotRecord},
    time::UnixMillis,
    wire::{ClientStatus, SnapshotReview},
};

use super::attacks::{Attack, good_ids};
use crate::client::comparisons;

/// The most ids in an advised command.
const LISTED_MAX: usize = 12;

const UNCOMPARED: &str = "Warning: the orchestrators have not compared the newest snapshots yet, so an attack in them is \
                          unnoticed. Repeat the lockout in a few minutes, or with a time before the attack.";
const UNNOTICED: &str = "Nuthatch has noticed no attack, so the newest snapshots count as good. If they are not, repeat \
                         the lockout with a time before the attack, before any machine takes over.";

/// The snapshots of a machine's good state.
pub(super) struct GoodSnapshots {
    client: ClientId,
    review: SnapshotReview,
    /// All of them, oldest first.
    pub(super) ids: Vec<SnapshotId>,
    /// The time of the newest.
    newest: Option<UnixMillis>,
    /// The reason to doubt that they are good.
    pub(super) warning: Option<String>,
    /// The time to restore, if the admin has given one. It precedes a loss that the admin's time follows.
    pub(super) restore_time: Option<UnixMillis>,
}

/// Fails unless a restore at this time would find a snapshot.
pub(super) fn require_snapshot_until(listed: &[SnapshotRecord], time: UnixMillis) -> Result<(), CliError> {
    if !Moment::At(time).newest_of_each_series(listed).is_empty() {
        return Ok(());
    }
    let hint = match Moment::Now.snapshots(listed).iter().find(|snapshot| snapshot.commit.complete) {
        Some(oldest) => {
            format!("Its oldest is from {}. Give that time or a later one.", human::time(oldest.taken_at()))
        }
        None => "Leave out the time.".to_owned(),
    };
    let message = format!("nothing was changed, because the machine has no snapshot up to {}", human::time(time));
    Err(CliError::not_found(message).hint(hint))
}

impl GoodSnapshots {
    /// Has the orchestrators compare the newest snapshots first, because only that reveals an attack in them.
    pub(super) async fn fetch(
        session: &OperatorSession,
        client: &ClientStatus,
        good_until: Option<UnixMillis>,
    ) -> Result<Self, CliError> {
        let client = client.enrollment.client;
        let review = comparisons::await_review(session, client).await?;
        let listed = session.operator.snapshots(client).await?;
        Ok(Self::choose(client, review, &listed, good_until))
    }

    fn choose(
        client: ClientId,
        review: SnapshotReview,
        listed: &[SnapshotRecord],
        good_until: Option<UnixMillis>,
    ) -> Self {
        let attacks = Attack::all_of(listed);
        let mut chosen = Vec::new();
        if good_until.is_none() || !attacks.is_empty() {
            chosen.extend(state_at(Moment::LastGood, listed));
        }
        // A job without a hold may have stored a part of the attack too.
        for attack in &attacks {
            chosen.extend(state_at(Moment::At(attack.last_good), listed));
            chosen.extend(state_at(Moment::At(UnixMillis(attack.first_seen.0.saturating_sub(1))), listed));
        }
        let good = good_ids(listed);
        chosen.retain(|snapshot| good.contains(&snapshot.id));

        let mut restore_time = good_until;
        let warning = match good_until {
            Some(time) => {
                let state = state_at(Moment::At(time), listed);
                let is_too_late = state.iter().any(|snapshot| snapshot.is_after_loss());
                chosen.extend(state);
                let restorable = attacks.iter().rfind(|attack| attack.last_good <= time && attack.follows_good_state);
                let earlier_attack = restorable.or(attacks.first()).filter(|_| is_too_late);
                restore_time = earlier_attack.map(|attack| attack.last_good).or(restore_time);
                earlier_attack.map(too_late_warning)
            }
            None => {
                let uncompared = last_compared(&review, listed);
                let is_compared = uncompared.is_empty();
                chosen.extend(uncompared);
                if is_compared { doubt_about_holds(attacks.last()) } else { Some(UNCOMPARED.to_owned()) }
            }
        };
        chosen.retain(|snapshot| !snapshot.is_after_loss());

        let by_time: BTreeSet<_> = chosen.iter().map(|snapshot| (snapshot.taken_at(), snapshot.id)).collect();
        let newest = by_time.last().map(|(time, _)| *time);
        Self { client, review, ids: by_time.into_iter().map(|(_, id)| id).collect(), newest, warning, restore_time }
    }

    /// Their number and their age, as the object of "pin".
    pub(super) fn description(&self) -> String {
        let Some(newest) = self.newest else { return "no snapshot, because it has no good one".to_owned() };
        format!("{}, the newest from {}", human::counted(self.ids.len() as u64, "good snapshot"), human::time(newest))
    }

    /// Those that had no pin at the time of the review.
    fn unpinned(&self) -> Vec<SnapshotId> {
        let reviewed = self.review.snapshots.items.iter();
        let pinned = reviewed.filter(|snapshot| snapshot.disposition == Some(Disposition::Pinned));
        let pinned: BTreeSet<SnapshotId> = pinned.map(|snapshot| snapshot.record.id).collect();
        self.ids.iter().copied().filter(|id| !pinned.contains(id)).collect()
    }

    pub(super) async fn pin(&self, session: &OperatorSession) -> Result<(), CliError> {
        let reviewed = (self.client, &self.review);
        Ok(session.operator.change_dispositions(reviewed, DispositionAction::Pin, &self.unpinned()).await?)
    }

    /// The way to end the pins. It never names an earlier pin, which may have another purpose.
    pub(super) fn unpin_advice(&self) -> Option<String> {
        self.newest?;
        let client = self.client.short();
        let unpin = command!("nuthatch snapshot unpin --client {}", client);
        let new_pins = self.unpinned();
        let step = if (1..=LISTED_MAX).contains(&new_pins.len()) {
            format!("run {}", unpin.args(new_pins.iter().map(SnapshotId::short)))
        } else {
            let list = command!("nuthatch snapshot retention {}", client);
            format!("list them with {list}, and run {}", unpin.words("ID"))
        };
        Some(format!("Pinned snapshots never expire. When you have checked the files of every job, {step}."))
    }
}

/// The last snapshot of each series at a moment, and the held ones before it. Those have the disks and sources that it
/// lacks, and a restore takes them from there.
fn state_at(moment: Moment, listed: &[SnapshotRecord]) -> Vec<&SnapshotRecord> {
    let mut state = moment.newest_of_each_series(listed);
    state.extend(moment.snapshots(listed).into_iter().filter(|snapshot| snapshot.is_held()));
    state
}

/// The warning for an admin who has given no time, if the holds may have missed the latest attack or a part of it.
fn doubt_about_holds(attack: Option<&Attack>) -> Option<String> {
    let Some(attack) = attack else { return Some(UNNOTICED.to_owned()) };
    if !attack.has_unheld_series {
        return None;
    }
    let time = attack.last_good.utc();
    // A recovery of the whole machine at that time would bring back the files of an earlier attack.
    let step = if attack.follows_good_state {
        format!("repeat the lockout with the time {time}, before any machine takes over")
    } else {
        format!("restore only those jobs as they were at {time}, because another one had an earlier loss")
    };
    Some(format!(
        "Not every job has a hold, and the newest snapshots of the others count as good. If they are not, {step}."
    ))
}

/// The warning for an admin whose time lies within the attack.
fn too_late_warning(attack: &Attack) -> String {
    let time = attack.last_good.utc();
    format!("Warning: that time is after a loss, so the command has {time}. If the loss was intended, put yours back.")
}

/// For each series with snapshots that await their comparison, the one that they will be compared with.
fn last_compared<'a>(review: &SnapshotReview, listed: &'a [SnapshotRecord]) -> Vec<&'a SnapshotRecord> {
    let mut oldest_by_series = BTreeMap::new();
    for reviewed in review.snapshots.items.iter().filter(|reviewed| KeepReason::Unmeasured.keeps(reviewed)) {
        oldest_by_series.entry(reviewed.record.commit.series).or_insert(reviewed.record.id);
    }
    let is_oldest = |snapshot: &&SnapshotRecord| oldest_by_series.get(&snapshot.commit.series) == Some(&snapshot.id);
    Moment::LastGood.snapshots(listed).into_iter().filter(is_oldest).collect()
}

#[cfg(test)]
mod tests {
    use protocol::{ids::SeriesId, replicated::Findings, wire::ReviewedSnapshot};

    use super::*;
    use crate::testing::{LISTED, PINNED, id, in_series, kept_for, review_of, snapshot};

    /// A snapshot of this series, which was taken on the day of its number.
    fn of(series: u8, number: u8) -> ReviewedSnapshot {
        in_series(SeriesId([series; 16]), snapshot(number, LISTED))
    }

    fn held(mut snapshot: ReviewedSnapshot) -> ReviewedSnapshot {
        snapshot.record.more.set(SnapshotRecord::HELD, &());
        snapshot
    }

    fn held_for_gap(mut snapshot: ReviewedSnapshot) -> ReviewedSnapshot {
        snapshot.record.more.set(SnapshotRecord::HELD_FOR_GAP, &());
        held(snapshot)
    }

    fn attacked(mut snapshot: ReviewedSnapshot) -> ReviewedSnapshot {
        snapshot.record.set_findings(&Findings { excluded: None, looks_attacked: true });
        snapshot
    }

    fn choose(history: &[ReviewedSnapshot], last_good_day: Option<u8>) -> GoodSnapshots {
        let listed: Vec<SnapshotRecord> = history.iter().map(|reviewed| reviewed.record.clone()).collect();
        let good_until = last_good_day.map(|day| snapshot(day, LISTED).record.at);
        GoodSnapshots::choose(ClientId([1; 16]), review_of(history.to_vec()), &listed, good_until)
    }

    #[test]
    fn every_series_keeps_its_last_good_snapshot_and_the_one_before_the_first_loss() {
        let history =
            [of(1, 1), of(2, 2), of(3, 3), held(of(1, 4)), held(of(2, 5)), attacked(of(1, 6)), of(2, 7), of(3, 8)];
        let good = choose(&history, None);
        assert_eq!(good.ids, [2, 3, 4, 5, 8].map(id));
        assert!(good.warning.unwrap().contains("Not every job has a hold"));
        assert_eq!(choose(&history[3..7], None).warning, None);
    }

    #[test]
    fn a_job_without_a_hold_keeps_its_snapshot_from_before_the_loss_was_seen() {
        let history = [of(2, 1), held(of(1, 2)), of(2, 3), of(2, 4), attacked(of(1, 5)), of(2, 6)];
        assert_eq!(choose(&history, None).ids, [1, 2, 4, 6].map(id));
    }

    fn after_loss(mut snapshot: ReviewedSnapshot) -> ReviewedSnapshot {
        snapshot.record.more.set(SnapshotRecord::AFTER_LOSS, &());
        snapshot
    }

    #[test]
    fn a_second_lockout_pins_nothing_of_the_first_attack_and_advises_the_time_of_the_second() {
        let first_attack =
            [of(1, 1), of(2, 2), after_loss(of(2, 3)), held(of(3, 4)), attacked(of(1, 5)), attacked(of(3, 6))];
        let second_attack = [of(2, 7), held(of(1, 8)), attacked(of(1, 9)), of(2, 10)];
        let good = choose(&[&first_attack[..], &second_attack[..]].concat(), None);
        assert_eq!(good.ids, [1, 4, 7, 8, 10].map(id));
        let warning = good.warning.unwrap();
        assert!(warning.contains("restore only those jobs as they were at 1970-01-09 00:00:00 UTC"), "{warning}");
    }

    #[test]
    fn a_snapshot_that_fills_a_gap_is_pinned() {
        assert_eq!(choose(&[of(1, 1), held_for_gap(of(1, 2)), of(1, 3), of(1, 4)], None).ids, [2, 4].map(id));
    }

    #[test]
    fn a_time_replaces_the_newest_snapshots_if_no_attack_was_noticed() {
        let history = [of(1, 1), of(2, 2), of(1, 3), of(2, 4)];
        let newest = choose(&history, None);
        assert_eq!(newest.ids, [3, 4].map(id));
        assert!(newest.warning.unwrap().contains("noticed no attack"));
        assert_eq!(choose(&history, Some(2)).ids, [1, 2].map(id));
    }

    #[test]
    fn a_time_within_the_attack_is_warned_of_and_pins_nothing_of_it() {
        let good = choose(&[held(of(1, 1)), attacked(of(1, 2))], Some(2));
        assert_eq!((&good.ids[..], good.restore_time), (&[id(1)][..], Some(snapshot(1, LISTED).record.at)));
        assert!(good.warning.unwrap().contains("1970-01-02 00:00:00 UTC"));
    }

    #[test]
    fn the_snapshot_before_uncompared_ones_is_pinned_with_a_warning() {
        let uncompared = |number| kept_for(KeepReason::Unmeasured, of(1, number));
        let good = choose(&[of(1, 1), uncompared(2), uncompared(3), uncompared(4)], None);
        assert_eq!(good.ids, [2, 4].map(id));
        assert!(good.warning.unwrap().contains("not compared"));
    }

    #[test]
    fn the_advice_spares_an_earlier_pin() {
        let advice = choose(&[snapshot(1, PINNED), of(2, 2)], None).unpin_advice().unwrap();
        assert!(advice.ends_with(&format!("--client {} {}`.", ClientId([1; 16]).short(), id(2).short())), "{advice}");
    }
}
