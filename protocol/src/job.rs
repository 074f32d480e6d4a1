//! The names of a machine's jobs, and the mark that ties a series to its job.
//!
//! Invariant: the job is a part of the series id, which the client signs with each commit. So it survives a rebuild, and
//! nobody can move a snapshot to a job with a shorter retention.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{ids::SeriesId, limits};

const MAIN: &str = "main";
/// The prefix of the tag that names a snapshot's job.
const TAG_PREFIX: &str = "job:";
/// The first bytes of the id of each series that belongs to a named job.
const MARKER: [u8; 4] = *b"\xa7JOB";

/// The name of a job. The default is `main`, the job of a machine's plain settings.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct JobName(String);

/// The hash of a named job's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JobId(pub [u8; 4]);

impl JobName {
    /// The job of a machine's plain settings.
    pub fn main() -> Self {
        Self(MAIN.into())
    }

    /// Whether this is the job of a machine's plain settings.
    pub fn is_main(&self) -> bool {
        self.0 == MAIN
    }

    /// The name as text. It needs no quoting in a shell.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The mark that the job's series have. Those of `main` have none.
    pub fn id(&self) -> Option<JobId> {
        let [a, b, c, d, ..] = blake3::derive_key("nuthatch v2 job name", self.0.as_bytes());
        (!self.is_main()).then_some(JobId([a, b, c, d]))
    }

    /// The tag that the job's snapshots have. Those of `main` have none.
    pub fn tag(&self) -> Option<String> {
        (!self.is_main()).then(|| format!("{TAG_PREFIX}{self}"))
    }

    /// The named job of a snapshot. A tag counts only if the series confirms it, because a user can write any tag.
    pub fn of_snapshot(series: &SeriesId, tags: &[String]) -> Option<Self> {
        let id = series.job()?;
        let mut names = tags.iter().filter_map(|tag| tag.strip_prefix(TAG_PREFIX)?.parse::<Self>().ok());
        names.find(|name| name.id() == Some(id))
    }
}

impl Default for JobName {
    fn default() -> Self {
        Self::main()
    }
}

impl fmt::Display for JobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for JobName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        let starts_well = text.starts_with(|first: char| first.is_ascii_alphanumeric());
        if starts_well && text.len() <= limits::JOB_NAME_BYTES_MAX && text.bytes().all(is_allowed) {
            return Ok(Self(text.into()));
        }
        Err(format!(
            "a job's name has up to {} lower-case letters, digits, - and _, and begins with a letter or a digit",
            limits::JOB_NAME_BYTES_MAX
        ))
    }
}

impl TryFrom<String> for JobName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl SeriesId {
    /// The named job to which the series belongs. None means `main`.
    pub fn job(&self) -> Option<JobId> {
        let [m0, m1, m2, m3, a, b, c, d, ..] = self.0;
        ([m0, m1, m2, m3] == MARKER).then_some(JobId([a, b, c, d]))
    }

    /// The series of the same sources in a job. For `main`, that is this one.
    pub fn in_job(mut self, job: &JobName) -> Self {
        if let Some(id) = job.id() {
            self.0[..4].copy_from_slice(&MARKER);
            self.0[4..8].copy_from_slice(&id.0);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_keeps_its_job_and_main_keeps_its_id() {
        let plain = SeriesId([7; 16]);
        let db: JobName = "db".parse().unwrap();
        assert_eq!(plain.in_job(&JobName::main()), plain);
        assert_eq!(plain.job(), None);
        assert_eq!(plain.in_job(&db).job(), db.id());
        assert_eq!(plain.in_job(&db).to_string(), "a74a4f42b62baef60707070707070707");
    }

    #[test]
    fn tag_names_a_job_only_in_a_series_of_that_job() {
        let db: JobName = "db".parse().unwrap();
        let tags = ["job:other".to_owned(), db.tag().unwrap()];
        assert_eq!(JobName::of_snapshot(&SeriesId([7; 16]), &tags), None);
        assert_eq!(JobName::of_snapshot(&SeriesId([7; 16]).in_job(&db), &tags), Some(db));
    }

    #[test]
    fn names_that_need_quoting_are_refused_also_on_the_wire() {
        for text in ["", "-db", "DB", "a b", "a@b", "a.b", "é", &"x".repeat(33)] {
            assert!(text.parse::<JobName>().is_err(), "{text}");
            assert!(crate::codec::decode::<JobName>("name", &crate::codec::encode(&text)).is_err(), "{text}");
        }
    }
}
