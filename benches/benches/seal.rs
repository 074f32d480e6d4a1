//! Encryption and decryption benchmark: plaintext throughput on one core, with compression.
#![allow(missing_docs, clippy::unwrap_used, reason = "a benchmark")]

use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use protocol::{
    format::{chunk::Under, keys},
    record::Codec,
};
use repo::{ChunkDecryptor, ChunkEncryptor};

fn seal(criterion: &mut Criterion) {
    let client = benches::keys().unwrap();
    let chunk_key = keys::chunk_key(&benches::generation());
    let under = Under::Generation(0);
    let mut group = criterion.benchmark_group("seal");
    for (name, data, chunk_len) in [
        ("text, 1 MiB chunks", benches::text(16 << 20), 1 << 20),
        ("text, 8 KiB chunks", benches::text(16 << 20), 8 << 10),
        ("random, 1 MiB chunks", benches::random(16 << 20), 1 << 20),
    ] {
        group.throughput(Throughput::Bytes(data.len() as u64)).sample_size(20);
        let mut sealer = ChunkEncryptor::new(Codec::Zstd(1)).unwrap();
        let mut out = Vec::new();
        group.bench_function(name, |bencher| {
            bencher.iter(|| {
                out.clear();
                for plain in data.chunks(chunk_len) {
                    black_box(sealer.encrypt_chunk((&chunk_key, under), chunk_key.message_key(plain), plain, &mut out));
                }
            });
        });
        let mut opener = ChunkDecryptor::new().unwrap();
        let plain = &data[..chunk_len];
        out.clear();
        let reference = sealer.encrypt_chunk((&chunk_key, under), chunk_key.message_key(plain), plain, &mut out);
        group.throughput(Throughput::Bytes(chunk_len as u64));
        group.bench_function(format!("open {name}"), |bencher| {
            bencher.iter(|| black_box(opener.decrypt_chunk(&client, &out, &reference).unwrap()));
        });
    }
    group.finish();
}

criterion_group!(benches, seal);
criterion_main!(benches);
