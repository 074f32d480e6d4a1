//! Tests that every way of changing a policy shows the same preview, and that the preview comes true.

use std::fs;

use serde_json::{Value, json};

use crate::{
    backup::deduplication::two_clients,
    operations::roles::key_of,
    support::{
        fleet::{Done, Fleet, nuthatch, put, run},
        host::split_line,
    },
    web::fleet_page::Web,
};

/// The effects of `schedule=manual storage=branch`, each with the words that follow "1 machine would".
const EFFECTS: [(&str, &str); 4] = [
    ("stops", "stop backing up, because no further run is scheduled"),
    ("moves", "move from the storage main to branch"),
    ("loses_copy", "lose a copy. The old storage is copied to far"),
    ("needs_new_kit", "need a newly printed recovery kit"),
];

/// The machines `a` and `b`, which use `main` with its copy `far`, and the unused storage `branch`.
fn fleet_with_two_storages() -> Fleet {
    let fleet = Fleet::ready().with_source(&[]);
    fleet.add_storage("branch", &["--prefix", "branch"]).well();
    put(
        &fleet.path("credential"),
        "[default]\naws_access_key_id=the-access-key\naws_secret_access_key=the-secret-key\n",
    );
    let far = format!("{}/bucket/far", fleet.storage.said[0]);
    admin(
        &fleet,
        &format!("storage copy add far --storage main --endpoint {far} --credentials-file credential --json"),
    )
    .well();
    two_clients(&fleet);
    for name in ["a", "b"] {
        fleet.client(name, &["snapshot", "create"]).well();
    }
    fleet
}

/// Runs a command in the fleet's directory. The editor replaces a policy with the file `edited`.
fn admin(fleet: &Fleet, line: &str) -> Done {
    let mut command = nuthatch();
    command.current_dir(fleet.dir.path()).env("VISUAL", "cp edited");
    run(command.args(split_line(line)).args(["--home", &fleet.file("home")]))
}

fn has_all_effects(text: &str, verb: &str) -> bool {
    let has_sentences = EFFECTS.iter().all(|(_, words)| text.contains(&format!("1 machine {verb} {words}")));
    has_sentences && text.contains("nuthatch key export --page")
}

fn of_each_effect(report: &Value, pointer: &str) -> Value {
    report["effects"].as_array().into_iter().flatten().filter_map(|effect| effect.pointer(pointer).cloned()).collect()
}

#[test]
fn every_entry_point_shows_the_same_effects() {
    let fleet = fleet_with_two_storages();
    let unmoved = fleet.set("tag:branch", &["schedule=manual", "storage=branch"])["number"].to_string();
    let moved = fleet.set("client:a", &["schedule=manual", "storage=branch"])["number"].to_string();
    admin(&fleet, "policy export exported --json").well();
    fs::copy(fleet.path("exported/client/a.toml"), fleet.path("edited")).unwrap();
    let undo = || fleet.operator(&["policy", "rollback", &unmoved]).well();
    undo();

    // A dry run that saved the change would leave no effects for the run after it.
    let kinds = json!(EFFECTS.map(|(kind, _)| kind));
    let mut failures = Vec::new();
    for line in [
        "policy set client:a schedule=manual storage=branch",
        "policy edit client:a",
        "policy apply exported",
        "policy apply exported --yes",
        &format!("policy rollback {moved}"),
        "client tag a --add branch",
    ] {
        for (options, verb) in [("--dry-run", "would"), ("--dry-run --json", "would"), ("", "will"), ("--json", "will")]
        {
            let done = admin(&fleet, &format!("{line} {options}"));
            let names_machine = if options.contains("--json") {
                let report = done.json();
                of_each_effect(&report, "/kind") == kinds && of_each_effect(&report, "/machines/0/name")[0] == "a"
            } else {
                done.stdout.contains("Machines: a\n")
            };
            if done.code != 0 || !names_machine || !has_all_effects(&done.stdout, verb) {
                failures.push(format!("{line} {options}: {done:?}"));
            }
            if verb == "will" {
                undo();
            }
        }
    }

    let web = Web::start(&fleet, "home");
    let edit = [("who", "client:a"), ("set.schedule", "manual"), ("set.storage", "branch")];
    let tag = [("action", "tag"), ("tag", "branch")];
    for (path, form, preview, save) in [
        ("/policies/edit", &edit[..], ("action", "preview"), ("action", "save")),
        ("/fleet/a", &tag[..], ("preview", "true"), ("preview", "false")),
    ] {
        let before = web.post(path, &[form, &[preview]].concat()).body;
        web.post(path, &[form, &[save]].concat()).is(303, &[]);
        let after = web.get("/policies").body;
        if !has_all_effects(&before, "would") || !has_all_effects(&after, "will") {
            failures.push(format!("{path}: {before}\n{after}"));
        }
        undo();
    }

    fleet.operator(&["policy", "rollback", &moved]).well();
    fleet.rooted(&["admin", "add", "bob", &key_of(&fleet, "bob")]).well();
    fleet.admin("bob", &["policy", "rollback", &unmoved]).well();
    let remove = "admin remove bob --except policies --passphrase-file passphrase";
    let planned = admin(&fleet, remove);
    let removed = admin(&fleet, &format!("{remove} --yes --json")).well();
    if !has_all_effects(&planned.stderr, "would") || of_each_effect(&removed["policies"], "/kind") != kinds {
        failures.push(format!("{remove}: {planned:?}\n{removed}"));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
#[ignore = "variation"]
fn predicted_refusals_happen_and_the_new_kit_restores_the_newest_file() {
    let mut fleet = fleet_with_two_storages();
    for (setting, causes) in [
        ("min_version=99.0.0", json!(["min_version"])),
        ("sources=", json!(["no_sources"])),
        ("quota=100B", json!(["quota"])),
        ("domain_quota=100B", json!(["domain_quota"])),
        ("domain_quota=1GB", json!([])),
    ] {
        assert_eq!(of_each_effect(&fleet.set("client:b", &["--clear", setting]), "/cause"), causes, "{setting}");
        assert_eq!(fleet.client("b", &["snapshot", "create"]).code == 0, causes == json!([]), "{setting}");
    }

    let moved = fleet.set("client:a", &["storage=branch"]);
    let advice = of_each_effect(&moved, "/advice").to_string();
    let export: Vec<&str> = advice.split('`').nth(1).unwrap().split(' ').skip(1).collect();
    run(fleet.client_command("a", &export).arg("--json").current_dir(fleet.dir.path())).well();
    put(&fleet.path("source/note"), "the newest text");
    fleet.client("a", &["snapshot", "create"]).well();
    fleet.orchestrator.kill();

    let page = fs::read_to_string(fleet.path("new-kit.html")).unwrap();
    let printed = &page[page.find("restore latest").unwrap()..];
    let printed = printed.split_once("</pre>").unwrap().0.replace("\\\n", " ");
    let filled = printed.replace("DIRECTORY", &fleet.file("back")).replace("CREDENTIAL", &fleet.file("credential"));
    let words: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("<li>")?.strip_suffix("</li>")).collect();
    fleet.typing("replacement", &split_line(&filled), &words.join(" ")).well();
    fleet.assert_restored("source", "back");
}
