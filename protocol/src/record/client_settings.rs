//! Decisions of an admin about one client: a silence of its alerts, retention for its imports, and released holds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::{Extensible, Extensions},
    ids::{ClientId, LeaseId, SeriesId},
    limits,
    time::UnixMillis,
};

/// Holds back the alerts about one client for a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// The client.
    pub client: ClientId,
    /// The end of the silence. A record with 0 ends an earlier silence.
    pub until: UnixMillis,
    /// The reason, for people. It may be empty.
    pub reason: String,
    /// Extension fields.
    pub more: Extensions,
}

/// Lets the retention policy apply to the imported snapshots that an admin has previewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedImports {
    /// The client.
    pub client: ClientId,
    /// The lease of the last import in the preview. Imports under later leases are not accepted.
    pub through: LeaseId,
    /// Extension fields.
    pub more: Extensions,
}

/// Releases the holds that an admin has previewed.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct ReleasedHolds {
    /// The client.
    pub client: ClientId,
    /// The lease of the last snapshot in the preview. Holds that later snapshots cause are not released.
    pub through: LeaseId,
    /// The series that were released by themselves, each with a later lease than `through`.
    #[tag(2)]
    pub series: BTreeMap<SeriesId, LeaseId>,
    /// The other extensions.
    pub more: Extensions,
}

impl ReleasedHolds {
    /// A record that releases nothing.
    pub fn none(client: ClientId) -> Self {
        Self {
            client,
            through: LeaseId { incarnation: 0, index: 0 },
            series: BTreeMap::new(),
            more: Extensions::default(),
        }
    }

    /// Adds a release of one series, or of all. Beyond the limit, the oldest release of a single series is dropped.
    pub fn with_release(mut self, series: Option<SeriesId>, through: LeaseId) -> Self {
        let by_series = &mut self.series;
        let released = match series {
            Some(series) => by_series.entry(series).or_insert(through),
            None => &mut self.through,
        };
        *released = through.max(*released);

        by_series.retain(|_, lease| *lease > self.through);
        if by_series.len() > limits::RELEASED_SERIES_MAX {
            let oldest = by_series.values().min().copied();
            by_series.retain(|_, lease| Some(*lease) > oldest);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_of_series_add_up_to_a_limit_and_end_in_a_release_of_all() {
        let lease = |number: u8| LeaseId { incarnation: 1, index: number.into() };
        let series = |number: u8| SeriesId([number; 16]);
        let mut released = ReleasedHolds::none(ClientId([1; 16])).with_release(None, lease(1));
        for number in 2..200 {
            released = released.with_release(Some(series(number)), lease(number));
        }
        assert_eq!(released.through, lease(1));
        assert_eq!(released.series.len(), limits::RELEASED_SERIES_MAX);
        assert_eq!(released.series[&series(199)], lease(199));

        let all = released.with_release(None, lease(199));
        assert_eq!(all, ReleasedHolds { through: lease(199), ..ReleasedHolds::none(all.client) });
    }
}
