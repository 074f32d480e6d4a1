//! An SQLite file of texts by many authors, with an index on the author.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    path::Path,
    process::Command,
};

use benches::error::BenchError;

use super::source::{Source, Workload};
use crate::{
    corpus::{self, Draws},
    measure, tree,
};

const ROWS: f64 = 600_000.0;
const NEW_ROWS_PER_DAY: u32 = 2000;
const EDITS_PER_DAY: u32 = 200;
const AUTHORS: usize = 50_000;
const SCHEMA: &str = "CREATE TABLE texts (id INTEGER PRIMARY KEY, author INTEGER, body TEXT);
                      CREATE INDEX texts_by_author ON texts (author);";

/// Makes the file on day 0, and adds and edits rows on a later day.
pub fn advance(workload: &Workload, day: u32) -> Result<(), BenchError> {
    let directory = workload.path(Source::Sqlite);
    tree::make_directory(&directory)?;
    let script = workload.root.join("sqlite-day.sql");
    let script = write_script(&script, workload, day).map_err(|error| BenchError::about("write", &script, &error))?;
    let mut sqlite = Command::new("sqlite3");
    sqlite.arg("-bail").arg(directory.join("texts.db")).stdin(script);
    measure::output(sqlite).map(drop)
}

/// Writes the statements of one day, and opens them for reading.
fn write_script(path: &Path, workload: &Workload, day: u32) -> io::Result<File> {
    let words = corpus::words(&mut Draws::new(1, "texts"));
    let mut draws = Draws::new(day.into(), "sqlite");
    let body = |draws: &mut Draws| {
        let len = draws.between(100, 500);
        String::from_utf8_lossy(&corpus::sentence(draws, &words, len)).into_owned()
    };
    let first_rows = (ROWS * workload.scale) as u32;
    let new_rows = if day == 0 { first_rows } else { NEW_ROWS_PER_DAY * workload.changes };
    let edits = if day == 0 { 0 } else { EDITS_PER_DAY * workload.changes };

    let mut script = BufWriter::new(File::create(path)?);
    writeln!(script, "PRAGMA cache_size = -65536; BEGIN; {}", if day == 0 { SCHEMA } else { "" })?;
    for _ in 0..new_rows {
        let author = draws.below(AUTHORS);
        writeln!(script, "INSERT INTO texts VALUES (NULL, {author}, '{}');", body(&mut draws))?;
    }
    for _ in 0..edits {
        let id = draws.between(1, first_rows as usize);
        writeln!(script, "UPDATE texts SET body = '{}' WHERE id = {id};", body(&mut draws))?;
    }
    writeln!(script, "COMMIT;")?;
    script.flush()?;
    File::open(path)
}
