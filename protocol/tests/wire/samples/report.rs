//! Samples of the messages for reports.

use protocol::{
    ids::{ClientId, Hash, RepositoryId},
    replicated::{AlertChange, Command, PassedCheck},
    time::UnixMillis,
    wire::{self, Reply, Request},
};

const CLIENT: ClientId = ClientId([0x31; 16]);

pub fn commands() -> Vec<(&'static str, Command)> {
    let sent = AlertChange::ReportSent { target: Hash([0x72; 32]), until: UnixMillis(2) };
    vec![("ReportSent", Command::UpdateAlerts { changes: vec![sent] })]
}

pub fn calls() -> Vec<(Request, Reply)> {
    let period = wire::ReportPeriod { from: UnixMillis(1), until: UnixMillis(2) };
    let machine = wire::MachineReport {
        guests: Vec::new(),
        client: CLIENT,
        name: "a".into(),
        backups: 4,
        missed: Some(5),
        bytes: 6,
        bytes_added: 7,
        custody: None,
        check: Some(PassedCheck { at: UnixMillis(8), scope: None }),
        health: Some(wire::Health::default()),
        complete_from: None,
        jobs: Vec::new(),
        more: Default::default(),
    };
    let health = wire::StorageHealth {
        repository: RepositoryId([0x32; 16]),
        name: "b".into(),
        stored: 9,
        space: None,
        is_full: false,
        copies: Vec::new(),
        issues: Vec::new(),
        is_built_in: None,
        standby_copies: None,
        shortfalls: Default::default(),
        locks: Default::default(),
        answering_copies: None,
        more: Default::default(),
    };
    let report = wire::FleetReport {
        cluster: "c".into(),
        period,
        at: UnixMillis(3),
        machines: wire::Page { items: vec![machine], more: true },
        storages: vec![wire::StorageReport { health, growth: Some(-1), more: Default::default() }],
        issues: Vec::new(),
        more: Default::default(),
    };
    vec![(wire::GetReport { period, after: Some(CLIENT) }.into(), Reply::FleetReported(Box::new(report)))]
}
