//! The gauge of a storage's space, and the state of its copies.

use askama::Template;
use control::{cluster_health::space, copies, locks};
use node_host::human;
use protocol::{
    replicated::CopyProgress,
    time::UnixMillis,
    wire::{LocationStatus, StorageCopies, StorageHealth},
};

use crate::fleet::widgets::{RelativeTime, StatusBadge, safe_text, severity_tone};

/// The used share of a storage, with the forecast.
#[derive(Template)]
#[template(path = "fleet/gauge.html")]
pub(crate) struct SpaceGauge {
    tone: &'static str,
    figure: String,
    percent: Option<u64>,
    summary: String,
    /// A sentence for each location that renews its locks.
    locks: Vec<String>,
}

impl SpaceGauge {
    pub(crate) fn new(storage: &StorageHealth, now: UnixMillis) -> Self {
        let locked = storage.locks().into_iter();
        Self {
            locks: locked.map(|(name, status)| locks::sentence(&safe_text(&name), &status, now, human::time)).collect(),
            tone: space::severity(storage).map_or("info", severity_tone),
            figure: match storage.space {
                _ if storage.is_full => "Full".into(),
                Some(space) => format!("{} free", human::bytes(space.free)),
                None => format!("{} stored", human::bytes(storage.stored)),
            },
            percent: storage.space.map(|space| space.percent_used()),
            summary: space_summary(storage),
        }
    }
}

fn space_summary(storage: &StorageHealth) -> String {
    let Some(disk) = storage.space else { return "Its capacity is unknown.".into() };
    let mut summary = format!("{}% of {} used", disk.percent_used(), human::bytes(disk.capacity));
    if disk.free > 0
        && let Some(forecast) = space::forecast_phrase(&disk)
    {
        summary += &format!("; {forecast}");
    }
    summary
}

/// The two cards about one storage on the fleet page.
pub(crate) struct StorageCards {
    pub(crate) name: String,
    pub(crate) repository: String,
    pub(crate) gauge: SpaceGauge,
    /// The name and the age of each copy.
    pub(crate) copies: Vec<(String, RelativeTime)>,
}

impl StorageCards {
    pub(crate) fn new(storage: &StorageHealth, now: UnixMillis) -> Self {
        let copies = storage.copies.iter().map(|(name, at)| {
            let placeholder = if storage.incomplete_copy(name).is_some() { "Incomplete" } else { "Unknown" };
            (safe_text(name), RelativeTime::or_placeholder(*at, now, placeholder))
        });
        Self {
            name: safe_text(&storage.name),
            repository: storage.repository.to_string(),
            gauge: SpaceGauge::new(storage, now),
            copies: copies.collect(),
        }
    }
}

/// One copy on the storage page.
pub(crate) struct CopyRow {
    pub(crate) name: String,
    pub(crate) url: String,
    pub(crate) badge: StatusBadge,
    pub(crate) age: RelativeTime,
    pub(crate) size: String,
    pub(crate) checked: RelativeTime,
    /// The present work, or the reason why the last round failed.
    pub(crate) remark: String,
    pub(crate) percent: Option<u64>,
}

impl CopyRow {
    pub(crate) fn all(storage: &StorageCopies, now: UnixMillis) -> Vec<Self> {
        storage.copies.iter().map(|copy| Self::new(copy, now)).collect()
    }

    fn new(copy: &LocationStatus, now: UnixMillis) -> Self {
        let state = &copy.state;
        let progress = state.progress.filter(|progress| progress.bytes_total > 0);
        let remark = match (&progress, &state.error) {
            (Some(progress), _) => progress_text(progress),
            (None, Some(error)) => safe_text(&format!("Since {}: {}", human::time(error.since), error.message)),
            (None, None) => String::new(),
        };
        Self {
            name: safe_text(&copy.name),
            url: safe_text(&copy.settings.remote().unwrap_or_else(|| copy.url.clone())),
            badge: copy_badge(copy, now),
            age: RelativeTime::or_placeholder(copies::complete_as_of(state), now, "–"),
            size: state.round.map_or_else(|| "–".into(), |round| human::bytes(round.stored)),
            checked: RelativeTime::or_placeholder(state.sweep.as_ref().map(|sweep| sweep.at), now, "not yet"),
            remark,
            percent: progress.map(|progress| progress.bytes.saturating_mul(100) / progress.bytes_total),
        }
    }
}

/// The most urgent fact about a copy.
fn copy_badge(copy: &LocationStatus, now: UnixMillis) -> StatusBadge {
    let state = &copy.state;
    if state.sweep.as_ref().is_some_and(|sweep| sweep.problem.is_some()) {
        StatusBadge::new("warning", "check failed")
    } else if copies::is_late(copy, now) {
        StatusBadge::new("warning", "late")
    } else if copy.settings.has_write_cache() {
        StatusBadge::new("warning", "write cache")
    } else if let Some(progress) = &state.progress {
        StatusBadge::new("info", progress.phase.name())
    } else if copies::is_incomplete(state) {
        StatusBadge::new("warning", "incomplete")
    } else if state.error.is_some() && copy.settings.is_disk() {
        StatusBadge::new("neutral", "offline")
    } else if state.error.is_some() {
        StatusBadge::new("warning", "retrying")
    } else {
        match state.round {
            Some(round) if round.stored == 0 => StatusBadge::new("neutral", "empty"),
            Some(_) => StatusBadge::new("good", "complete"),
            None => StatusBadge::new("info", "starting"),
        }
    }
}

fn progress_text(progress: &CopyProgress) -> String {
    let mut text = format!("{} of {}", human::bytes(progress.bytes), human::bytes(progress.bytes_total));
    if let Some(seconds) = progress.remaining_secs() {
        text += &format!(", about {} left", human::rough_duration(seconds.saturating_mul(1000)));
    }
    text
}
