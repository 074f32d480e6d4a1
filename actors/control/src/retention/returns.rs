//! Decides whether a new snapshot has brought back the last good state of a series, which ends its part of an alarm.

use protocol::replicated::{Comparison, LossKind, Measure, SnapshotRecord, TreeSize};

use super::{
    Alarm, ClientHolds,
    measured::{MeasuredSeries, first_hold_ended_by},
    signs::Step,
    thresholds::{NOTABLE_DIVISOR, has_halved},
};
use crate::{Ledger, RecordSet};

/// The last good snapshot of a series that still lacks data.
#[derive(Debug, Clone, Copy)]
pub struct AwaitedReturn {
    /// Its sequence number.
    pub sequence: u64,
    /// The value of `MeasuredBackup::ends_holds_from` for a snapshot that has its data.
    pub ends_holds_from: u64,
    size: TreeSize,
    /// The largest loss of the series in the alarm.
    lost: TreeSize,
    /// Whether a machine that has taken over since the alarm says that it has restored the series from before it.
    is_recovered: bool,
}

impl AwaitedReturn {
    /// The return that the series of an unmeasured snapshot awaits, if any.
    pub fn before((records, ledger): (&RecordSet, &Ledger), snapshot: &SnapshotRecord) -> Option<Self> {
        let client = &snapshot.client;
        let alarms = ClientHolds::by_policy((records, ledger), client).alarms;
        let alarm = Alarm::proposed(&alarms)?;
        alarm.open_series().find(|series| *series == snapshot.commit.series)?;
        let series = MeasuredSeries::of((records, ledger), client)
            .series
            .remove(&(snapshot.repository, snapshot.commit.series))?;
        let good = series.iter().rfind(|earlier| earlier.record.at <= alarm.good_until() && earlier.is_intact())?;

        let mut lost = TreeSize::default();
        for step in Step::all_of(&series).filter(|step| step.after().record.at > alarm.good_until()) {
            // The rest of such a loss may be a dump, whose return must not pass for that of the files.
            let step_lost = match step.encrypted_files().0 {
                0 if alarm.kind() == LossKind::Encrypted => continue,
                count if alarm.kind() == LossKind::Encrypted => TreeSize { chunks: count, bytes: u64::MAX },
                _ => step.lost(),
            };
            lost = lost.plus(step_lost.minus(lost));
        }

        // The takeover needs the kit or an admin's token, so malware with the machine's keys cannot claim this.
        let last_sign_at = alarm.signs().iter().map(|sign| sign.at).max()?;
        let is_taken_over = ledger.recovered_at(client).is_some_and(|at| last_sign_at < at);
        let recovery = ledger.last_report(client).and_then(|stored| stored.report.finished_recovery.as_ref());
        let is_recovered = is_taken_over
            && recovery.is_some_and(|(started, restored)| {
                let last_used = series.iter().rfind(|earlier| restored.contains(&earlier.record.id));
                (last_sign_at..snapshot.at).contains(started)
                    && last_used.is_some_and(|used| used.record.at <= alarm.good_until())
            });
        let ends_holds_from = first_hold_ended_by(&series, good.sequence());
        Some(Self { sequence: good.sequence(), ends_holds_from, size: good.extent.size, lost, is_recovered })
    }

    /// Whether a snapshot has gained so many chunks that it may have brought the data back.
    pub fn is_worth_comparing(&self, gained_chunks: u64) -> bool {
        gained_chunks >= self.lost.chunks.div_ceil(NOTABLE_DIVISOR)
    }

    /// Whether the data is back in a snapshot with this size and comparison. After a recovery it need not be compared,
    /// because a new system never has all data of the old one.
    pub fn has_returned(&self, size: TreeSize, comparison: &Comparison) -> bool {
        let has_data = comparison.snapshot_losses().iter().any(|loss| {
            loss.base == self.sequence
                && loss.size.chunks <= self.lost.chunks / 10
                && loss.size.bytes <= self.lost.bytes / 10
        });
        let is_attacked_again = comparison.amount(Measure::EncryptedFiles).unusual > 0;
        !is_attacked_again && (has_data || (self.is_recovered && !has_halved(self.size, size)))
    }
}
