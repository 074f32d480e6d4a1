//! Tests of listing and revoking tokens and clients.

use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use serde_json::{Value, json};

use crate::support::fleet::{Fleet, Node, put, run};

fn find<'a>(list: &'a Value, name: &str) -> &'a Value {
    list.as_array().unwrap().iter().find(|item| item["name"] == name).unwrap_or_else(|| panic!("no {name}: {list}"))
}

#[test]
fn tokens_are_revoked_alone_or_with_their_client() {
    let fleet = Fleet::ready();
    tokens_are_listed_with_their_state_and_can_be_revoked(&fleet);
    revoked_client_cannot_enroll_again_with_the_same_token(&fleet);
}

fn tokens_are_listed_with_their_state_and_can_be_revoked(fleet: &Fleet) {
    let twice = fleet.token(&["--name", "twice", "--uses", "2"]);
    let other = fleet.token(&["--name", "other's"]);
    fleet.token(&["--name", "gone", "--expires", "1ms"]);
    fleet.enroll("a", &twice).well();
    fleet.enroll("b", &twice).well();
    fleet.enroll("c", &twice).fails(1, "denied", &["spent"]);

    let tokens = fleet.operator(&["token", "list"]).well()["tokens"].clone();
    let spent = find(&tokens, "twice");
    assert_eq!((&spent["state"], &spent["used"], &spent["left"]), (&json!("spent"), &json!(2), &json!(0)));
    assert_eq!((&spent["refused"], &spent["refused_last_name"]), (&json!(1), &json!("c")));
    assert_eq!((&find(&tokens, "other's")["state"], &find(&tokens, "other's")["left"]), (&json!("good"), &json!(1)));
    assert_eq!(find(&tokens, "gone")["state"], "expired");
    let status = fleet.operator(&["cluster", "status"]).well();
    assert!(status["warnings"][0].as_str().unwrap().contains("may have been stolen"), "{status}");

    let id = find(&tokens, "other's")["id"].as_str().unwrap().to_owned();
    assert_eq!(fleet.operator(&["token", "revoke", &id[..8]]).well()["acted"], false);
    assert_eq!(fleet.operator(&["token", "revoke", "other's", "--yes"]).well()["acted"], true);
    fleet.enroll("d", &other).fails(1, "denied", &["revoked", "new one"]);
    fleet.operator(&["token", "revoke", &id, "--yes"]).fails(1, "invalid", &["already revoked"]);
    fleet.operator(&["token", "revoke", "nothing", "--yes"]).fails(1, "not_found", &["nothing", "token list"]);
    // Enrolled clients keep working, and a revoked token no longer raises a warning.
    assert_eq!(fleet.operator(&["token", "revoke", "twice", "--yes"]).well()["acted"], true);
    fleet.client("a", &["snapshot", "list"]).well();
    assert_eq!(fleet.operator(&["cluster", "status"]).well()["warnings"], json!([]));
}

fn revoked_client_cannot_enroll_again_with_the_same_token(fleet: &Fleet) {
    let tokens = [fleet.token(&["--uses", "2"]), fleet.token(&["--uses", "2"])];
    fleet.enroll("left", &tokens[0]).well();
    fleet.enroll("ended", &tokens[1]).well();
    let shown = fleet.operator(&["client", "revoke", "left"]).well();
    assert!(shown["would"][2].as_str().unwrap().contains("--with-token"), "{shown}");

    // The output names the token that is still usable, and how to revoke it.
    let revoked = fleet.operator(&["client", "revoke", "left", "--yes"]).well();
    assert_eq!(revoked["token_left"], 1, "{revoked}");
    fleet.operator(&["token", "revoke", revoked["token"].as_str().unwrap(), "--yes"]).well();
    fleet.enroll("left-again", &tokens[0]).fails(1, "denied", &["revoked"]);

    fleet.operator(&["client", "revoke", "ended", "--with-token", "--yes"]).well();
    fleet.enroll("ended-again", &tokens[1]).fails(1, "denied", &["revoked"]);
}

#[test]
fn revoked_client_is_disconnected_and_reports_the_reason() {
    let fleet = Fleet::ready();
    for name in ["keeps", "lost"] {
        fleet.enroll(name, &fleet.token(&[])).well();
    }
    put(&fleet.path("source/file"), "content\n");
    let source = fleet.path("source");
    fleet.client("lost", &["snapshot", "create", source.to_str().unwrap()]).well();
    let shown = fleet.operator(&["client", "show", "lost"]).well();
    assert_eq!((&shown["snapshots"], &shown["domain_name"]), (&json!(1), &json!("laptops")), "{shown}");
    assert_eq!(shown["snapshot_list"][0]["complete"], true, "{shown}");

    // An agent has an open connection.
    let config = fleet.path("lost.toml");
    put(
        &config,
        &format!(
            "data_dir = {:?}\nroles = [\"client\"]\n[client]\nschedule = false\nrefresh = \"1s\"\n",
            fleet.path("lost")
        ),
    );
    let resident = Node::start(&config, &["client "]);
    fleet.shown_once("lost", |shown| shown["connected"] == true);

    assert_eq!(fleet.operator(&["client", "revoke", "lost"]).well()["acted"], false);
    assert_eq!(fleet.operator(&["client", "show", "lost"]).well()["revoked"], false);
    let revoked = fleet.operator(&["client", "revoke", &resident.said[0][..10], "--yes", "--reason", "lost"]).well();
    assert_eq!((&revoked["acted"], &revoked["name"]), (&json!(true), &json!("lost")));
    fleet.shown_once("lost", |shown| shown["connected"] == false);
    fleet.client("lost", &["snapshot", "list"]).fails(1, "denied", &["was revoked", "new token"]);
    fleet.client("lost", &["restore", "latest", "/tmp/never"]).fails(1, "denied", &["was revoked"]);
    fleet.client("keeps", &["snapshot", "create", source.to_str().unwrap()]).well();

    fleet.operator(&["client", "revoke", "lost", "--yes"]).fails(1, "invalid", &["already revoked"]);
    fleet.operator(&["client", "revoke", "nobody", "--yes"]).fails(1, "not_found", &["nobody", "client list"]);
    let clients = fleet.operator(&["client", "list"]).well()["clients"].clone();
    assert_eq!((&find(&clients, "lost")["revoked"], &find(&clients, "lost")["snapshots"]), (&json!(true), &json!(1)));
    // The machine may come back as a new client of the same name, which is then the one meant.
    drop(resident);
    std::fs::remove_dir_all(fleet.path("lost")).unwrap();
    fleet.enroll("lost", &fleet.token(&[])).well();
    assert_eq!(fleet.operator(&["client", "show", "lost"]).well()["revoked"], false);

    // The commands that hand over or delete a leaver's backups do not guess.
    let old = find(&clients, "lost")["client"].as_str().unwrap()[..8].to_owned();
    let old = old.as_str();
    let request = fleet.path("request");
    fleet.operator(&["snapshot", "forget", "--client", "lost", "--all", "--yes"]).fails(1, "invalid", &[old]);
    fleet.operator(&["token", "create", "--recover", "lost", "--read-only"]).fails(1, "invalid", &[old]);
    fleet.operator(&["escrow", "request", "lost", "--output", request.to_str().unwrap()]).fails(1, "invalid", &[old]);
    let preview = fleet.operator(&["snapshot", "forget", "--client", old, "--all"]).well();
    assert_eq!(preview["snapshots"].as_array().unwrap().len(), 1, "{preview}");
}

#[test]
#[ignore = "variation"]
fn output_copes_with_odd_names_and_a_full_disk() {
    let fleet = Fleet::ready();
    names_cannot_act_on_a_terminal_and_hints_can_be_copied(&fleet);
    a_warning_that_cannot_be_written_stops_nothing(&fleet);
}

fn names_cannot_act_on_a_terminal_and_hints_can_be_copied(fleet: &Fleet) {
    let made = run(crate::support::fleet::nuthatch()
        .args(["domain", "create", "it's mine", "--storage", "main", "--home"])
        .arg(fleet.path("home")));
    assert!(made.stdout.contains(r"token create --domain 'it'\''s mine'"), "{made:?}");
    let mut token = fleet.client_command("c", &["enroll", "--json", "--name", "\u{202e}evil"]);
    let path = fleet.path("token");
    put(&path, &fleet.token(&[]));
    let done = run(token.arg("--token-file").arg(&path));
    done.well();
    assert!(done.stderr.contains("other users can read it; run: chmod 600"), "{done:?}");
    let listed = run(crate::support::fleet::nuthatch().args(["client", "list", "--home"]).arg(fleet.path("home")));
    assert!(listed.stdout.contains("\\u{202e}evil") && !listed.stdout.contains('\u{202e}'), "{listed:?}");
}

fn a_warning_that_cannot_be_written_stops_nothing(fleet: &Fleet) {
    let path = fleet.path("token");
    // A token file that others can read causes a warning.
    put(&path, &fleet.token(&["--uses", "2"]));
    let warned = fleet.client("b", &["enroll", "--name", "b", "--token-file", &fleet.file("token")]);
    assert!(warned.stderr.contains("chmod 600"), "{warned:?}");

    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let mut token = fleet.client_command("d", &["enroll", "--json"]);
    run(token.arg("--token-file").arg(&path).stderr(full)).well();
}

#[test]
#[ignore = "variation"]
fn waiting_command_reports_the_reason() {
    let fleet = Fleet::ready();
    fleet.enroll("c", &fleet.token(&[])).well();
    let Fleet { orchestrator, storage, dir } = fleet;
    let address = orchestrator.said[0].clone();
    drop(orchestrator);
    let mut child = crate::support::fleet::nuthatch()
        .args(["snapshot", "list", "--data-dir"])
        .arg(dir.path().join("c"))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let first = lines.next().unwrap().unwrap();
    assert!(first.contains("the orchestrator cannot be reached; retrying for another"), "{first}");
    let last = lines.map(Result::unwrap).find(|line| line.starts_with("nuthatch: ")).unwrap();
    assert!(last.contains("cannot be reached") && last.contains(&address), "{last}");
    assert_eq!(child.wait().unwrap().code(), Some(1));
    drop(storage);
}
