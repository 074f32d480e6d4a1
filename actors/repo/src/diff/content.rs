//! Measures how much of their content two files differ in.

use std::collections::BTreeMap;

use protocol::format::{
    content::{Content, Piece},
    list::ListCursor,
};

use crate::{error::RepoError, view::trees::TreeReader};

/// The limit on unmatched pieces in memory: 32 MiB, for about 256 GiB of data. Further pieces count as different.
const PIECES_MAX: usize = 256 << 10;

/// Compares two files by their pieces (chunks, holes and inline bytes), and returns the bytes that only `before` has
/// and those that only `after` has. Chunk lists that both have at the same position are not read.
pub async fn count_differing_bytes(trees: &TreeReader, before: Content, after: Content) -> Result<[u64; 2], RepoError> {
    let mut cursors = [ListCursor::new(before), ListCursor::new(after)];
    let mut unique_bytes = [0, 0];
    // Each piece's occurrences in the first file minus those in the second.
    let mut unmatched: BTreeMap<Piece, i64> = BTreeMap::new();
    loop {
        let next_pieces = [cursors[0].next(), cursors[1].next()];
        match &next_pieces {
            [None, None] => return Ok(unique_bytes),
            [one, other] if one == other => continue,
            _ => {}
        }
        for (side, next) in next_pieces.into_iter().enumerate() {
            let sign = if side == 0 { 1 } else { -1 };
            match next {
                None => {}
                Some(Piece::List(list)) => cursors[side].enter(trees.read_piece_list(&list).await?),
                Some(piece) => {
                    let len = piece.len();
                    let balance = unmatched.get(&piece).copied().unwrap_or(0) + sign;
                    // A piece that matches an unmatched one of the other side cancels it.
                    if balance * sign <= 0 {
                        unique_bytes[1 - side] -= len
                    } else {
                        unique_bytes[side] += len
                    }
                    if balance == 0 {
                        unmatched.remove(&piece);
                    } else if unmatched.len() < PIECES_MAX || unmatched.contains_key(&piece) {
                        // The limit bounds memory. A piece beyond it is forgotten, and so counts as different.
                        unmatched.insert(piece, balance);
                    }
                }
            }
        }
    }
}
