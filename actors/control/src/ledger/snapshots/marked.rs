//! What a snapshot's disposition means: whether it is listed, expired or purged.

use protocol::{
    replicated::{Disposition, Forgotten, ForgottenBy, SnapshotRecord},
    time::UnixMillis,
    wire::ReviewedSnapshot,
};

/// A snapshot with its disposition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarkedSnapshot<'a> {
    /// The snapshot.
    pub record: &'a SnapshotRecord,
    /// Its pin, or the reason why it is forgotten.
    pub disposition: Option<Disposition>,
}

impl<'a> From<&'a ReviewedSnapshot> for MarkedSnapshot<'a> {
    fn from(reviewed: &'a ReviewedSnapshot) -> Self {
        Self { record: &reviewed.record, disposition: reviewed.disposition }
    }
}

impl MarkedSnapshot<'_> {
    /// When and by whom it was forgotten. None if it is listed.
    pub fn forgotten(&self) -> Option<Forgotten> {
        self.disposition?.forgotten().copied()
    }

    /// Whether it is not forgotten.
    pub fn is_listed(&self) -> bool {
        self.forgotten().is_none()
    }

    /// The time of its purge, if it is purged.
    pub fn purged_at(&self) -> Option<UnixMillis> {
        self.forgotten().filter(|forgotten| forgotten.purged.is_some()).map(|forgotten| forgotten.at)
    }
}

/// Whether retention judges a snapshot with this mark: no person has forgotten it, and it is not purged.
pub fn is_judged(disposition: Option<Disposition>) -> bool {
    disposition.as_ref().and_then(Disposition::forgotten).is_none_or(is_expired)
}

/// Whether the policy forgot a snapshot, and can still bring it back.
pub fn is_expired(forgotten: &Forgotten) -> bool {
    matches!(forgotten.by, ForgottenBy::Policy(_)) && forgotten.purged.is_none()
}
