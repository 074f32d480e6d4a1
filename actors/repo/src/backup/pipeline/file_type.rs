//! Tells encrypted files from compressed ones by their start, for the count that can cause a hold.

use std::ops::Range;

use crate::randomness::{self, SAMPLE_BYTES};

/// The bytes that are examined. They follow the header that most encrypting programs write.
pub const EXAMINED_BYTES: Range<usize> = 256..256 + SAMPLE_BYTES;

/// The starts of common formats whose content looks random as well.
const COMPRESSED_SIGNATURES: [&[u8]; 33] = [
    // gzip, zlib, Zstandard, xz, bzip2, LZ4, Firefox's LZ4 and Snappy
    b"\x1f\x8b\x08",
    b"\x78\x01",
    b"\x78\x5e",
    b"\x78\x9c",
    b"\x78\xda",
    b"\x28\xb5\x2f\xfd",
    b"\xfd7zXZ",
    b"BZh",
    b"\x04\x22\x4d\x18",
    b"mozLz4",
    b"\xff\x06\0\0sNaPpY",
    // Archives, packages, Git's packs and indexes, and the entries of Chromium's caches
    b"PK",
    b"7z\xbc\xaf",
    b"Rar!",
    b"MSCF",
    b"!<arch>",
    b"PACK",
    b"\xfftOc",
    b"\x30\x5c\x72\xa7",
    // Pictures, documents and fonts
    b"\xff\xd8\xff",
    b"\x89PNG",
    b"GIF8",
    b"II*\0",
    b"MM\0*",
    b"%PDF",
    b"wOF",
    // Sound and video. MP4, HEIF and AVIF begin with the length of a short box.
    b"RIFF",
    b"OggS",
    b"fLaC",
    b"ID3",
    b"\xff\xfb",
    b"\x1a\x45\xdf\xa3",
    b"\0\0\0",
];

/// Whether a file that starts with this chunk looks encrypted, which is a sign of ransomware: its bytes look random,
/// and it lacks the signature of a compressed format. A file that is too short to examine does not count.
pub fn looks_encrypted(first_chunk: &[u8]) -> bool {
    let Some(window) = first_chunk.get(EXAMINED_BYTES) else { return false };
    randomness::is_random(window) && !COMPRESSED_SIGNATURES.iter().any(|signature| first_chunk.starts_with(signature))
}
