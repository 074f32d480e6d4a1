//! Finds the series of a backup. `control::series` chooses it from the manifests of the client's snapshots.
//!
//! A backup that is like the last one of its series reads none of them, because the machine remembers the choice. The
//! lease names the client's newest commit, which shows whether anything else has been committed since.
//!
//! A series is a group of snapshots that retention judges together, and a member is one of them. A member's note is the
//! part of its manifest that records the choice. Own exclusions come from the command line, not from the policy.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind::PermissionDenied,
};

use control::{
    series::{
        self, BackupTraits, KnownSeries, NewBackup, SeriesChoice, SeriesMember, SeriesNote, SourceSurvey, SourcesOrigin,
    },
    snapshots::in_time_order,
};
use env::{Files, run_blocking};
use protocol::{
    codec::{self, blob::Blob},
    failure::Failure,
    ids::{Hash, SeriesId},
    job::JobName,
    path::{OsStrExt as _, OsString, OsStringExt as _, PathBuf},
    record::Layer,
    replicated::{Lease, SnapshotRecord},
};
use repo::{BackupOutcome, BackupRules, RepoContext, RepoError, RepoErrorKind, Snapshot};

use super::{LeasedBackup, sources};
use crate::{
    BackupRequest, Client, ClientConfiguration, policy,
    read::ledger::list_snapshots,
    state::{
        self,
        formats::{ChosenSeries, SeriesChoices},
    },
};

/// The choices that are remembered. The file is written at each backup, so it must stay small.
const CHOICES_MAX: usize = 128;
/// The series of the same sources that are examined, and the others if the backup may have added a source to one.
const SERIES_MAX: usize = 256;
/// The other series that are examined otherwise, in case the policy has extended one to the same sources.
const OTHER_SERIES_MAX: usize = 16;
/// The snapshots of a series without labels in which other exclusions and alternating tags are looked for.
const MEMBERS_MAX: usize = 64;
/// The manifests that are in memory at once. One can list megabytes of sources.
const MANIFESTS_AT_ONCE: usize = 16;

/// A backup's question for its series.
pub(super) struct SeriesQuery {
    backup: NewBackup,
    /// The exclusions, as a manifest describes them.
    excludes: Vec<String>,
    /// Equal for backups that get the same answer.
    digest: Hash,
}

impl SeriesQuery {
    /// The id that is derived from the job and the sources alone.
    pub fn derived_id(&self) -> SeriesId {
        self.backup.derived
    }

    /// Reduces a snapshot to the facts by which a series is chosen. Its note says whether it had exclusions of its own.
    /// For a snapshot of an earlier release, which has no note, that is inferred from the exclusions in its manifest.
    fn to_member(&self, snapshot: &Snapshot) -> SeriesMember {
        let manifest = &snapshot.manifest;
        let note = SeriesNote::of(manifest);
        let exclusions = command_line_exclusions(&manifest.excludes);
        // Earlier releases did not record that `--set` was the origin of an exclusion. If this backup has exclusions of
        // its own, a snapshot with exactly the same list is taken to have had them too.
        let shares_own_exclusions = self.backup.traits.has_own_exclusions() && manifest.excludes == self.excludes;
        let has_own_exclusions = match &note {
            Some(note) => note.has_own_exclusions,
            None => self.backup.origin != SourcesOrigin::Stream && (!exclusions.is_empty() || shares_own_exclusions),
        };
        let traits =
            comparable_traits(self.derived_id(), &manifest.tags, has_own_exclusions.then_some(&exclusions[..]));
        SeriesMember { sequence: snapshot.commit.sequence, traits, note }
    }

    /// Reads one member for each record, in order. It is `None` if the manifest is missing, damaged or invalid.
    async fn read_members(
        &self,
        context: &RepoContext,
        records: &[&SnapshotRecord],
    ) -> Result<Vec<Option<SeriesMember>>, RepoError> {
        let mut members = Vec::new();
        for batch in records.chunks(MANIFESTS_AT_ONCE) {
            let objects: Vec<_> = batch.iter().map(|record| record.commit.object).collect();
            for snapshot_read in repo::load_snapshots(context, &objects).await {
                match snapshot_read {
                    Ok(snapshot) => members.push(Some(self.to_member(&snapshot))),
                    Err(error)
                        if matches!(
                            error.kind,
                            RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Invalid
                        ) =>
                    {
                        members.push(None);
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(members)
    }

    /// Reads as much of the series in `records` as the choice needs.
    async fn read_series(
        &self,
        context: &RepoContext,
        records: &[SnapshotRecord],
    ) -> Result<Vec<KnownSeries>, RepoError> {
        let foreign = self.foreign_series(context, records).await?;
        let examined = self.candidate_series(records, &foreign);
        let newest: Vec<&SnapshotRecord> = examined.iter().map(|records| records[0]).collect();
        let newest = self.read_members(context, &newest).await?;

        let mut all_series = Vec::new();
        for (records, newest) in examined.iter().zip(newest) {
            let mut series = KnownSeries { id: records[0].commit.series, members: newest.into_iter().collect() };
            // Without labels in a note, older snapshots must show which tags and exclusions distinguish backups. The
            // policy's plain backup needs no labels.
            let newest_suffices =
                series.note().is_some() && (self.backup.follows_policy() || !series.labels().is_empty());
            let needs_earlier_members =
                series.members.is_empty() || (series.derived_id() == self.derived_id() && !newest_suffices);
            if needs_earlier_members {
                let earlier = &records[1..records.len().min(MEMBERS_MAX)];
                series.members.extend(self.read_members(context, earlier).await?.into_iter().flatten());
            }
            all_series.push(series);
        }
        Ok(all_series)
    }

    /// The series that were imported from other programs. A series whose backups were all rewritten has only imports too.
    async fn foreign_series(
        &self,
        context: &RepoContext,
        records: &[SnapshotRecord],
    ) -> Result<BTreeSet<SeriesId>, RepoError> {
        let mut only_imports = BTreeMap::new();
        for record in records.iter().filter(|record| record.commit.series.job() == self.derived_id().job()) {
            only_imports.insert(record.commit.series, record.commit.object);
        }
        for backup in records.iter().filter(|record| record.original_time().is_none()) {
            only_imports.remove(&backup.commit.series);
        }

        let mut foreign = BTreeSet::new();
        let (series, objects): (Vec<_>, Vec<_>) = only_imports.into_iter().unzip();
        for (series, objects) in series.chunks(MANIFESTS_AT_ONCE).zip(objects.chunks(MANIFESTS_AT_ONCE)) {
            for (series, snapshot_read) in series.iter().zip(repo::load_snapshots(context, objects).await) {
                match snapshot_read {
                    // A series whose manifest is missing, damaged or invalid counts as foreign, so no backup joins it.
                    Ok(snapshot) if !snapshot.is_foreign() => {}
                    Err(error)
                        if !matches!(
                            error.kind,
                            RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Invalid
                        ) =>
                    {
                        return Err(error);
                    }
                    _ => _ = foreign.insert(*series),
                }
            }
        }
        Ok(foreign)
    }

    /// The complete snapshots of each series that the backup might join, or else its partial ones, the newest first.
    fn candidate_series<'a>(
        &self,
        records: &'a [SnapshotRecord],
        foreign: &BTreeSet<SeriesId>,
    ) -> Vec<Vec<&'a SnapshotRecord>> {
        let derived = self.derived_id();
        let mut by_series = BTreeMap::<SeriesId, Vec<&SnapshotRecord>>::new();
        for record in in_time_order(records).into_iter().rev() {
            if !foreign.contains(&record.commit.series) && record.commit.series.job() == derived.job() {
                by_series.entry(record.commit.series).or_default().push(record);
            }
        }
        let mut all_series: Vec<Vec<&SnapshotRecord>> = by_series.into_values().collect();
        // The derived series and then the most recent ones come first, so that the limits below keep them.
        all_series.sort_by_key(|records| {
            std::cmp::Reverse((records[0].commit.series == derived, records[0].commit.sequence))
        });
        for records in &mut all_series {
            if records.iter().any(|record| record.commit.complete) {
                records.retain(|record| record.commit.complete);
            }
        }

        let (mut related, others): (Vec<_>, Vec<_>) =
            all_series.into_iter().partition(|records| series::is_related(&records[0].commit.series, &derived));
        let others_max = match self.backup.origin {
            SourcesOrigin::Stream => 0,
            _ if self.backup.can_extend() => SERIES_MAX,
            _ => OTHER_SERIES_MAX,
        };
        related.truncate(SERIES_MAX);
        related.extend(others.into_iter().take(others_max));
        related
    }

    /// Checks on disk whether the backup can extend a series that has other sources. It finds the sources of such
    /// series that the backup covers without listing them, and those of its own sources that are missing.
    async fn survey_sources(
        &self,
        context: &RepoContext,
        request: &BackupRequest,
        all_series: &[KnownSeries],
    ) -> SourceSurvey {
        let with_other_sources = all_series.iter().filter(|series| series.derived_id() != self.derived_id());
        let unlisted: Vec<Vec<&Blob>> =
            with_other_sources.filter_map(|series| self.backup.unlisted_sources(series)).collect();
        if unlisted.is_empty() {
            return SourceSurvey::default();
        }
        let mut maybe_reached: BTreeSet<Blob> = unlisted.into_iter().flatten().cloned().collect();
        // The patterns of a command line are relative to each source, so they mean something else in its parent.
        if !command_line_exclusions(&self.excludes).is_empty() {
            maybe_reached.clear();
        }

        let files = context.files.clone();
        let rules = request.rules.clone();
        let paths = request.sources.clone();
        let mut maybe_missing = self.backup.sources.clone();
        let examine = move || {
            maybe_reached.retain(|name| rules.certainly_stores(&*files, &paths, &path_of(name)));
            retain_missing(&mut maybe_missing, &*files, &paths, &rules.missing_sources);
            SourceSurvey { reached: maybe_reached, missing: maybe_missing }
        };
        run_blocking(&*context.blocking, examine).await
    }

    /// Chooses the series. `records` are the client's snapshots in the storage of `context`, oldest first.
    pub async fn choose(
        &self,
        context: &RepoContext,
        request: &BackupRequest,
        records: &[SnapshotRecord],
    ) -> Result<ChosenSeries, RepoError> {
        let all_series = self.read_series(context, records).await?;
        let survey = self.survey_sources(context, request, &all_series).await;
        let SeriesChoice { continued, note } = self.backup.choose_series(&all_series, &survey);

        let id_with_salt = |salt: &str| {
            let mut paths = request.series_paths();
            paths.push(salt.into());
            context.keys.series_id(&paths).in_job(&request.job)
        };
        let used_ids = records.iter().map(|record| record.commit.series).collect();
        let series = continued.unwrap_or_else(|| series::new_id(&note, &used_ids, id_with_salt));
        Ok(ChosenSeries { query_digest: self.digest, series, note })
    }
}

/// The tags and own exclusions of a backup, in the form in which they are compared. The tag of a named job is left out,
/// because all of its snapshots have it.
fn comparable_traits(series: SeriesId, tags: &[String], exclusions: Option<&[String]>) -> BackupTraits {
    let job_tag = JobName::of_snapshot(&series, tags).and_then(|job| job.tag());
    BackupTraits::of(tags.iter().filter(|tag| Some(*tag) != job_tag.as_ref()), exclusions)
}

/// The exclusions of a manifest without those of the policy, which it describes as `[PATH: RULES]`.
fn command_line_exclusions(excludes: &[String]) -> Vec<String> {
    let is_of_policy = |rule: &str| {
        let is_absolute = matches!(rule.as_bytes(), [b'[', b'/' | b'\\', ..] | [b'[', _, b':', ..]);
        is_absolute && rule.contains(": ") && rule.ends_with(']')
    };
    excludes.iter().filter(|rule| !is_of_policy(rule)).cloned().collect()
}

/// Whether `--set` changes which files a backup selects within its sources.
fn overrides_exclusions(configuration: &ClientConfiguration, request: &BackupRequest) -> bool {
    let exclusions = |overrides: &Layer| {
        let layers = configuration.policy.layers_for_run(&request.job, overrides);
        BackupRules { path_rules: policy::path_rules(&layers, |resolved| resolved), ..BackupRules::default() }
            .describe()
    };
    !request.overrides.is_empty()
        && (!policy::override_patterns(&request.overrides).is_empty()
            || exclusions(&request.overrides) != exclusions(&Layer::default()))
}

impl Client {
    /// The question for the series of a request to which the policy has been applied.
    pub(super) fn series_query(
        &self,
        configuration: &ClientConfiguration,
        request: &BackupRequest,
    ) -> Result<SeriesQuery, RepoError> {
        let origin = if request.stream.is_some() {
            SourcesOrigin::Stream
        } else if request.rules.series_names.is_some() && !request.overrides.settings.contains_key("sources") {
            SourcesOrigin::Policy
        } else {
            SourcesOrigin::Paths
        };
        let excludes = request.rules.describe();
        let exclusions = command_line_exclusions(&excludes);
        let has_own_exclusions =
            origin != SourcesOrigin::Stream && (!exclusions.is_empty() || overrides_exclusions(configuration, request));

        let derived = self.derived_series(configuration, request)?;
        let backup = NewBackup {
            derived,
            sources: request.series_paths().iter().map(|path| Blob(path.as_os_str().as_bytes().to_vec())).collect(),
            origin,
            traits: comparable_traits(derived, &request.tags, has_own_exclusions.then_some(&exclusions[..])),
        };
        Ok(SeriesQuery { digest: Hash::of(&codec::encode(&backup)), backup, excludes })
    }
}

impl LeasedBackup<'_> {
    /// The series for which a lease is requested. Before the choice is made, that is the likely one.
    pub(super) fn requested_series(&self) -> SeriesId {
        let remembered = || {
            self.remembered_choices().choices.into_iter().find(|choice| choice.query_digest == self.series_query.digest)
        };
        let chosen = self.chosen_series.get().cloned().or_else(remembered);
        chosen.map_or(self.series_query.derived_id(), |chosen| chosen.series)
    }

    /// Fixes the series for all parts of the backup, unless that is done. Returns whether the lease is for that series.
    pub(super) async fn choose_series(&self, lease: &Lease) -> Result<bool, RepoError> {
        // The importer has sorted its snapshots into series already.
        if self.request.import_origin().is_some() {
            return Ok(true);
        }
        if self.chosen_series.get().is_none() {
            let SeriesChoices { newest_snapshot: newest, choices } = self.remembered_choices();
            let remembered = choices.into_iter().find(|chosen| chosen.query_digest == self.series_query.digest);
            // A commit that this machine does not remember may have changed the answer.
            let is_current = newest == lease.previous;
            let chosen = match remembered {
                Some(chosen) if is_current => chosen,
                _ => {
                    let records =
                        if lease.previous.is_some() { self.list_own_snapshots(lease).await? } else { Vec::new() };
                    let context = self.upload_context(lease, false).await?;
                    let chosen = self.series_query.choose(&context, &self.request, &records).await?;
                    Box::pin(self.warn_of_dated_sources(&context, &records, chosen.series)).await;
                    chosen
                }
            };
            self.chosen_series.get_or_init(|| chosen);
        }
        Ok(self.requested_series() == lease.series)
    }

    /// The request's rules, with what the commit must record about the chosen series.
    pub(super) fn rules_in_series(&self) -> BackupRules {
        let mut rules = self.request.rules.clone();
        if let Some(ChosenSeries { note, .. }) = self.chosen_series.get() {
            rules.has_added_sources = note.is_extended;
            rules.is_by_hand = !note.is_of_policy && note.derived.job().is_none();
            if note.has_own_exclusions {
                rules.policy_revision = None;
            }
            rules.series_extensions = note.clone().extensions();
        }
        rules
    }

    /// Remembers the choice after a commit. A failure only makes the next backup choose again.
    pub(super) async fn remember_series(&self, lease: &Lease, committed: &BackupOutcome) {
        let Some(chosen) = self.chosen_series.get() else { return };
        let add = |remembered: &mut SeriesChoices| {
            if remembered.newest_snapshot != lease.previous {
                remembered.choices.clear();
            }
            remembered.newest_snapshot = Some(committed.snapshot_id);
            // Another kind of backup in this series changes the answer for the earlier kind.
            remembered
                .choices
                .retain(|other| other.series != chosen.series && other.query_digest != chosen.query_digest);
            remembered.choices.push(chosen.clone());
            remembered.choices.drain(..remembered.choices.len().saturating_sub(CHOICES_MAX));
        };
        if let Err(failure) = state::SERIES.change(&self.client.env, add).await {
            tracing::debug!(%failure, "cannot remember the series of this backup");
        }
    }

    fn remembered_choices(&self) -> SeriesChoices {
        state::SERIES.load(&*self.client.env.disk).unwrap_or_default()
    }

    /// The client's snapshots in the storage of a lease, from an orchestrator that has a quorum.
    async fn list_own_snapshots(&self, lease: &Lease) -> Result<Vec<SnapshotRecord>, RepoError> {
        let link = &self.client.link;
        let list = || async {
            let records = list_snapshots(link).await?;
            if link.is_listing_isolated() { Err(Failure::retry("the cluster has no quorum")) } else { Ok(records) }
        };
        let mut records = self.retry(list).await?;
        records
            .retain(|record| record.client == self.client.enrollment.client && record.repository == lease.repository);
        Ok(records)
    }
}

fn path_of(name: &Blob) -> PathBuf {
    PathBuf::from(OsString::from_vec(name.0.clone()))
}

/// Keeps the names of the missing sources: the `paths` that cannot be read, and the `known_missing`. Blocks.
fn retain_missing(names: &mut BTreeSet<Blob>, files: &dyn Files, paths: &[PathBuf], known_missing: &[PathBuf]) {
    let is_denied = |path: &PathBuf| files.directory(path).is_err_and(|error| error.kind() == PermissionDenied);
    let unreadable = paths.iter().filter(|path| files.stat(path).is_err() || is_denied(path));
    let absent: Vec<&PathBuf> = unreadable.chain(known_missing).collect();

    // A path that no source names is the match of a wildcard.
    let is_named = |path: &PathBuf| names.iter().any(|name| sources::series_names_of(path).contains(&path_of(name)));
    let is_match_absent = absent.iter().any(|path| !is_named(path));
    let absent_names: BTreeSet<PathBuf> = absent.into_iter().flat_map(|path| sources::series_names_of(path)).collect();
    names.retain(|name| {
        absent_names.contains(&path_of(name)) || (is_match_absent && sources::is_wildcard_name(&name.0))
    });
}

#[cfg(test)]
#[path = "series_tests.rs"]
mod tests;
