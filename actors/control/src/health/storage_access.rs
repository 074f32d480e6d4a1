//! Warns of the two things that end the access to a working storage on a fixed date: its server's TLS certificate, and
//! a temporary credential. It also reports a copy that refuses its role.

use std::ops::Range;

use protocol::{
    record::Storage,
    replicated::{HealthIssue, Severity},
    time::UnixMillis,
};

use crate::{
    advice::sentences::OutageCause,
    problem::storages::{self, NamedLocation},
};

/// The time before a certificate's end from which it is reported.
const NOTICE_MS: u64 = 21 * 86_400_000;
/// The report is a warning only in this last fraction of a certificate's life. ACME clients renew when a third is left,
/// so a short-lived certificate whose renewal works never causes a warning.
const LAST_PART_DIVISOR: u64 = 4;

/// An orchestrator's knowledge of its access to one location of a storage.
#[derive(Debug, Clone)]
pub struct LocationAccess<'a> {
    /// The name of the storage.
    pub storage: &'a str,
    /// The location's name and address.
    pub location: &'a Storage,
    /// Whether the location is the primary, and not a copy.
    pub is_primary: bool,
    /// The validity of the certificate that the server presented last.
    pub certificate: Option<Range<UnixMillis>>,
    /// Whether the credential has a session token.
    pub is_credential_temporary: bool,
    /// The cause, if the last request has failed.
    pub outage: Option<OutageCause>,
}

impl LocationAccess<'_> {
    /// The location's issues, each with the name under which it is alerted.
    pub fn issues(&self, now: UnixMillis) -> Vec<(String, HealthIssue)> {
        let about =
            if self.is_primary { self.storage.to_owned() } else { format!("{}/{}", self.storage, self.location.name) };
        let issues = [self.certificate_issue(now), self.credential_issue(), self.role_issue()];
        issues.into_iter().flatten().map(|issue| (about.clone(), issue)).collect()
    }

    fn subject(&self) -> NamedLocation<'_> {
        if self.is_primary { NamedLocation::Primary(self.storage) } else { NamedLocation::Copy(&self.location.name) }
    }

    /// The issue of a certificate that ends within `NOTICE_MS`. It is only a note until the last part of its life.
    fn certificate_issue(&self, now: UnixMillis) -> Option<HealthIssue> {
        let Range { start, end } = self.certificate.clone()?;
        let left_ms = end.millis_since(now);
        if left_ms > NOTICE_MS {
            return None;
        }
        let is_due = left_ms <= end.millis_since(start) / LAST_PART_DIVISOR;
        let severity = if is_due { Severity::Warning } else { Severity::Info };
        Some(storages::certificate_ends(self.subject(), &self.location.endpoint, end, severity))
    }

    fn credential_issue(&self) -> Option<HealthIssue> {
        self.is_credential_temporary.then(|| storages::temporary_credential(self.subject(), self.location))
    }

    /// A primary that refuses its role is reported as unreachable instead.
    fn role_issue(&self) -> Option<HealthIssue> {
        let is_refused = !self.is_primary && self.outage == Some(OutageCause::RoleRefused);
        is_refused.then(|| storages::copy_refuses_role(&self.location.name))
    }
}

#[cfg(test)]
mod tests {
    use protocol::ids::RepositoryId;

    use super::*;

    fn location() -> Storage {
        Storage {
            repository: RepositoryId([1; 16]),
            name: "far".into(),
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
        }
    }

    fn of_primary(location: &Storage) -> LocationAccess<'_> {
        LocationAccess {
            storage: "main",
            location,
            is_primary: true,
            certificate: None,
            is_credential_temporary: false,
            outage: None,
        }
    }

    #[test]
    fn a_certificate_is_a_warning_only_once_its_renewal_is_overdue() {
        let location = location();
        let severity = |life_days: u32, day: u32| {
            let certificate = Some(UnixMillis(0)..UnixMillis::of_day(life_days));
            let issues = LocationAccess { certificate, ..of_primary(&location) }.issues(UnixMillis::of_day(day));
            issues.first().map(|(_, issue)| issue.severity)
        };
        assert_eq!(severity(90, 68), None);
        assert_eq!(severity(90, 69), Some(Severity::Warning));
        assert_eq!(severity(90, 91), Some(Severity::Warning));
        assert_eq!(severity(6, 4), Some(Severity::Info));
        assert_eq!(severity(6, 5), Some(Severity::Warning));
    }

    #[test]
    fn a_temporary_credential_is_replaced_by_the_command_for_its_location() {
        let location = location();
        assert_eq!(of_primary(&location).issues(UnixMillis(0)), []);
        for (is_primary, about, command) in
            [(true, "main", "storage add main --adopt"), (false, "main/far", "storage copy add far --adopt")]
        {
            let access = LocationAccess { is_primary, is_credential_temporary: true, ..of_primary(&location) };
            let (name, issue) = access.issues(UnixMillis(0)).remove(0);
            assert_eq!(name, about);
            assert!(issue.advice.contains(command), "{issue:?}");
        }
    }
}
