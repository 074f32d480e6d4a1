//! Samples of the messages for retention, pruning and usage.

use protocol::{
    codec,
    crypto::sign::Signed,
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, RepositoryId, SeriesId, Sha256, SnapshotId},
    names::ObjectName,
    replicated::{
        ClientUsage, Command, Disposition, DispositionAction, DispositionStatement, Expiry, Forgotten, ForgottenBy,
        Measurement, PruneAction, PruneOptions, PruneProgress, PruneReport, PruneStatement, PruneStep, PruneTotals,
        SnapshotRecord, Usage, audit::Act, ledger::Item,
    },
    time::UnixMillis,
    wire::{self, Page, Reply, Request},
};

use super::{DOMAIN, admin, cluster};

const CLIENT: ClientId = ClientId([0x31; 16]);
const REPOSITORY: RepositoryId = RepositoryId([0x32; 16]);
const SNAPSHOT: SnapshotId = SnapshotId([0x33; 32]);
const LEASE: LeaseId = LeaseId { incarnation: 1, index: 2 };
const NAME: ObjectName = ObjectName { lease: LEASE, hash: Sha256([0x34; 32]) };
const OPTIONS: PruneOptions = PruneOptions { now: true, irreversible: false, ignore_unknown: true, max_unused: 5 };
const TOTALS: PruneTotals = PruneTotals { snapshots: 1, objects: 2, bytes_deleted: 3, bytes_copied: 4 };
const CLIENT_USAGE: ClientUsage = ClientUsage { own: 1, shared: 2, through: 3 };
const DISPOSITION: Disposition =
    Disposition::Forgotten(Forgotten { at: UnixMillis(1), by: ForgottenBy::Policy(2), purged: Some(LEASE) });

fn dispositions() -> Signed {
    let action = DispositionAction::ForgetNow;
    let snapshots = vec![SNAPSHOT];
    let more = Default::default();
    DispositionStatement {
        cluster: cluster(),
        incarnation: 1,
        client: CLIENT,
        number: 2,
        action,
        snapshots,
        successors: None,
        gives_up_all_at: None,
        undoes_purges: false,
        gives_up_job: None,
        more,
    }
    .sign(&admin())
}

fn order() -> Signed {
    let action = PruneAction::Run(OPTIONS);
    let more = Default::default();
    PruneStatement { cluster: cluster(), incarnation: 1, repository: REPOSITORY, number: 2, action, more }
        .sign(&admin())
}

fn progress() -> PruneProgress {
    PruneProgress { activity: "a".into(), done: 1, total: 2, error: Some("e".into()) }
}

fn usage() -> Usage {
    Usage {
        at: UnixMillis(1),
        committed: 2,
        snapshots: 3,
        snapshots_forgotten: 4,
        snapshots_due: 5,
        stored: 6,
        live: 7,
        referenced: 8,
        forgotten: 9,
        freeable: 10,
        to_copy: 11,
        unused: 12,
        pending: 13,
        unreadable: 14,
        blocked: Some("b".into()),
    }
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let repository = REPOSITORY;
    let domain = DOMAIN;
    let expiry = Expiry { client: CLIENT, repository, policy: 1, expire: vec![2], restore: vec![3] };
    let measurement = Measurement::Domain { request: 1, result: Ok(Box::new(usage())) };
    vec![
        ("Mark", Command::MarkSnapshots { statement: dispositions(), person: None }),
        ("Expire", Command::ExpireSnapshots { expiry }),
        ("OrderPrune", Command::OrderPrune { statement: order() }),
        ("BeginPrune", Command::BeginPrune { repository, domain }),
        ("Prune", Command::Prune { repository, domain, run: LEASE, step: PruneStep::Fence }),
        ("Measure", Command::RecordUsage { repository, domain, measurement }),
        (
            "Reindexed",
            Command::Reindexed { repository, domain, claim: LEASE, request: Some(LEASE), segments: vec![NAME] },
        ),
    ]
}

pub fn calls() -> Vec<(Request, Reply)> {
    let commit = CommitFacts {
        lease: LEASE,
        object: NAME,
        sequence: 1,
        previous: None,
        series: SeriesId([0x35; 16]),
        complete: true,
        segments: Vec::new(),
        bytes_stored: 2,
    };
    let at = UnixMillis(1);
    let adopted = Vec::new();
    let more = Default::default();
    let record =
        SnapshotRecord { id: SNAPSHOT, client: CLIENT, repository: REPOSITORY, at, epoch: 2, commit, adopted, more };
    let reviewed = wire::ReviewedSnapshot { record, disposition: Some(DISPOSITION), keep: Some(vec!["daily".into()]) };
    let review = wire::SnapshotReview {
        incarnation: 1,
        statements: 2,
        rules: vec!["keep_daily=7".into()],
        hold: Some("h".into()),
        shares: 3,
        separated: vec!["s".into()],
        snapshots: Page { items: vec![reviewed], more: false },
    };
    let domain = wire::DomainPruning {
        domain: DOMAIN,
        name: "d".into(),
        is_pruning: true,
        is_measuring: false,
        is_reindexing: true,
        progress: Some(progress()),
        wait: Some(wire::PruneWait { until: Some(UnixMillis(1)), backups: 2, backups_until: UnixMillis(3) }),
        last: Some(PruneReport { at, totals: TOTALS, problem: Some("p".into()) }),
        totals: TOTALS,
        usage: Some(usage()),
        measure_error: None,
    };
    let storage = wire::StoragePruning {
        repository: REPOSITORY,
        name: "s".into(),
        statements: 1,
        schedule: Some(OPTIONS),
        domains: vec![domain],
    };
    let named =
        wire::NamedUsage { client: CLIENT, name: "c".into(), domain: DOMAIN, usage: CLIENT_USAGE, quota: Some(4) };
    let retention = Some(vec![("keep_daily".into(), "7".into())]);
    vec![
        (
            wire::ReviewSnapshots { client: CLIENT, after: Some(SNAPSHOT), retention }.into(),
            Reply::ReviewedSnapshots(review),
        ),
        (wire::MarkSnapshots { statement: dispositions() }.into(), Reply::MarkedSnapshots(())),
        (wire::OrderPrune { statement: order() }.into(), Reply::OrderedPrune(())),
        (
            wire::GetPruning {}.into(),
            Reply::Pruning(wire::PruningStatus { incarnation: 1, has_retention: true, storages: vec![storage] }),
        ),
        (
            wire::ListUsage { repository: REPOSITORY, after: Some(CLIENT) }.into(),
            Reply::Usages(Page { items: vec![named], more: false }),
        ),
    ]
}

/// Types that travel inside others.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let steps = [
        PruneStep::Purge { client: CLIENT, policy: 1, snapshots: vec![2] },
        PruneStep::Abandon { clients: vec![CLIENT], commits: vec![LEASE] },
        PruneStep::Retire { packs: vec![NAME], copied: 1, more: true },
        PruneStep::Spare { packs: vec![NAME] },
        PruneStep::Condemn,
        PruneStep::Finish { objects: 1, bytes: 2, is_recorded: true, more: false, problem: Some("p".into()) },
        PruneStep::Progress(progress()),
    ];
    let items = [
        Item::Disposition { client: CLIENT, repository: REPOSITORY, sequence: 1, disposition: Disposition::Pinned },
        Item::Pruned { repository: REPOSITORY, domain: DOMAIN, reindex: true },
    ];
    let acts = [
        Act::DispositionChanged {
            by: "a".into(),
            client: CLIENT,
            name: "c".into(),
            action: DispositionAction::Unpin,
            snapshots: 1,
        },
        Act::Pruning { by: "a".into(), repository: REPOSITORY, action: PruneAction::Reindex },
    ];
    let by = [ForgottenBy::Admin, ForgottenBy::AdminNow, ForgottenBy::Owner, ForgottenBy::Rebuild];
    vec![
        ("prune steps", codec::encode(&steps)),
        ("items of retention", codec::encode(&items)),
        ("acts of retention", codec::encode(&acts)),
        ("forgotten by", codec::encode(&by)),
        ("measured clients", codec::encode(&Measurement::Clients(vec![(CLIENT, CLIENT_USAGE)]))),
    ]
}
