//! Samples of the messages for imports, ordered restores, silences and history.

use protocol::{
    codec::{self, blob::Blob},
    ids::{ClientId, LeaseId, OrderId, RepositoryId},
    record::{AcceptedImports, Order, Payload, RestoreSource, Selector, Silence, Task},
    replicated::{ClientReport, Command},
    time::UnixMillis,
    wire::{self, Reply, Request},
};

use super::{commit_facts, snapshot};

const CLIENT: ClientId = ClientId([0x31; 16]);

fn silence() -> Silence {
    Silence { client: CLIENT, until: UnixMillis(9), reason: "away".into(), more: Default::default() }
}

pub fn payloads() -> Vec<(&'static str, Payload)> {
    let through = LeaseId { incarnation: 1, index: 2 };
    let accepted = AcceptedImports { client: CLIENT, through, more: Default::default() };
    vec![("Silence", Payload::Silence(silence())), ("AcceptedImports", Payload::AcceptedImports(accepted))]
}

pub fn commands() -> Vec<(&'static str, Command)> {
    vec![("CommitImport", Command::CommitImport { client: CLIENT, commit: commit_facts(), original: UnixMillis(7) })]
}

pub fn calls() -> Vec<(Request, Reply)> {
    let samples = vec![wire::UsageSample { day: UnixMillis(1), stored: 2 }];
    vec![(wire::GetUsageHistory { repository: RepositoryId([0x32; 16]) }.into(), Reply::UsageHistory(samples))]
}

/// Types that travel inside others.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let id = OrderId([0x71; 16]);
    let to = Selector::Client(CLIENT);
    let given = UnixMillis(1);
    let expires = UnixMillis(2);
    let order = Order {
        id,
        to,
        task: Task::Restore,
        given,
        expires,
        source: None,
        job: None,
        run: None,
        more: Default::default(),
    };
    let source = RestoreSource { snapshot: "latest".into(), path: Blob(b"/a".to_vec()) };
    vec![
        ("extensions of an imported snapshot", codec::encode(&snapshot().with_imported(Some(UnixMillis(7))).more)),
        ("order to restore", codec::encode(&Order { source: Some(source.clone()), ..order })),
        (
            "report with restore orders",
            codec::encode(&ClientReport { understands_restore_orders: true, ..ClientReport::default() }),
        ),
        ("silenced health", codec::encode(&wire::Health { silence: Some(silence()), ..Default::default() })),
        ("activity", codec::encode(&wire::Activity { today: 1, good: 2, failed: 3, bytes: 4 })),
    ]
}
