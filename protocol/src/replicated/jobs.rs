//! The part of a client's report that describes each of its jobs.

use serde::{Deserialize, Serialize};

use super::{Cause, Run};
use crate::{ids::SeriesId, job::JobId, time::UnixMillis};

/// The runs of one job. Times are by the client's clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobReport {
    /// The job. None means `main`, whose last run is also the `backup` of the report.
    pub job: Option<JobId>,
    /// Its last run.
    pub backup: Option<Run>,
    /// The time of its next run.
    pub next_run: Option<UnixMillis>,
    /// The reason why a due run has not started.
    pub waits: Option<Cause>,
    /// The start of the first of its runs that have failed in a row.
    pub failing_since: Option<UnixMillis>,
    /// The series of the last snapshot that one of its runs has stored.
    pub series: Option<SeriesId>,
    /// The number of files that changed while its last run read them.
    pub torn_files: u64,
}

impl Cause {
    /// The path in `wait_for` is missing, or is an empty directory.
    pub const WAITS_FOR_PATH: Self = Self(60);
    /// The machine's policy has no job of the name that an order gives, or that job has no sources.
    pub const NO_SUCH_JOB: Self = Self(61);
}
