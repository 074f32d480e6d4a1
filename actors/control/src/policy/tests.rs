use std::path::Path;

use proptest::prelude::*;
use protocol::record::{Setting, Value};

use super::*;
use crate::testing::{self, client, enrolled};

fn tag(name: &str) -> Selector {
    Selector::Tag(name.into())
}

/// Changes a layer as a command would.
fn set(policies: &mut Policies, selector: Selector, path: Option<&str>, fixed: bool, changes: &[&str]) {
    let changes: Vec<FieldChange> = changes.iter().map(|text| FieldChange::parse(text).unwrap()).collect();
    let layer = policies.entry(selector.clone()).or_default();
    FieldChange::apply_all(&changes, layer, path, Some(fixed));
    check_layer(&selector, layer, None).unwrap();
}

fn enrollment(tags: &[&str]) -> Enrollment {
    let tags = tags.iter().map(ToString::to_string).collect();
    Enrollment { tags, ..enrolled(1).enrollment(&client(0)).unwrap().clone() }
}

#[test]
fn every_default_is_a_value_of_its_field() {
    for field in FIELDS {
        assert!(field.is_list || field.default.len() == 1, "{}", field.name);
        for system in [System::Linux, System::Windows, System::MacOs] {
            for text in field.default_on(system).iter() {
                field.check(text).unwrap();
            }
        }
    }
    assert_eq!(PolicyLayers::default().resolve().values().overdue_after(), Some(Duration::from_secs(36 * 3600)));
}

#[test]
fn the_most_specific_value_wins_and_says_where_it_is_from() {
    let mut policies = Policies::new();
    let enrollment = enrollment(&["b", "a"]);
    let order =
        [Selector::Cluster, Selector::Domain(enrollment.domain), tag("a"), tag("b"), Selector::Client(client(0))];
    set(&mut policies, tag("other"), None, false, &["nice=19"]);
    for (nice, selector) in order.into_iter().enumerate() {
        set(&mut policies, selector.clone(), None, false, &[&format!("nice={nice}")]);
        let resolved = PolicyLayers::of(&policies, &enrollment).resolve();
        assert_eq!(
            (usize::from(resolved.values().nice), &resolved.items("nice")[0].origin),
            (nice, &SettingOrigin::Policy(selector, None))
        );
    }
}

#[test]
fn lists_add_up_and_can_be_undone_unless_they_are_fixed() {
    let mut policies = Policies::new();
    let enrollment = enrollment(&["a"]);
    let resolved = |policies: &Policies| PolicyLayers::of(policies, &enrollment).resolve();
    set(&mut policies, Selector::Cluster, None, false, &["sources=/a", "sources=/b", "schedule=manual"]);
    set(&mut policies, Selector::Cluster, None, true, &["exclude+=*.key", "before=lock", "nice=5"]);
    let own = ["sources+=/c", "sources-=/a", "schedule=hourly", "exclude=!*.key", "before+=other", "nice=1"];
    set(&mut policies, tag("a"), None, false, &own);
    let texts =
        ["sources", "schedule", "exclude", "before", "nice"].map(|field| resolved(&policies).texts(field).join(" "));
    assert_eq!(texts, ["/b /c", "hourly", "!*.key *.key", "lock", "5"]);
    let in_vain: Vec<String> = resolved(&policies).unapplied.into_iter().map(|unheeded| unheeded.field).collect();
    assert_eq!((in_vain, resolved(&policies).not_understood_count()), (vec!["before".into(), "nice".into()], 0));
}

#[test]
fn a_path_inherits_the_settings_of_its_ancestors() {
    let mut policies = Policies::new();
    let enrollment = enrollment(&[]);
    set(&mut policies, Selector::Client(client(0)), None, false, &["largest_file=1B"]);
    set(&mut policies, Selector::Client(client(0)), Some("/srv"), false, &["largest_file=2B"]);
    set(&mut policies, Selector::Cluster, Some("/srv/db"), false, &["largest_file=none"]);
    let largest = |path| PolicyLayers::of(&policies, &enrollment).resolve_at(Path::new(path)).values().largest_file;
    assert_eq!(["/etc", "/srv", "/srv/dbx", "/srv/db/x"].map(largest), [Some(1), Some(2), Some(2), None]);
}

#[test]
fn a_clients_own_layer_says_which_tags_it_has() {
    let mut policies = Policies::new();
    let enrollment = enrollment(&["old", "kept"]);
    set(&mut policies, tag("old"), None, false, &["before+=old"]);
    set(&mut policies, tag("new"), None, false, &["before+=new"]);
    set(&mut policies, Selector::Client(client(0)), None, false, &["tags+=new", "tags-=old"]);
    let values = PolicyLayers::of(&policies, &enrollment).resolve().values();
    assert_eq!((values.before, values.tags), (vec!["new".into()], vec!["kept".into(), "new".into()]));
}

#[test]
fn invalid_settings_are_refused_and_those_of_newer_releases_are_kept() {
    let wrong =
        ["before+=../sh", "before+=rm -rf", "sources+=etc", "sources+=/a/../b", "bandwidth+=1kB", "tags+=a", "nice=20"];
    for (path, text) in
        wrong.map(|text| (None, text)).into_iter().chain([(Some("/a"), "nice=1"), (Some("a"), "exclude+=b")])
    {
        let mut layer = Layer::default();
        FieldChange::apply_all(&[FieldChange::parse(text).unwrap()], &mut layer, path, None);
        check_layer(&Selector::Cluster, &layer, None).unwrap_err();
    }
    let one = |text: &str| Setting { value: Value::One(text.into()), fixed: false };
    let later =
        Layer { settings: [("keep".into(), one("7")), ("nice".into(), one("very"))].into(), ..Layer::default() };
    check_layer(&Selector::Cluster, &later, Some(&later)).unwrap();
    let resolved = PolicyLayers { layers: vec![(Selector::Cluster, later)], ..PolicyLayers::default() }.resolve();
    assert_eq!((resolved.not_understood_count(), resolved.values().nice), (2, 10));
}

#[test]
fn nothing_is_resolved_while_a_policy_is_withheld() {
    let mut policies = Policies::new();
    let enrollment = enrollment(&["a"]);
    for selector in [Selector::Cluster, tag("a"), tag("other")] {
        set(&mut policies, selector, None, false, &["nice=1"]);
    }
    let all = testing::policy_records(1, &policies);
    let selected = |withheld: usize| {
        let mut records = RecordSet::new(testing::cluster(), testing::key(testing::ROOT));
        let given = all.iter().enumerate().filter(|(index, _)| *index != withheld).map(|(_, record)| record.clone());
        records.insert_all(given.chain([testing::keyset(1)]));
        SelectedPolicies::of(&records, &enrollment).ok().map(|selection| selection.policies.len())
    };
    assert_eq!([0, 1, 2].map(selected), [None, None, Some(2)]);
}

proptest! {
    #[test]
    fn fixed_settings_cannot_be_overridden(edits in prop::collection::vec((0..3_usize, "[-+]?", 0..4), 0..12)) {
        let mut policies = Policies::new();
        let enrollment = enrollment(&["a", "b"]);
        set(&mut policies, Selector::Cluster, None, true, &["after+=a0"]);
        for (layer, sign, item) in edits {
            let selector = [tag("a"), tag("b"), Selector::Client(client(0))][layer].clone();
            set(&mut policies, selector, None, false, &[&format!("after{sign}=a{item}")]);
        }
        let after = PolicyLayers::of(&policies, &enrollment).resolve().texts("after");
        prop_assert_eq!(&after[0], "a0");
        prop_assert_eq!(after.iter().collect::<std::collections::BTreeSet<_>>().len(), after.len());
    }
}

#[test]
fn keep_within_refuses_the_m_that_restic_reads_as_months() {
    let field = PolicyField::named("keep_within").unwrap();
    for text in ["6m", "120m", "6 M", "2y5m"] {
        assert!(field.check(&field.normalize(text)).unwrap_err().contains("minutes or months"), "{text}");
    }
    for (text, stored) in [("6mo", "180d"), ("6 months", "180d"), ("36h", "36h"), ("none", "none")] {
        assert_eq!((field.normalize(text).as_str(), field.check(stored)), (stored, Ok(())));
    }
}

/// The layers of a machine on this system, after changes to the cluster's policy and to that of its tag.
fn layers_on(system: System, cluster: &[&str], tagged: &[&str]) -> PolicyLayers {
    let mut policies = Policies::new();
    set(&mut policies, Selector::Cluster, None, false, cluster);
    set(&mut policies, tag("a"), None, false, tagged);
    PolicyLayers { system, layers: policies.into_iter().collect(), ..PolicyLayers::default() }
}

#[test]
fn each_system_takes_its_own_sources() {
    let cases: [(&[&str], &[&str], [&str; 3]); 7] = [
        (&["sources=/etc", "sources=/home"], &[], ["/etc /home", "/C:/Users", "/Users"]),
        (&["sources=/home"], &[r"sources+=d:\Data\"], ["/home", "/C:/Users /D:/Data", "/Users"]),
        (&["sources=/opt"], &[r"sources=\\nas\docs"], ["/opt", "/UNC:/nas/docs", "/opt"]),
        (&[r"sources=D:\"], &["sources=/home"], ["/home", "/D:", "/Users"]),
        (&["sources=/srv", "sources=D:/x", "sources=/Users/a"], &[], ["/srv /Users/a", "/D:/x", "/Users/a"]),
        (&["sources=/opt"], &[r"sources-=c:\users", "sources-=/OPT"], ["/opt", "", ""]),
        (&["sources="], &[], ["", "", ""]),
    ];
    for (cluster, tagged, expected) in cases {
        let sources = |system| layers_on(system, cluster, tagged).resolve().texts("sources").join(" ");
        assert_eq!([System::Linux, System::Windows, System::MacOs].map(sources), expected, "{cluster:?} {tagged:?}");
    }
    let resolved = layers_on(System::Windows, &["sources=/home"], &[]).resolve();
    assert!(resolved.falls_back_to_default_sources());
    assert_eq!((resolved.not_understood_count(), resolved.values().fs_snapshot), (0, FsSnapshot::Auto));
    assert!(!layers_on(System::Windows, &[], &[]).resolve().falls_back_to_default_sources());
}

#[test]
fn fixed_sources_bind_only_their_own_system() {
    let mut policies = Policies::new();
    set(&mut policies, Selector::Cluster, None, true, &["sources=/home"]);
    set(&mut policies, tag("a"), None, false, &["sources=/srv", r"sources=D:\x"]);
    let layers = PolicyLayers::of(&policies, &enrollment(&["a"]));
    assert_eq!(layers.resolve().texts("sources"), ["/home"]);
    assert_eq!(PolicyLayers { system: System::Windows, ..layers }.resolve().texts("sources"), ["/D:/x"]);
}

#[test]
fn path_layers_ignore_case_where_the_system_does() {
    let mut policies = Policies::new();
    set(&mut policies, Selector::Cluster, Some(&normalize_path(r"c:\users\zoë\")), false, &["largest_file=1kB"]);
    let layers = PolicyLayers::of(&policies, &enrollment(&[]));
    let largest =
        |system, path| PolicyLayers { system, ..layers.clone() }.resolve_at(Path::new(path)).values().largest_file;
    assert_eq!(largest(System::Windows, "/C:/Users/ZOË/a"), Some(1000));
    assert_eq!(largest(System::Windows, "/C:/Users/ZOË2"), None);
    assert_eq!(largest(System::Linux, "/C:/Users/ZOË/a"), None);
}

#[test]
fn windows_values_are_shown_as_they_were_typed() {
    for (name, typed, stored) in [
        ("exclude", r"C:\Users\*\Downloads\*.iso", "/C:/Users/*/Downloads/*.iso"),
        ("exclude", r"!D:\build\", "!/D:/build/"),
        ("exclude", r"/C:/a\[1]", r"/C:/a\[1]"),
        ("exclude", "a:b", "a:b"),
        ("sources", r"\\nas\docs\a b", "/UNC:/nas/docs/a b"),
        ("sources", r"D:\", "/D:"),
        ("sources", r"/srv/a\b", r"/srv/a\b"),
    ] {
        assert_eq!(field(name).unwrap().normalize(typed), stored);
        assert_eq!(shown_value(stored), typed);
    }
    let sources = field("sources").unwrap();
    // A Unix shell makes the first of an unquoted `C:\Users`.
    for wrong in ["C:Users", r"Users\ada", r"%USERPROFILE%\Documents"] {
        assert!(sources.check(&sources.normalize(wrong)).unwrap_err().contains(r"C:\"), "{wrong}");
    }
}

#[test]
fn the_first_drive_in_a_list_draws_warnings() {
    let layer = |changes: &[&str]| layers_on(System::Linux, changes, &[]).layers.remove(0).1;
    let before = layer(&["sources=/home"]);
    let after = layer(&["sources=/home", r"sources+=D:\x"]);
    assert!(review::warnings(&after, Some(&before))[0].contains(r"C:\Users"));
    assert!(review::warnings(&layer(&["sources+=/a", r"sources+=D:\x"]), Some(&layer(&["sources+=/a"]))).is_empty());
    assert_eq!(review::warnings(&layer(&[r"exclude+=Downloads\*.iso", r"sources=C:\a;D:\b"]), None).len(), 2);
}
