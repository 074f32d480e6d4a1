//! The damage that this client has found and no orchestrator has confirmed, with the backoff of its reports.

use std::{collections::BTreeSet, time::Duration};

use env::Env;
use protocol::{
    backoff::Backoff,
    ids::RepositoryId,
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    time::UnixMillis,
};
use repo::DamagedObjects;

use crate::state::{
    self,
    formats::{DamageFinding, UnconfirmedDamage},
};

/// The maximum number of reports per object. The interval doubles each time, for six weeks in all, because
/// orchestrators cannot scrub while the storage refuses them.
const REPORTS_MAX: u8 = 11;
const REPORT_INTERVAL_MS: u64 = 3600 * 1000;
/// The time for which backups avoid an unconfirmed pack: enough for monthly backups to store its chunks again.
const AVOIDED_MS: u64 = 40 * 24 * 3600 * 1000;

impl DamageFinding {
    /// Whether it was reported within the last hour. Repeats in that hour count as one report, because a busy
    /// orchestrator may have refused them.
    fn was_just_reported(&self, now: UnixMillis) -> bool {
        self.report_count > 0 && now.0.abs_diff(self.reported_at.0) < REPORT_INTERVAL_MS
    }

    /// Whether it should be reported now.
    fn is_report_due(&self, now: UnixMillis) -> bool {
        let backoff = Backoff::uncapped(Duration::from_millis(REPORT_INTERVAL_MS));
        let delay = backoff.delay(self.report_count.saturating_sub(1).into());
        let waited = Duration::from_millis(now.0.abs_diff(self.reported_at.0));
        self.report_count < REPORTS_MAX && (self.was_just_reported(now) || self.report_count == 0 || waited >= delay)
    }

    /// Whether this finding has reports left, or is of a pack that backups must still avoid.
    fn must_be_kept(&self, prefix: ObjectPrefix, now: UnixMillis) -> bool {
        let is_still_avoided = is_avoided_by_backups(prefix) && now.0.saturating_sub(self.found_at.0) < AVOIDED_MS;
        self.report_count < REPORTS_MAX || is_still_avoided
    }
}

/// Whether backups avoid such an object even if its damage is unconfirmed. They avoid packs: an orchestrator can check
/// a pack's hash but not the encryption of its chunks, and backups reuse packs without reading them.
fn is_avoided_by_backups(prefix: ObjectPrefix) -> bool {
    matches!(prefix, ObjectPrefix::Pack(_))
}

impl UnconfirmedDamage {
    fn load(env: &Env, repository: RepositoryId) -> Self {
        let saved = state::UNCONFIRMED.load(&*env.disk);
        let mut objects =
            saved.filter(|saved| saved.repository == repository).map(|saved| saved.objects).unwrap_or_default();
        let now = env.clock.now();
        objects.retain(|key, finding| finding.must_be_kept(key.prefix, now));
        Self { repository, objects }
    }

    /// Reads, modifies and writes the list. Waits briefly for its lock, then proceeds without it.
    pub(super) async fn change(env: &Env, repository: RepositoryId, change: impl FnOnce(&mut Self) + Send) -> Self {
        let _guard = state::UNCONFIRMED_LOCK.take_soon(env).await;
        let before = Self::load(env, repository);
        let mut after = before.clone();
        change(&mut after);
        if after != before
            && let Err(failure) = state::UNCONFIRMED.write(&*env.disk, &after)
        {
            tracing::warn!(%failure, "cannot save the list of damaged objects for the next backup");
        }
        after
    }

    /// Adds objects that an operation found damaged.
    pub(super) fn add(&mut self, objects: impl IntoIterator<Item = ObjectKey>, found_at: UnixMillis) {
        for key in objects {
            let fresh = DamageFinding { found_at, report_count: 0, reported_at: UnixMillis(0) };
            // A known object is reported again within an hour, but after those that were never reported.
            let finding = self.objects.entry(key).or_insert(fresh);
            *finding = DamageFinding { found_at, report_count: finding.report_count.min(1), ..*finding };
        }
        while self.objects.len() > limits::DAMAGED_OBJECTS_MAX {
            self.objects.pop_first();
        }
    }

    /// Drops objects that are now suspect, since all clients avoid those.
    pub(super) fn remove_suspects(&mut self, suspects: &[ObjectName]) {
        let suspects: BTreeSet<&ObjectName> = suspects.iter().collect();
        self.objects.retain(|key, _| !suspects.contains(&key.name));
    }

    /// Drops objects whose damage an orchestrator has just confirmed.
    pub(super) fn remove_confirmed(&mut self, confirmed: &[ObjectKey]) {
        self.objects.retain(|key, _| !confirmed.contains(key));
    }

    /// Counts a report of these objects.
    pub(super) fn count_report(&mut self, keys: &[ObjectKey], now: UnixMillis) {
        for key in keys {
            self.objects.entry(*key).and_modify(|finding| {
                if !finding.was_just_reported(now) {
                    finding.report_count = finding.report_count.saturating_add(1);
                    finding.reported_at = now;
                }
            });
        }
    }

    /// The objects that are due to be reported, least reported first.
    pub(super) fn due_for_report(&self, now: UnixMillis) -> Vec<ObjectKey> {
        let mut due: Vec<_> = self.objects.iter().filter(|(_, finding)| finding.is_report_due(now)).collect();
        due.sort_by_key(|(_, finding)| (finding.report_count, finding.reported_at));
        due.into_iter().map(|(key, _)| *key).collect()
    }
}

/// Passes the unconfirmed damage from earlier operations to a backup.
pub(crate) fn load_unconfirmed(env: &Env, repository: RepositoryId, damaged: &DamagedObjects) {
    for key in UnconfirmedDamage::load(env, repository).objects.into_keys() {
        match key.prefix {
            prefix if is_avoided_by_backups(prefix) => damaged.add_from_earlier_run(key),
            // Bypass the cache: if only this machine can still read the segment, nobody notices that its packs are
            // unindexed.
            ObjectPrefix::Index(_) => damaged.bypass_cache_for(key.name),
            _ => {}
        }
    }
}

/// The packs that readers avoid although their damage is unconfirmed.
pub(crate) fn avoided_packs(env: &Env, repository: RepositoryId) -> impl Iterator<Item = ObjectKey> {
    UnconfirmedDamage::load(env, repository).objects.into_keys().filter(|key| is_avoided_by_backups(key.prefix))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use protocol::ids::{DomainId, LeaseId, Sha256};

    use super::*;

    fn key(n: u8) -> ObjectKey {
        let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([n; 32]) };
        ObjectPrefix::Pack(DomainId([0; 16])).object(name)
    }

    #[test]
    fn unconfirmed_damage_is_reported_with_backoff() {
        let mut unconfirmed = UnconfirmedDamage { repository: RepositoryId([0; 16]), objects: BTreeMap::new() };
        unconfirmed.add([key(1), key(2), key(3)], UnixMillis(0));
        let mut count_report = |keys: &[ObjectKey], hours: u64| {
            let now = UnixMillis(hours * REPORT_INTERVAL_MS);
            unconfirmed.count_report(keys, now);
            unconfirmed.due_for_report(now)
        };
        assert_eq!(count_report(&[key(1)], 5), [key(2), key(3), key(1)]);
        assert_eq!(count_report(&[key(1), key(2)], 6), [key(3), key(2), key(1)]);
        assert_eq!(count_report(&[key(1), key(2)], 6), [key(3), key(2), key(1)], "that counts as one time");
        assert_eq!(
            [count_report(&[], 7), count_report(&[], 8)],
            [vec![key(3), key(2)], vec![key(3), key(2), key(1)]],
            "after twice as long"
        );
        unconfirmed.remove_suspects(&[key(3).name]);
        let later = |times: u8| UnixMillis(REPORT_INTERVAL_MS << (4 + times));
        for times in 1..REPORTS_MAX {
            assert!(unconfirmed.due_for_report(later(times)).contains(&key(2)), "{times}");
            unconfirmed.count_report(&[key(1), key(2)], later(times));
        }
        let end = later(REPORTS_MAX);
        assert!(unconfirmed.due_for_report(end).is_empty() && unconfirmed.objects.len() == 2);
        // A later operation finds it again.
        unconfirmed.add([key(2), key(4)], end);
        assert_eq!(unconfirmed.due_for_report(end), [key(4), key(2)]);
    }

    #[test]
    fn only_packs_are_avoided_without_confirmation() {
        let pack = key(1).prefix;
        let segment = ObjectPrefix::Index(DomainId([0; 16]));
        let found_at = UnixMillis(5);
        let reported_at = UnixMillis(0);
        let must_be_kept = |prefix, now, reports| {
            DamageFinding { found_at, report_count: reports, reported_at }.must_be_kept(prefix, UnixMillis(now))
        };
        assert!(must_be_kept(pack, 4 + AVOIDED_MS, REPORTS_MAX) && !must_be_kept(pack, 5 + AVOIDED_MS, REPORTS_MAX));
        assert!(must_be_kept(pack, 0, REPORTS_MAX), "a clock was set back");
        assert!(must_be_kept(segment, 5, REPORTS_MAX - 1) && !must_be_kept(segment, 5, REPORTS_MAX));
    }
}
