//! The sources that change from day to day, and where they lie.

use std::path::PathBuf;

use benches::error::BenchError;

use super::{image, postgres, sqlite};

/// The tree of the first backup, and the one that replaces it.
pub const LINUX_VERSIONS: [&str; 2] = ["6.1", "6.12"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Source {
    /// The directory of a stopped PostgreSQL server, with 300 transactions of pgbench a day.
    Postgres,
    /// The plain dump of that database.
    Dump,
    /// That dump, compressed with gzip.
    Gzip,
    /// An SQLite file with 600,000 texts, with 2,000 new rows and 200 edits a day.
    Sqlite,
    /// An ext4 image with Debian, in which a package is installed each day.
    Image,
    /// The source of Linux 6.1, which that of 6.12 replaces on the only day.
    Linux,
}

impl Source {
    /// The sources in which a day changes a few scattered places.
    pub const DATABASES: [Self; 3] = [Self::Postgres, Self::Dump, Self::Sqlite];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Dump => "dump",
            Self::Gzip => "gzip",
            Self::Sqlite => "sqlite",
            Self::Image => "image",
            Self::Linux => "linux",
        }
    }

    /// The last day for which it has a change. The first backup is day 0.
    pub const fn last_day(self) -> u32 {
        match self {
            Self::Image => image::PACKAGES.len() as u32,
            Self::Linux => LINUX_VERSIONS.len() as u32 - 1,
            _ => u32::MAX,
        }
    }
}

/// The directory of all sources, and the sizes of the databases and of their changes.
pub struct Workload {
    pub root: PathBuf,
    pub scale: f64,
    /// The factor of the daily changes.
    pub changes: u32,
}

impl Workload {
    /// The directory that is backed up.
    pub fn path(&self, source: Source) -> PathBuf {
        self.root.join(source.name())
    }

    /// Makes the databases and dumps among `sources` on day 0, and changes them on a later day.
    pub fn advance_databases(&self, sources: &[Source], day: u32) -> Result<(), BenchError> {
        if [Source::Postgres, Source::Dump, Source::Gzip].iter().any(|source| sources.contains(source)) {
            postgres::advance(self, day)?;
        }
        if sources.contains(&Source::Gzip) {
            postgres::compress_dump(self)?;
        }
        if sources.contains(&Source::Sqlite) {
            sqlite::advance(self, day)?;
        }
        Ok(())
    }
}
