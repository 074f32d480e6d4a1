//! The check that every restore makes before it writes: whether its files fit on the disks of its target.
//!
//! A user can override its refusal, because a file system that compresses holds more than it reports.

use control::units::{SizeRounding, rounded_size};
use repo::{CancellationToken, DiskNeed, RestoreListener, SpaceNeeds, SpacePrecision};

use super::{PreparedRestore, RestoreRequest, SnapshotReader};

/// The parts of a restore, ready to be measured without their reader.
pub struct SpaceCheck(Vec<PreparedRestore>);

impl SpaceCheck {
    /// Leaves out a part that cannot be read, because the restore reports that.
    #[env::boxed]
    pub async fn new(reader: &mut dyn SnapshotReader, requests: &[RestoreRequest]) -> Self {
        let mut parts = Vec::new();
        for request in requests {
            let mut request = request.clone();
            // A dry run publishes no progress.
            request.options.dry_run = Some(RestoreListener::new(|_, _| {}));
            parts.extend(PreparedRestore::new(reader, request, CancellationToken::new()).await.ok());
        }
        Self(parts)
    }

    /// The space that the restore needs on each file system.
    #[env::boxed]
    pub async fn needs(&self, precision: SpacePrecision) -> SpaceNeeds {
        let mut needs = SpaceNeeds::default();
        for part in &self.0 {
            part.add_space(&mut needs, precision).await;
        }
        needs
    }

    /// Says which disks are too small, if any is. The text has paths, which the caller must escape.
    #[env::boxed]
    pub async fn shortage(&self) -> Option<String> {
        Self::shortage_in(&self.needs(SpacePrecision::Rough).await)?;
        Self::shortage_in(&self.needs(SpacePrecision::Exact).await)
    }

    /// The same for needs that are known.
    pub fn shortage_in(needs: &SpaceNeeds) -> Option<String> {
        let size = |bytes| rounded_size(bytes, SizeRounding::ThreeDigits);
        let sentence = |disk: &DiskNeed| {
            format!(
                "The disk of {} is too small: the restore needs {}, and {} is free.",
                disk.path.display(),
                size(disk.needed_bytes()),
                size(disk.free_bytes)
            )
        };
        let sentences: Vec<String> = needs.disks().filter(|disk| disk.is_short()).map(sentence).collect();
        (!sentences.is_empty()).then(|| sentences.join(" "))
    }
}
