//! Verifies the header, table of contents and trailer of packs.

use std::{collections::VecDeque, sync::Arc};

use protocol::{
    format::{
        HEADER_LEN,
        index::PackRow,
        pack::{self, Row},
    },
    names::ObjectName,
};

use super::report::Cost;
use crate::{
    context::Context,
    error::{Kind, RepoError},
};

/// Rows of tables of contents that are kept in memory: 16 MiB.
const ROWS_KEPT_MAX: usize = 400 << 10;

/// Tables of contents that were read last.
#[derive(Default)]
pub struct Tables {
    kept: VecDeque<(ObjectName, Arc<Vec<Row>>)>,
    rows: usize,
}

impl Tables {
    /// The table of a pack, if it is kept.
    pub fn get(&self, pack: &ObjectName) -> Option<Arc<Vec<Row>>> {
        self.kept.iter().find(|(name, _)| name == pack).map(|(_, rows)| rows.clone())
    }

    /// Caches a table, evicting the oldest if necessary.
    pub fn keep(&mut self, pack: ObjectName, rows: Arc<Vec<Row>>) {
        self.rows += rows.len();
        self.kept.push_back((pack, rows));
        while self.rows > ROWS_KEPT_MAX && self.kept.len() > 1 {
            self.rows -= self.kept.pop_front().map_or(0, |(_, rows)| rows.len());
        }
    }
}

/// Reads both ends of a pack, and checks them against each other and against what the
/// index says of it. If they are damaged, the chunks between them may be whole all the same.
pub async fn read_table(context: &Context, pack: PackRow) -> Result<Vec<Row>, (RepoError, Cost)> {
    let key = context.keys.pack(pack.name);
    let len = u64::from(pack.len);
    let fail = |error| (RepoError::decoding(key, error), Cost::Nothing);
    let (head, tail) = futures_util::future::try_join(
        context.objects.get(&key, Some(0..HEADER_LEN as u64)),
        context.objects.get(&key, Some(pack.tail_range())),
    )
    .await
    .map_err(|error| match error.kind {
        // If only the header or table is unreadable, the chunks may still be readable.
        Kind::Corrupt => (error, Cost::Nothing),
        _ => (error, Cost::Files),
    })?;
    pack::check_head(&head, len).map_err(fail)?;
    pack::open_tail(&context.keys.secrets.index, &tail, len, &pack.tail).map_err(fail)
}
