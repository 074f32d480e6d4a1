//! Fuzzes the piece lists of files, with arbitrary needed chunks.
#![no_main]

use fuzz::{bounded, node};
use libfuzzer_sys::fuzz_target;
use protocol::format::{
    chunk::{ChunkRef, MessageKey, Under},
    content::{self, Piece, PieceList},
    list::{Item as _, ListCursor},
};
use protocol::ids::ChunkId;

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let Some((len, rest)) = data.split_first_chunk() else { return };
        let Some(node) = node(rest) else { return };
        let reference = ChunkRef { id: ChunkId([0; 32]), key: MessageKey([0; 32]), len: 0, under: Under::Own(1) };
        // A list must match its declared length, so also try small lengths, which the fuzzer hits sooner.
        for len in [u64::from_le_bytes(*len), u64::from(len[0]), 1, 2] {
            let list = PieceList { len, node: reference };
            let Ok(pieces) = content::decode(&node, &list) else { continue };
            assert_eq!(content::decode(&Piece::encode_node(&pieces), &list).as_ref(), Ok(&pieces));
            let mut cursor = ListCursor::new(pieces.clone());
            let mut steps = 0;
            while let Some(piece) = cursor.next() {
                if matches!(piece, Piece::List(_)) && steps < 3 {
                    cursor.enter(pieces.clone());
                }
                steps += 1;
                assert!(steps <= 4 * pieces.len() + 4, "a list ends");
            }
        }
    });
});
