//! Verifies the header, table of contents and trailer of packs.

use protocol::{
    format::{
        HEADER_LEN,
        index::PackRow,
        pack::{self, PackedChunk},
    },
    names::ObjectName,
};

use super::report::DamageImpact;
use crate::{
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    spool::Spool,
};

/// Reads a pack's header and table of contents, and checks them against each other and against the index. The error's
/// `DamageImpact` says whether the pack's chunks are unreadable too.
pub async fn read_verified_table(
    context: &RepoContext,
    spool: &Spool<ObjectName>,
    pack: PackRow,
) -> Result<Vec<PackedChunk>, (RepoError, DamageImpact)> {
    let was_spooled = spool.contains(pack.name, pack.tail_range());
    let table = read_table_once(context, spool, pack).await;
    if table.is_err() && was_spooled {
        // The local copy in the spool may be the damaged one, so read the storage before reporting the pack.
        spool.forget(pack.name);
        return read_table_once(context, spool, pack).await;
    }
    table
}

/// Reads and checks a pack's header and table of contents, without a retry. An error comes with its impact: `Files` if
/// the whole pack is unreadable, and `Nothing` if its chunks may still be intact.
async fn read_table_once(
    context: &RepoContext,
    spool: &Spool<ObjectName>,
    pack: PackRow,
) -> Result<Vec<PackedChunk>, (RepoError, DamageImpact)> {
    let key = context.keys.pack_object(pack.name);
    let len = u64::from(pack.len);
    let table_damage = |error| (RepoError::decoding(key, error), DamageImpact::Nothing);
    let fetch = |range| context.objects.get(&key, Some(range));
    let (head, tail) = futures_util::future::try_join(
        spool.read(pack.name, 0..HEADER_LEN as u64, fetch),
        spool.read(pack.name, pack.tail_range(), fetch),
    )
    .await
    .map_err(|error| match error.kind {
        // If only the header or table is unreadable, the chunks may still be readable.
        RepoErrorKind::Corrupt => (error, DamageImpact::Nothing),
        _ => (error, DamageImpact::Files),
    })?;
    pack::check_head(&head, len).map_err(table_damage)?;
    pack::decrypt_tail(&context.keys.secrets.index, &tail, len, &pack.tail).map_err(table_damage)
}
