//! The gauge of a storage's space.

use askama::Template;
use control::{cluster_health::space, locks};
use node_host::human;
use protocol::{time::UnixMillis, wire::StorageHealth};

use super::copies::CopyRow;
use crate::fleet::{
    cluster::health::ClusterHealth,
    widgets::{safe_text, severity_tone},
};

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
        let locked = storage.locks.iter();
        Self {
            locks: locked.map(|(name, status)| locks::sentence(&safe_text(name), status, now, human::time)).collect(),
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
    pub(crate) copies: Vec<CopyRow>,
}

impl StorageCards {
    pub(crate) fn all(cluster: &ClusterHealth, now: UnixMillis) -> Vec<Self> {
        let cards = |storage: &StorageHealth| {
            let locations = cluster.copies.iter().find(|copies| copies.repository == storage.repository);
            Self {
                name: safe_text(&storage.name),
                repository: storage.repository.to_string(),
                gauge: SpaceGauge::new(storage, now),
                copies: locations.map(|locations| CopyRow::all(locations, Some(storage), now)).unwrap_or_default(),
            }
        };
        cluster.storages.iter().map(cards).collect()
    }
}
