use protocol::{
    record::{Location, LocationSettings, Payload, Selector, StorageFlag},
    replicated::ClientReport,
    system::System,
    wire::{Activity, Health},
};

use super::{
    ChangeEffect::{DropsSources, LosesCopy, MayStop, Moves, NeedsNewKit, Stops},
    *,
};
use crate::policy::source_text::covers;
use crate::{policy::FieldChange, testing};

/// A machine that stores 1,000 bytes, and has reported this version.
pub(super) fn machine(version: Option<&str>, system: System) -> ClientStatus {
    let mut client = ClientStatus {
        connected: true,
        snapshots: 1,
        ..ClientStatus::new(testing::enrolled(1).enrollment(&testing::client(0)).unwrap().clone())
    };
    let report = version.map(|version| ClientReport { agent: format!("nuthatch/{version}"), ..Default::default() });
    let report = report.map(|report| (UnixMillis(1), ClientReport { system_code: system.code(), ..report }));
    client.health = Some(Health { report, ..Health::default() });
    client.activity = Some(Activity { bytes: 1000, ..Activity::default() });
    client
}

pub(super) fn records() -> RecordSet {
    let mut records = RecordSet::new(testing::cluster(), testing::key(testing::ROOT));
    records.insert_all([testing::keyset(1)]);
    for (name, number) in ["main", "copied", "full", "down", "plain"].into_iter().zip(1..) {
        let mut storage = Storage { repository: testing::repository(number), ..testing::storage_named(name) };
        storage.set_flag(StorageFlag::PlainHttp, name == "plain");
        if name == "copied" {
            let usb = Storage { repository: storage.repository, ..testing::storage_named("usb") };
            let settings = LocationSettings::default();
            let copy = Location { slot: storage.next_slot(), storage: usb, settings, since: UnixMillis(1) };
            storage.set_location(copy).unwrap();
        }
        records.insert_all([testing::record(testing::ADMINS[0], 1, Payload::Storage(storage))]);
    }
    records
}

pub(super) fn fleet<'a>(clients: &'a [ClientStatus], records: &'a RecordSet) -> FleetFacts<'a> {
    FleetFacts {
        clients,
        records,
        now: UnixMillis(1_800_000_000_000),
        domain_bytes: Some([(testing::DOMAIN, 5000)].into()),
        unusable_storages: Some(UnusableStorages { full: ["full".into()].into(), unreachable: ["down".into()].into() }),
    }
}

fn with(mut policies: Policies, selector: Selector, settings: &str) -> Policies {
    let changes: Vec<FieldChange> = settings.split_whitespace().map(|text| FieldChange::parse(text).unwrap()).collect();
    FieldChange::apply_all(&changes, policies.entry(selector).or_default(), None, None);
    policies
}

fn policies(settings: &str) -> Policies {
    with(Policies::new(), Selector::Cluster, &format!("storage=main {settings}"))
}

fn effects_on(client: &ClientStatus, before: &str, after: &str) -> Vec<ChangeEffect> {
    let records = records();
    let fleet = fleet(std::slice::from_ref(client), &records);
    ChangePreview::new(&policies(before), &policies(after), Some(&fleet))
        .effects
        .into_keys()
        .map(|it| it.effect)
        .collect()
}

#[test]
fn an_obstacle_is_reported_only_by_the_change_that_introduces_it() {
    let client = machine(Some("0.1.0"), System::Linux);
    for (setting, effect) in [
        ("min_version=0.2.0", Stops(BackupObstacle::MinVersion(semver::Version::new(0, 2, 0)))),
        ("sources=", Stops(BackupObstacle::NoSources)),
        ("exclude+=*", Stops(BackupObstacle::AllExcluded)),
        ("sources=/srv exclude+=/srv/**", Stops(BackupObstacle::AllExcluded)),
        ("schedule=manual", Stops(BackupObstacle::NoSchedule)),
        ("schedule=2027-01-05", Stops(BackupObstacle::NoSchedule)),
        ("storage=gone", Stops(BackupObstacle::StorageMissing)),
        ("storage=plain", Stops(BackupObstacle::StorageNeedsUpgrade("plain".into()))),
        ("storage=full", Stops(BackupObstacle::StorageFull("full".into()))),
        ("storage=down", Stops(BackupObstacle::StorageUnreachable("down".into()))),
        ("quota=1kB", Stops(BackupObstacle::Quota)),
        ("domain_quota=5kB", Stops(BackupObstacle::DomainQuota)),
        ("fs_snapshot=required", MayStop(BackupObstacle::NoFsSnapshots)),
        ("before+=dump", MayStop(BackupObstacle::HookMissing("dump".into()))),
    ] {
        assert_eq!(effects_on(&client, "", setting).first(), Some(&effect), "{setting}");
        assert_eq!(effects_on(&client, setting, &format!("{setting} nice=1")), [], "{setting}");
        assert!(!effects_on(&client, setting, "").contains(&effect), "{setting}");
    }
}

#[test]
fn harmless_changes_have_no_effect() {
    let client = machine(Some("0.4.0"), System::Linux);
    for setting in [
        "min_version=0.4.0",
        "quota=1001B",
        "domain_quota=5001B",
        "schedule=weekly",
        "sources=/",
        "sources=/*",
        "exclude+=* exclude+=!*.txt",
        "exclude+=/srv/*",
        &format!("storage={}", testing::repository(1)),
    ] {
        assert_eq!(effects_on(&client, "", setting), [], "{setting}");
    }
}

#[test]
fn a_wildcard_covers_only_the_sources_that_it_matches() {
    for (source, path, expected) in [
        ("/srv/*.conf", "/srv/db", false),
        ("/srv/*.conf", "/srv/db.conf", true),
        ("/home/a*", "/home/*", false),
        ("/home/*", "/home/a*/Documents", true),
        ("/home/a*", "/home/a*", true),
        ("/a*b*c", "/a-b-c", true),
        ("/a*b*c", "/a-c", false),
        ("/a*a", "/a", false),
    ] {
        assert_eq!(covers(source, path, System::Linux), expected, "{source} {path}");
    }
}

#[test]
fn a_move_needs_a_new_kit_and_can_lose_a_copy() {
    let client = machine(Some("0.4.0"), System::Linux);
    let moves = |from: &str, to: &str| Moves { from: Some(from.into()), to: to.into() };
    assert_eq!(effects_on(&client, "", "storage=copied"), [moves("main", "copied"), NeedsNewKit]);
    let loss = LosesCopy { before: vec!["usb".into()], after: Vec::new() };
    assert_eq!(effects_on(&client, "storage=copied", ""), [moves("copied", "main"), loss, NeedsNewKit]);
}

#[test]
fn a_policy_is_read_as_on_the_system_of_the_machine() {
    let [linux, windows, mac] = [System::Linux, System::Windows, System::MacOs].map(|it| machine(Some("0.4.0"), it));
    assert_eq!(effects_on(&linux, "", r"sources=D:\Work"), []);
    assert_eq!(effects_on(&windows, "", r"sources=D:\Work"), [DropsSources(vec![r"C:\Users".into()])]);
    assert_eq!(effects_on(&windows, "", r"sources=C:\users"), []);
    assert_eq!(effects_on(&linux, "sources=/srv2", "sources=/srv"), [DropsSources(vec!["/srv2".into()])]);
    assert_eq!(effects_on(&mac, "", "fs_snapshot=required"), [Stops(BackupObstacle::NoFsSnapshots)]);
}

#[test]
fn a_policy_that_narrows_the_search_for_sources_drops_them() {
    let client = machine(Some("0.9.0"), System::Windows);
    let drops = |what: &str| [DropsSources(vec![what.into()])];
    assert_eq!(effects_on(&client, "", r"sources=C:\Users"), drops(crate::policy::OTHER_LOCAL_DATA));
    assert_eq!(effects_on(&client, "", r"sources-=D:\Films"), drops(r"D:\Films"));
}

#[test]
fn unknown_facts_are_not_taken_for_good_ones() {
    let clients = [machine(None, System::Linux)];
    let records = records();
    let fleet = FleetFacts { domain_bytes: None, unusable_storages: None, ..fleet(&clients, &records) };
    for setting in ["min_version=0.1.0", "domain_quota=1TB", "storage=copied"] {
        let preview = ChangePreview::new(&policies(""), &policies(setting), Some(&fleet));
        assert!(matches!(preview.effects.keys().next(), Some(PreviewFinding { effect: MayStop(_), .. })), "{setting}");
    }

    let preview = ChangePreview::new(&policies(""), &policies("nice=1"), None);
    assert_eq!(preview.affected, None);
    assert!(preview.warnings.concat().contains("could not be listed"));
}

/// The number of affected machines and the advised commands, if the cluster's policy changes below a machine's own.
fn reach(own: &str, before: &str, after: &str) -> (usize, Vec<String>) {
    let clients = [machine(Some("0.6.0"), System::Linux)];
    let with_own = |settings| with(policies(settings), Selector::Client(testing::client(0)), own);
    let preview = ChangePreview::new(&with_own(before), &with_own(after), Some(&fleet(&clients, &records())));
    let cures = preview.effects.into_keys().filter_map(|finding| match finding.effect {
        ChangeEffect::Overridden(OverriddenEdits { cure, .. })
        | ChangeEffect::Contradicts(SettingsContradiction { cure, .. }) => Some(cure),
        _ => None,
    });
    let name = testing::client(0).short();
    let short = |cure: String| cure.replace("nuthatch policy set ", "").replace(&format!("client:{name}"), "OWN");
    (preview.affected.unwrap().len(), cures.map(short).collect())
}

#[test]
fn a_machine_that_overrides_a_change_is_named_with_the_command_that_reaches_it() {
    for (own, before, after, cure) in [
        ("schedule=hourly", "", "schedule=manual", "`OWN schedule=manual`"),
        ("sources=/data", "", "sources+=/pictures", "`OWN sources+=/pictures`"),
        ("exclude-=tmp", "", "exclude+=tmp", "`OWN exclude+=tmp`"),
        ("exclude+=tmp", "exclude+=tmp", "exclude-=tmp", "`OWN exclude-=tmp`"),
    ] {
        assert_eq!(reach(own, before, after), (0, vec![cure.into()]), "{own} below {after}");
    }
    assert_eq!(reach("sources=/data", "", "sources+=/pictures nice=1"), (1, vec!["`OWN sources+=/pictures`".into()]));
}

#[test]
fn only_a_machine_whose_effective_policy_changes_is_affected() {
    for (own, after, count) in [
        ("sources+=/data", "sources+=/pictures", 1),
        ("nice=1", "nice=1", 0),
        ("nice=1", "schedule=daily", 0),
        ("nice=1", "transfers=4", 1),
        ("nice=1", r"sources+=D:\Work", 0),
    ] {
        assert_eq!(reach(own, "", after), (count, Vec::new()), "{own} below {after}");
    }
}

#[test]
fn a_fixed_setting_is_named_as_the_reason() {
    let clients = [machine(Some("0.6.0"), System::Linux)];
    let mut before = policies("nice=5");
    before.get_mut(&Selector::Cluster).unwrap().settings.get_mut("nice").unwrap().fixed = true;
    let after = with(before.clone(), Selector::Client(testing::client(0)), "nice=1");
    let preview = ChangePreview::new(&before, &after, Some(&fleet(&clients, &records())));
    assert!(preview.affected.unwrap().is_empty());
    let effects: Vec<ChangeEffect> = preview.effects.into_keys().map(|finding| finding.effect).collect();
    assert!(
        matches!(&effects[..], [ChangeEffect::Overridden(OverriddenEdits { is_fixed: true, by, .. })] if by == "cluster")
    );
}

#[test]
fn settings_that_contradict_each_other_are_named_once() {
    for (own, after, cure) in [
        ("least_version=0.6.0", "upgrade=0.5.0", "`OWN least_version=0.5.0`"),
        ("upgrade=0.5.0", "wanted_version=0.6.0", "`cluster wanted_version=0.5.0`"),
        ("overdue=36h", "schedule=weekly", "`OWN overdue=auto`"),
        ("ignore_file_names+=.gitignore", "ignore_files=false", "`cluster ignore_files=true`"),
    ] {
        assert_eq!(reach(own, "", after), (1, vec![cure.into()]), "{own} below {after}");
        assert_eq!(reach(own, after, &format!("{after} nice=1")), (1, Vec::new()));
    }
    assert_eq!(reach("overdue=24h least_version=0.6.0", "", "upgrade=0.6.0"), (1, Vec::new()));
}

#[test]
fn an_exclusion_is_announced_as_a_hold_only_for_an_old_client() {
    let warns = |version, after| {
        let clients = [machine(Some(version), System::Linux)];
        let before = policies("keep_last=1 exclude+=old");
        let after = with(before.clone(), Selector::Cluster, after);
        ChangePreview::new(&before, &after, Some(&fleet(&clients, &records())))
            .warnings
            .concat()
            .contains("causes a hold")
    };
    assert!(warns("0.5.0", "exclude+=node_modules"));
    assert!(warns("0.5.0", "largest_file=1GB"));
    assert!(!warns("0.5.0", "exclude-=old"));
    assert!(!warns("0.6.0", "exclude+=node_modules"));
}

#[test]
fn only_retention_applies_to_a_revoked_machine() {
    let clients = [ClientStatus { revoked: true, ..machine(None, System::Linux) }];
    let preview =
        ChangePreview::new(&policies(""), &policies("keep_last=1 sources="), Some(&fleet(&clients, &records())));
    assert!(preview.effects.is_empty() && preview.affected.unwrap().is_empty());
    assert_eq!(preview.retention[0].rules, [("keep_last".into(), "1".into())]);
}
