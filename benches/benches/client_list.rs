//! The time that `client list` and the fleet page take to turn the orchestrators' answer into their tables.
#![allow(missing_docs, reason = "a benchmark")]

use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use protocol::{
    format::kit::KitKeys,
    ids::{ClientId, DomainId, EncryptionKey, PublicKey, TokenId},
    replicated::{ClientKeys, Enrollment},
    time::UnixMillis,
    wire::{Activity, ClientStatus, Health},
};

const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

fn client(number: u64) -> ClientStatus {
    let key = PublicKey([1; 32]);
    let sealing = EncryptionKey([2; 32]);
    let tags = vec!["laptop".to_owned(), "sales".into()];
    let newest = Some(UnixMillis(NOW.0 - number * 10_000));
    // Every tenth name has characters of double width.
    let name = format!("{}-{number}", if number.is_multiple_of(10) { "東京" } else { "workstation" });
    let enrollment = Enrollment {
        client: ClientId([number as u8; ClientId::LEN]),
        keys: ClientKeys { tls: key, commit: key, sealing },
        kit: KitKeys { opening: sealing, signing: key },
        certificate_number: 1,
        name,
        token: TokenId([3; TokenId::LEN]),
        domain: DomainId([4; DomainId::LEN]),
        tags: tags.clone(),
        at: NOW,
        former: None,
        more: Default::default(),
    };
    let mut status = ClientStatus { connected: true, snapshots: number, newest, ..ClientStatus::new(enrollment) };
    let health = Health { tags, newest, is_present: true, ..Health::default() };
    status.health = Some(health);
    let activity = Activity { today: NOW.day(), good: 0x3fff_ffdf, failed: 0x20, bytes: number << 20 };
    status.activity = Some(activity);
    status
}

fn client_list(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("client_list");
    group.sampling_mode(SamplingMode::Flat).sample_size(10);
    for count in [1_000, 10_000] {
        let clients: Vec<_> = (0..count).map(client).collect();
        group.throughput(Throughput::Elements(count));
        group.bench_function(BenchmarkId::from_parameter(count), |bencher| {
            bencher.iter(|| node_admin::client::list_text(black_box(&clients), NOW));
        });
    }
    group.finish();
}

fn fleet_page(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("fleet_page");
    group.sampling_mode(SamplingMode::Flat).sample_size(10);
    let clients: Vec<_> = (0..10_000).map(client).collect();
    for (name, search) in [("all", ""), ("search", "sales 77")] {
        group.bench_function(BenchmarkId::new(name, clients.len()), |bencher| {
            bencher.iter(|| node_web::fleet_html(black_box(&clients), search, NOW));
        });
    }
    group.finish();
}

criterion_group!(benches, client_list, fleet_page);
criterion_main!(benches);
