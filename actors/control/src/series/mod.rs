//! Chooses the series that a backup joins, from the series that its job has.
//!
//! Retention lets a snapshot displace the others of its series, and never expires the last ones of a series. So a
//! backup must join only a series whose data it has too, and should not leave one behind without need.
//!
//! A *trait* is a tag of a backup, or its own exclusions. A *label* is a trait that names what was backed up, and so
//! keeps two series of the same sources apart.
//!
//! Invariant: the choice depends only on stored snapshots, so a machine that has lost its state makes the same one.

mod dates;
pub mod imports;
mod note;
#[cfg(test)]
mod tests;
mod traits;

use std::collections::BTreeSet;

use protocol::{codec::blob::Blob, ids::SeriesId, time::UnixMillis};
use serde::Serialize;

use self::traits::{TraitDigests, add_returning_traits};
pub use self::{dates::without_dates, note::SeriesNote, traits::BackupTraits};

/// The way in which a backup got its sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum SourcesOrigin {
    /// They are the policy's.
    Policy,
    /// A person has named them.
    Paths,
    /// The backup reads a stream, whose name says nothing about its data.
    Stream,
}

/// A backup that needs a series.
#[derive(Debug, Clone, Serialize)]
pub struct NewBackup {
    /// The id that is derived from its job and its sources alone.
    pub derived: SeriesId,
    /// Its sources as they were written.
    pub sources: BTreeSet<Blob>,
    /// The origin of the sources.
    pub origin: SourcesOrigin,
    /// Its tags and its own exclusions.
    pub traits: BackupTraits,
}

/// A series of the backup's job.
#[derive(Debug, Clone)]
pub struct KnownSeries {
    /// Its id.
    pub id: SeriesId,
    /// Its last complete snapshots, or else its partial ones, the newest first. Unreadable ones are left out.
    pub members: Vec<SeriesMember>,
}

/// A snapshot of a series.
#[derive(Debug, Clone)]
pub struct SeriesMember {
    /// Its position in the client's chain.
    pub sequence: u64,
    /// Its tags and its own exclusions.
    pub traits: BackupTraits,
    /// Its note, unless an earlier release made it.
    pub note: Option<SeriesNote>,
}

/// The state on this machine of the sources that two backups do not share.
#[derive(Debug, Clone, Default)]
pub struct SourceSurvey {
    /// The sources of earlier backups that lie within the new backup's, and that no exclusion keeps from it.
    pub reached: BTreeSet<Blob>,
    /// The new backup's sources that are missing.
    pub missing: BTreeSet<Blob>,
}

/// The series of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeriesChoice {
    /// The series that it continues. None means that it begins one.
    pub continued: Option<SeriesId>,
    /// The note for its manifest.
    pub note: SeriesNote,
}

impl KnownSeries {
    /// Its newest note.
    pub fn note(&self) -> Option<&SeriesNote> {
        self.members.iter().find_map(|member| member.note.as_ref())
    }

    /// The id that is derived from its sources. Earlier releases gave that id to each series.
    pub fn derived_id(&self) -> SeriesId {
        self.note().map_or(self.id, |note| note.derived)
    }

    /// The labels that it was given.
    pub fn labels(&self) -> TraitDigests {
        self.note().map(|note| note.labels.iter().copied().collect()).unwrap_or_default()
    }

    fn is_of_policy(&self) -> bool {
        self.note().is_some_and(|note| note.is_of_policy)
    }

    /// Whether the series is for backups with other exclusions than the policy's. Earlier releases mixed both kinds in
    /// one series, so every member back to the newest one with a note must have its own exclusions.
    fn has_own_exclusions(&self) -> bool {
        let noted = self.members.iter().position(|member| member.note.is_some());
        let mut deciding = self.members.iter().take(noted.map_or(usize::MAX, |position| position + 1));
        !self.members.is_empty() && deciding.all(|member| member.traits.has_own_exclusions())
    }

    fn newest_sequence(&self) -> u64 {
        self.members.first().map_or(0, |newest| newest.sequence)
    }

    /// Whether a backup with these `traits` fits the series, comparing only the traits among `labels`. It fits if it
    /// matches the newest member, the member before a single stray backup, or the labels in the series' note.
    fn fits(&self, traits: &BackupTraits, labels: &TraitDigests) -> bool {
        let wanted = traits.among(labels);
        let is_alike = |member: &SeriesMember| member.traits.among(labels) == wanted;
        let [newest, earlier @ ..] = &self.members[..] else { return wanted.is_empty() };
        if self.is_of_policy() && !self.has_own_exclusions() {
            return wanted.is_empty();
        }

        // One backup by hand, without the usual tag or with other exclusions, does not take over the series.
        let is_stray =
            newest.traits.has_only_tags_of(traits) && earlier.iter().all(|member| member.traits != newest.traits);
        let fits_member_before_stray = is_stray && earlier.first().is_some_and(is_alike);
        let fits_note = || self.labels() == wanted && (!wanted.is_empty() || earlier.iter().any(is_alike));
        is_alike(newest) || fits_member_before_stray || fits_note()
    }
}

impl NewBackup {
    /// Whether it has the policy's sources and exclusions. Its data is then the same whatever its tags are.
    pub fn follows_policy(&self) -> bool {
        self.origin == SourcesOrigin::Policy && !self.traits.has_own_exclusions()
    }

    /// Whether it can continue a series of fewer sources. Paths that a person names belong together only in a named
    /// job.
    pub fn can_extend(&self) -> bool {
        self.origin == SourcesOrigin::Policy || self.origin == SourcesOrigin::Paths && self.derived.job().is_some()
    }

    /// The sources of a series that this backup must reach from its own to continue it. None if it cannot do so anyway.
    pub fn unlisted_sources<'a>(&self, series: &'a KnownSeries) -> Option<Vec<&'a Blob>> {
        let note = series.note().filter(|note| self.can_extend() && !note.sources.is_empty())?;
        let is_same_kind = note.is_of_policy == (self.origin == SourcesOrigin::Policy);
        is_same_kind.then(|| note.sources.iter().filter(|source| !self.sources.contains(*source)).collect())
    }

    /// Whether the backup has all sources of a series, and finds those that it adds. A mistyped one would cause a hold,
    /// and leave the history behind when it is corrected.
    fn extends(&self, series: &KnownSeries, survey: &SourceSurvey) -> bool {
        let Some((unlisted, note)) = self.unlisted_sources(series).zip(series.note()) else { return false };
        unlisted.iter().all(|source| survey.reached.contains(*source))
            && survey.missing.iter().all(|source| note.sources.contains(source))
    }

    /// Chooses which of its job's `existing` series the backup continues, if any, and builds the note for its manifest.
    pub fn choose_series(&self, existing: &[KnownSeries], survey: &SourceSurvey) -> SeriesChoice {
        let candidates: Vec<&KnownSeries> =
            existing.iter().filter(|series| self.is_candidate(series, survey)).collect();
        let labels = if self.follows_policy() { TraitDigests::new() } else { self.distinguishing_labels(&candidates) };
        let has_fitting_labels = |series: &&KnownSeries| {
            if self.follows_policy() { series.labels().is_empty() } else { series.fits(&self.traits, &labels) }
        };
        let continued = candidates.into_iter().filter(has_fitting_labels).max_by_key(|series| self.rank(series));

        let was_extended = continued.and_then(KnownSeries::note).is_some_and(|note| note.is_extended);
        let is_of_policy = self.origin == SourcesOrigin::Policy || continued.is_some_and(KnownSeries::is_of_policy);
        let lists_sources = is_of_policy || self.can_extend();
        let note = SeriesNote {
            derived: self.derived,
            sources: if lists_sources { self.sources.iter().cloned().collect() } else { Default::default() },
            is_of_policy,
            has_own_exclusions: self.traits.has_own_exclusions(),
            is_extended: was_extended || continued.is_some_and(|series| !self.has_sources_of(series)),
            labels: self.traits.among(&labels).into_iter().take(note::LABELS_MAX).collect(),
        };
        SeriesChoice { continued: continued.map(|series| series.id), note }
    }

    fn has_sources_of(&self, series: &KnownSeries) -> bool {
        series.derived_id() == self.derived
    }

    /// Whether the sources and exclusions of this backup allow it to continue a series.
    fn is_candidate(&self, series: &KnownSeries, survey: &SourceSurvey) -> bool {
        let has_same_exclusions = series.has_own_exclusions() == self.traits.has_own_exclusions();
        // The policy's backup has more than the others, so it may take over a series that an earlier release began.
        let may_take_over = self.follows_policy() && series.note().is_none();
        (self.has_sources_of(series) || self.extends(series, survey)) && (has_same_exclusions || may_take_over)
    }

    /// A sort key that is greatest for the series that this backup should continue.
    fn rank(&self, series: &KnownSeries) -> (bool, bool, bool, u64) {
        let are_both_of_policy = series.is_of_policy() && self.origin == SourcesOrigin::Policy;
        let has_same_traits = series.members.first().is_some_and(|newest| newest.traits == self.traits);
        // The same sources come before fewer, or a source that comes and goes would leave a series behind each time.
        (
            are_both_of_policy,
            self.has_sources_of(series),
            has_same_traits && !self.follows_policy(),
            series.newest_sequence(),
        )
    }

    /// The traits that distinguish this backup and those in these series from each other.
    fn distinguishing_labels(&self, candidates: &[&KnownSeries]) -> TraitDigests {
        let mut labels: TraitDigests = candidates.iter().flat_map(|series| series.labels()).collect();
        if self.origin == SourcesOrigin::Stream {
            labels.extend(self.traits.words());
        }

        let newest = candidates.iter().filter_map(|series| series.members.first());
        let current: Vec<&BackupTraits> = newest.map(|member| &member.traits).chain([&self.traits]).collect();
        for (position, one) in current.iter().enumerate() {
            for other in &current[..position] {
                labels.extend(one.rival_words(other));
            }
        }

        let mut members: Vec<&SeriesMember> = candidates.iter().flat_map(|series| &series.members).collect();
        members.sort_by_key(|member| member.sequence);
        let history: Vec<&BackupTraits> =
            members.into_iter().map(|member| &member.traits).chain([&self.traits]).collect();
        add_returning_traits(&mut labels, &history);
        labels
    }
}

/// The id of a new series. `taken` has the ids in use, and `salted` derives an id from the sources and a salt.
///
/// Only a series without labels or exclusions of its own gets the derived id, because an earlier release puts the
/// policy's backups there. All others end like that id, so that a backup finds them without reading any manifest.
pub fn new_id(note: &SeriesNote, taken: &BTreeSet<SeriesId>, salted: impl Fn(&str) -> SeriesId) -> SeriesId {
    let is_ordinary = !note.has_own_exclusions && note.labels.is_empty();
    if is_ordinary && !taken.contains(&note.derived) {
        return note.derived;
    }
    let labels: String = note.labels.iter().map(|label| format!("{label:016x}")).collect();
    let with_number = |number: usize| {
        let mut id = salted(&format!("series\0{}\0{labels}\0{number}", u8::from(note.has_own_exclusions)));
        id.0[FAMILY_START..].copy_from_slice(&note.derived.0[FAMILY_START..]);
        id
    };
    let is_free = |id: &SeriesId| !taken.contains(id) && *id != note.derived;
    (0..=taken.len()).map(with_number).find(is_free).unwrap_or_else(|| with_number(usize::MAX))
}

/// Replaces by `*` the dates in a source of a backup that was made `at` that time. Vague ones count only if they are
/// the backup's own, so `/photos/2024` stays as it is.
pub fn without_path_dates(path: &str, at: UnixMillis) -> String {
    let path = dates::without_own_date(path, imports::utc_date(at));
    let names: Vec<String> = path.split('/').map(dates::without_clear_dates).collect();
    names.join("/")
}

/// The position from which the ids of the series that began with the same sources are equal.
const FAMILY_START: usize = 12;

/// Whether a series may have begun with the sources from which `derived` is derived.
pub fn is_related(id: &SeriesId, derived: &SeriesId) -> bool {
    id.0[FAMILY_START..] == derived.0[FAMILY_START..]
}
