//! The health checks that every location of a storage gets, whether it is the primary or a copy.
//!
//! Invariant: an issue of a copy is at most a warning, because backups do not depend on a copy.

use protocol::{
    record::Location,
    replicated::{DeleteProtection, HealthIssue, LocationState, Severity},
    time::UnixMillis,
    wire::StorageSpace,
};

use super::space::{self, SpaceReading};
use crate::{
    advice::sentences,
    health::issues,
    problem::{self, storages::NamedLocation},
};

/// The last answers of a location to an orchestrator. They stand while the location is offline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocationFindings {
    /// Its space.
    pub space: SpaceReading,
    /// The description of a lifecycle rule that deletes its live objects.
    pub lifecycle_rule: Option<String>,
    /// Whether it is a copy that answers, but no longer holds the repository.
    pub is_emptied: bool,
    /// The end of the last round before the copy was emptied, until the copy has been filled or restored.
    pub lost_round_end: Option<UnixMillis>,
}

impl LocationFindings {
    /// Whether the objects that the copy's last complete round left there are gone.
    pub fn has_lost_round(&self, state: &LocationState) -> bool {
        state.round.is_some_and(|round| Some(round.ended) == self.lost_round_end)
    }
}

/// The inputs of one location's checks.
pub(super) struct LocationFacts<'a> {
    /// The name of the storage.
    pub storage_name: &'a str,
    pub location: &'a Location,
    pub is_primary: bool,
    pub state: &'a LocationState,
    pub findings: &'a LocationFindings,
    pub space: Option<StorageSpace>,
    /// The size of the repository.
    pub stored_bytes: u64,
}

impl LocationFacts<'_> {
    /// The location's issues, each with the name under which it is alerted.
    pub fn issues(&self) -> Vec<(String, HealthIssue)> {
        let about = if self.is_primary {
            self.storage_name.to_owned()
        } else {
            format!("{}/{}", self.storage_name, self.name())
        };
        let issues = [
            self.emptied_issue(),
            self.full_issue().or_else(|| self.shortage_issue()),
            self.lifecycle_issue(),
            self.instant_deletion_issue(),
        ];
        issues.into_iter().flatten().map(|issue| (about.clone(), issue)).collect()
    }

    fn name(&self) -> &str {
        &self.location.storage.name
    }

    fn subject(&self) -> NamedLocation<'_> {
        if self.is_primary { NamedLocation::Primary(self.storage_name) } else { NamedLocation::Copy(self.name()) }
    }

    /// The issue of a copy that no longer holds the repository. A primary in that state is reported as unreachable.
    fn emptied_issue(&self) -> Option<HealthIssue> {
        let is_built_in = self.findings.space.disk.is_some();
        self.findings.is_emptied.then(|| problem::copies::emptied(self.location, is_built_in))
    }

    /// The issue of a copy that is full. A full primary is reported from the leader's fresher list instead, which also
    /// has the buckets that refuse uploads.
    fn full_issue(&self) -> Option<HealthIssue> {
        // A bucket shows that it is full only by refusing an upload.
        let error = self.state.error.as_ref();
        let has_refused = error.is_some_and(|error| sentences::is_copy_full(self.name(), &error.message));
        if self.is_primary || !(self.findings.space.is_full || has_refused) {
            return None;
        }
        Some(problem::copies::full(self.name()))
    }

    /// The issue of a location that is short of space but still accepts uploads.
    fn shortage_issue(&self) -> Option<HealthIssue> {
        if self.findings.space.is_full {
            return None;
        }
        let space = self.space?;
        let is_used_up = space::shortage_severity(&space, self.stored_bytes)? == Severity::Critical;
        let ample = space::ample_capacity(&space, self.stored_bytes);
        Some(problem::storages::short_of_space(self.subject(), &space, is_used_up, ample))
    }

    fn lifecycle_issue(&self) -> Option<HealthIssue> {
        let rule = self.findings.lifecycle_rule.as_ref()?;
        if self.is_primary {
            return Some(issues::expiring_objects(self.storage_name, rule));
        }
        Some(problem::copies::expiring(self.name(), rule))
    }

    /// The issue of a copy whose credential can destroy an object at once. A primary is instead tested by each prune
    /// run, which then stops.
    fn instant_deletion_issue(&self) -> Option<HealthIssue> {
        if self.is_primary {
            return None;
        }
        let Some(DeleteProtection::Immediate(why)) = &self.state.protection else { return None };
        Some(problem::copies::deletes_at_once(self.name(), why))
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::RepositoryId,
        record::{LocationSettings, Storage},
        replicated::{CopyError, CopyRound, IssueKind},
    };

    use super::*;
    use crate::copies;

    /// The issues of a location that holds 900 bytes.
    fn issues(is_primary: bool, findings: &LocationFindings, state: &LocationState) -> Vec<(String, HealthIssue)> {
        let storage = Storage {
            repository: RepositoryId([1; 16]),
            name: "off site".into(),
            endpoint: "https://s3.example.org".into(),
            region: "north".into(),
            bucket: "backups".into(),
            prefix: "home".into(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            credential: Default::default(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
        };
        let location = &Location { slot: 1, storage, settings: LocationSettings::default(), since: UnixMillis(0) };
        let space = space::effective_space(findings.space, None, 900, None);
        LocationFacts { storage_name: "main", location, is_primary, state, findings, space, stored_bytes: 900 }.issues()
    }

    #[test]
    fn a_copy_gets_the_checks_of_a_primary_as_warnings() {
        let reading = SpaceReading { disk: Some((1000, 100)), is_full: false };
        let findings =
            LocationFindings { space: reading, lifecycle_rule: Some("A rule.".into()), ..LocationFindings::default() };
        let summary = |is_primary| -> Vec<String> {
            let found = issues(is_primary, &findings, &LocationState::default());
            found.iter().map(|(about, issue)| format!("{about} {} {}", issue.kind, issue.severity.name())).collect()
        };
        assert_eq!(summary(true), ["main storage_low warning", "main lifecycle critical"]);
        assert_eq!(summary(false), ["main/off site storage_low warning", "main/off site lifecycle warning"]);
    }

    #[test]
    fn a_full_copy_has_one_warning_that_names_its_cure() {
        let findings = LocationFindings {
            space: SpaceReading { disk: Some((1000, 10)), is_full: true },
            ..LocationFindings::default()
        };
        let [(_, issue)] = &issues(false, &findings, &LocationState::default())[..] else { panic!("not one issue") };
        assert_eq!((&issue.kind, issue.severity), (&IssueKind::StorageFull, Severity::Warning));
        assert!(issue.advice.contains("`nuthatch storage copy free 'off site'`"), "{issue:?}");
    }

    #[test]
    fn a_bucket_is_full_once_it_has_refused_a_round() {
        let error = Some(CopyError { since: UnixMillis(0), message: copies::full::message("off site") });
        let found = issues(false, &LocationFindings::default(), &LocationState { error, ..LocationState::default() });
        assert_eq!(found[0].1.kind, IssueKind::StorageFull);
    }

    #[test]
    fn an_emptied_bucket_is_undeleted_before_it_is_filled_again() {
        let findings = LocationFindings { is_emptied: true, ..LocationFindings::default() };
        let advice = issues(false, &findings, &LocationState::default()).remove(0).1.advice;
        let undelete = advice.find("storage undelete 'off site' --since").unwrap();
        let adopt = advice.find("--adopt --endpoint https://s3.example.org/backups/home --region north").unwrap();
        assert!(undelete < adopt, "{advice}");
    }

    #[test]
    fn a_later_round_replaces_the_lost_one() {
        let findings = LocationFindings { lost_round_end: Some(UnixMillis(5)), ..LocationFindings::default() };
        let after_round = |ended| LocationState {
            round: Some(CopyRound { ended: UnixMillis(ended), ..CopyRound::default() }),
            ..LocationState::default()
        };
        assert!(findings.has_lost_round(&after_round(5)));
        assert!(!findings.has_lost_round(&after_round(6)));
    }
}
