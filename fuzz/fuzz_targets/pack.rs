//! Fuzzes the trailer and table of contents of packs, both raw and correctly encrypted.
#![no_main]

use fuzz::{bounded, index_keys};
use libfuzzer_sys::fuzz_target;
use protocol::{
    crypto::siv,
    format::{
        self, keys,
        pack::{self, DecodedPackEnd, PackWriter, PackedChunk, TRAILER_LEN},
    },
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let index = index_keys();
        if let Ok((rows, _)) = pack::decrypt_table(&index, data) {
            come_back(data, &rows);
        }
        let trailer = &data[data.len().saturating_sub(TRAILER_LEN)..];
        let len = data.len() as u64;
        if let Ok(DecodedPackEnd::NeedsBytes(tail_len)) = pack::decrypt_end(&index, trailer, len) {
            let _ = pack::decrypt_end(&index, &data[data.len() - tail_len as usize..], len);
        }
        let sealed = sealed_table(data);
        if let Ok((rows, _)) = pack::decrypt_table(&index, &sealed) {
            come_back(&sealed, &rows);
        }
    });
});

/// Builds a pack with `data` as its table. Its chunk area has the length given in the first row.
fn sealed_table(data: &[u8]) -> Vec<u8> {
    let first = data.get(36..38).map_or(0, |len| u16::from_le_bytes([len[0], len[1]]) % 64);
    let mut whole = PackWriter::new(0);
    whole.push(protocol::ids::ChunkId([0; 32]), &vec![0; first.into()]);
    let index = index_keys();
    let mut bytes = whole.finish(&index).bytes;
    let table = siv::seal(&keys::pack_table_key(index.newest()), b"", data);
    let mut trailer = bytes.split_off(bytes.len() - TRAILER_LEN);
    trailer[..4].copy_from_slice(&(table.len() as u32).to_le_bytes());
    bytes.truncate(format::HEADER_LEN + usize::from(first));
    bytes.extend(table);
    bytes.extend(trailer);
    format::finish(&mut bytes);
    bytes
}

/// Checks that a decoded pack round-trips.
fn come_back(bytes: &[u8], rows: &[PackedChunk]) {
    let mut writer = PackWriter::new(0);
    for row in rows {
        writer.push(row.id, &bytes[row.offset as usize..(row.offset + row.len) as usize]);
    }
    let index = index_keys();
    let again = writer.finish(&index);
    assert_eq!(pack::decrypt_table(&index, &again.bytes), Ok((rows.to_vec(), again.tail)));
}
