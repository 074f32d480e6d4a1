//! The gauge of a storage's space, and the state of its copies.

use askama::Template;
use control::{cluster_health::space, copies, locks};
use node_host::human;
use protocol::{
    replicated::CopyProgress,
    time::UnixMillis,
    wire::{LocationStatus, StorageCopies, StorageHealth},
};

use crate::fleet::widgets::{Badge, Moment, shown, tone};

/// The used share of a storage, with the forecast.
#[derive(Template)]
#[template(path = "fleet/gauge.html")]
pub(crate) struct Gauge {
    tone: &'static str,
    figure: String,
    percent: Option<u64>,
    summary: String,
    /// A sentence for each location that renews its locks.
    locks: Vec<String>,
}

impl Gauge {
    pub(crate) fn new(storage: &StorageHealth, now: UnixMillis) -> Self {
        let locked = storage.locks().into_iter();
        Self {
            locks: locked.map(|(name, status)| locks::sentence(&shown(&name), &status, now, human::time)).collect(),
            tone: space::severity(storage).map_or("info", tone),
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
        && let Some(forecast) = space::forecast(&disk)
    {
        summary += &format!("; {forecast}");
    }
    summary
}

/// The two cards about one storage on the fleet page.
pub(crate) struct StorageCards {
    pub(crate) name: String,
    pub(crate) repository: String,
    pub(crate) gauge: Gauge,
    /// The name and the age of each copy.
    pub(crate) copies: Vec<(String, Moment)>,
}

impl StorageCards {
    pub(crate) fn new(storage: &StorageHealth, now: UnixMillis) -> Self {
        let copies = storage.copies.iter().map(|(name, at)| (shown(name), Moment::or(*at, now, "Incomplete")));
        Self {
            name: shown(&storage.name),
            repository: storage.repository.to_string(),
            gauge: Gauge::new(storage, now),
            copies: copies.collect(),
        }
    }
}

/// One copy on the storage page.
pub(crate) struct CopyRow {
    pub(crate) name: String,
    pub(crate) url: String,
    pub(crate) badge: Badge,
    pub(crate) age: Moment,
    pub(crate) size: String,
    pub(crate) checked: Moment,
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
            (None, Some(error)) => shown(&format!("Since {}: {}", human::time(error.since), error.message)),
            (None, None) => String::new(),
        };
        Self {
            name: shown(&copy.name),
            url: shown(&copy.settings.remote().unwrap_or_else(|| copy.url.clone())),
            badge: copy_badge(copy, now),
            age: Moment::or(copies::complete_as_of(state), now, "–"),
            size: state.round.map_or_else(|| "–".into(), |round| human::bytes(round.stored)),
            checked: Moment::or(state.sweep.as_ref().map(|sweep| sweep.at), now, "not yet"),
            remark,
            percent: progress.map(|progress| progress.bytes.saturating_mul(100) / progress.bytes_total),
        }
    }
}

/// The most urgent fact about a copy.
fn copy_badge(copy: &LocationStatus, now: UnixMillis) -> Badge {
    let state = &copy.state;
    if state.sweep.as_ref().is_some_and(|sweep| sweep.problem.is_some()) {
        Badge::new("warning", "check failed")
    } else if copies::is_late(copy, now) {
        Badge::new("warning", "late")
    } else if copy.settings.has_write_cache() {
        Badge::new("warning", "write cache")
    } else if let Some(progress) = &state.progress {
        Badge::new("info", progress.phase.name())
    } else if copies::is_incomplete(state) {
        Badge::new("warning", "incomplete")
    } else if state.error.is_some() && copy.settings.is_disk() {
        Badge::new("neutral", "offline")
    } else if state.error.is_some() {
        Badge::new("warning", "retrying")
    } else {
        match state.round {
            Some(round) if round.stored == 0 => Badge::new("neutral", "empty"),
            Some(_) => Badge::new("good", "complete"),
            None => Badge::new("info", "starting"),
        }
    }
}

fn progress_text(progress: &CopyProgress) -> String {
    let mut text = format!("{} of {}", human::bytes(progress.bytes), human::bytes(progress.bytes_total));
    if let Some(seconds) = progress.remaining_secs() {
        text += &format!(", about {} left", human::roughly(seconds.saturating_mul(1000)));
    }
    text
}
