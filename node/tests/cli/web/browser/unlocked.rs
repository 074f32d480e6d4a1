//! A household is looked after through the web service, which is unlocked for each change.

use std::{fs, path::Path};

use serde_json::{Value, json};

use super::{
    chromium::{self, Browser},
    jobs::{
        OTHER, OWN, add_an_alert_target, change_the_settings, expect, fleet_with_holds, open_machine, release_a_hold,
        start_agent,
    },
    open_tab,
};
use crate::{
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put},
        host::reserve_port,
    },
    web::{
        service::{PASSWORD, password_file, serve_as},
        unlock::assert_key_is_encrypted,
    },
};

const UNLOCK: &str = "battery staple & caf\u{e9}";
const NEW_NAME: &str = "\"><img src=x>desk";

#[test]
#[ignore = "needs Chromium"]
fn the_unlocked_service_does_each_job_and_the_locked_one_changes_nothing() {
    let program = chromium::find().expect("Chromium is on the PATH, or NUTHATCH_TEST_CHROMIUM names it");
    let fleet = fleet_with_holds();
    let _agent = start_agent(&fleet);
    let url = format!("https://127.0.0.1:{}", reserve_port());
    let directory = fleet.file("web");
    put(&fleet.path("unlock"), UNLOCK);
    let password = password_file(&fleet, PASSWORD);
    let secrets = ["--password-file", &password, "--unlock-passphrase-file", &fleet.file("unlock")];
    fleet.rooted(&[&["web", "init", &url, "--role", "admin", "--dir", &directory][..], &secrets].concat()).well();
    let start_service = |unlocked_secs: &str| {
        let mut command = nuthatch();
        command.env("NUTHATCH_TEST_UNLOCK_SECS", unlocked_secs);
        serve_as(command, &directory)
    };
    // A busy machine may need more than five minutes for the jobs.
    let service = start_service("3000");
    let profiles = tempfile::tempdir().unwrap();
    let browser = &mut sign_in(&program, &profiles.path().join("first"), &url);

    add_a_job_that_waits_for_the_passphrase(browser, &fleet);
    add_an_alert_target(browser);
    release_a_hold(browser, &fleet);
    change_the_settings(browser, &fleet);
    pause_until_a_date(browser, &fleet);
    pin_forget_and_undelete(browser, &fleet);
    rename(browser, &fleet);
    find_no_files_and_no_papers(browser);
    assert_key_is_encrypted(&fleet, UNLOCK);

    let audited = audit(&fleet);
    let renaming = format!("<form method=post action={url}/fleet/{OWN}><input name=name value=forged>");
    let renaming = format!("{renaming}<button name=action value=rename>Forge</button></form>");
    browser.open(&format!("data:text/html,{renaming}"));
    browser.follow("button", "Forge");
    browser.wait_for_text("The request came from another web site");

    let other = &mut sign_in(&program, &profiles.path().join("second"), &url);
    other.evaluate(&format!("document.querySelector('main').innerHTML = {}", json!(renaming)));
    other.follow("button", "Forge");
    other.wait_for_text("Unlock to make this change");

    // The form was loaded while the page was unlocked, and is sent after the time is up.
    browser.open(&format!("{url}/fleet/{OWN}"));
    browser.click("summary", "Manage");
    browser.fill("#rename input", "too-late");
    drop(service);
    let _service = start_service("1");
    let body = format!("new URLSearchParams({})", json!({ "passphrase": UNLOCK }));
    let unlocking = format!("fetch('/unlock', {{ method: 'POST', body: {body} }}).then(reply => reply.ok)");
    assert_eq!(browser.evaluate(&unlocking), true);
    eventually(|| browser.evaluate("fetch('/audit').then(reply => reply.status)"), |status| *status == 403);
    browser.follow("button", "Rename");
    browser.wait_for_text("Unlock to make this change");
    assert_eq!(audit(&fleet), audited);
    assert_eq!(fleet.operator(&["client", "show", OWN]).well()["name"], OWN);
}

fn sign_in(program: &Path, profile: &Path, url: &str) -> Browser {
    fs::create_dir(profile).unwrap();
    let mut browser = Browser::start(program, profile);
    browser.accept_self_signed_certificates();
    browser.open(url);
    browser.fill("[type=password]", PASSWORD);
    browser.submit();
    browser
}

fn type_passphrase(browser: &mut Browser, passphrase: &str) {
    browser.fill("[name=passphrase]", passphrase);
    browser.submit();
}

fn audit(fleet: &Fleet) -> Vec<Value> {
    fleet.operator(&["audit"]).well()["entries"].as_array().unwrap().clone()
}

/// Waits until the audit log shows this act of the service's admin key.
#[track_caller]
fn assert_audited(fleet: &Fleet, act: &str) {
    let is_meant = |entry: &Value| entry["who"] == "web-admin" && entry["act"].as_str().unwrap().contains(act);
    eventually(|| audit(fleet), |entries| entries.iter().any(is_meant));
}

fn add_a_job_that_waits_for_the_passphrase(browser: &mut Browser, fleet: &Fleet) {
    let stored = || fleet.operator(&["policy", "history"]).well();
    let before = stored();
    open_machine(browser, OWN);
    browser.follow("#folders a", "Add a job");
    browser.fill("[name=job]", "Photos");
    browser.fill("[name=folders]", &fleet.file("photos"));
    browser.fill("[name=exclude]", "<img src=x>*.iso");
    browser.follow("button", "Preview changes");
    expect(browser, "Affects 1 machine");
    browser.follow("button", "Save");
    expect(browser, "Unlock to make this change");
    type_passphrase(browser, PASSWORD);
    expect(browser, "The passphrase is wrong");
    assert_eq!(stored(), before);

    type_passphrase(browser, UNLOCK);
    expect(browser, "Saved the settings of own");
    browser.wait_for("/Job photos[^]*<img src=x>\\*\\.iso/.test(document.querySelector('#folders').innerText)");
    browser.wait_for(r"/^Lock \d+:\d\d$/.test(document.querySelector('#lock').textContent)");
    assert_ne!(stored(), before);

    // The button in the header leads back to the page on which it was pressed.
    browser.follow("#lock", "Lock");
    open_tab(browser, "Tokens");
    browser.follow("#unlock", "Unlock");
    type_passphrase(browser, UNLOCK);
    expect(browser, "Create token");
}

fn pause_until_a_date(browser: &mut Browser, fleet: &Fleet) {
    open_machine(browser, OTHER);
    browser.click("summary", "Manage");
    browser.evaluate("(input => (input.value = input.max))(document.querySelector('#until'))");
    browser.follow("#pause button", "Pause");
    expect(browser, "to pause until");
    eventually(|| fleet.client(OTHER, &["schedule", "status"]).well(), |status| status["paused_ms"].is_u64());
}

fn pin_forget_and_undelete(browser: &mut Browser, fleet: &Fleet) {
    let press = |browser: &mut Browser, button: &str| {
        browser.click("[name=snapshot]", "");
        browser.follow(".ticked button", button);
    };
    open_machine(browser, OWN);
    browser.follow("#snapshots", "");
    press(browser, "Pin");
    assert_audited(fleet, "snapshots pinned");
    press(browser, "Unpin");
    assert_audited(fleet, "snapshots unpinned");

    press(browser, "Forget");
    expect(browser, "Nothing is forgotten yet");
    browser.follow("button", "Forget 1 snapshot");
    expect(browser, "Undelete works for seven days");
    assert_audited(fleet, "snapshots forgotten");
    press(browser, "Undelete");
    assert_audited(fleet, "snapshots undeleted");
    assert!(audit(fleet).iter().all(|entry| entry["act"] != "snapshots forgotten now"));
}

fn rename(browser: &mut Browser, fleet: &Fleet) {
    open_machine(browser, OTHER);
    browser.click("summary", "Manage");
    browser.fill("#rename input", NEW_NAME);
    browser.follow("button", "Rename");
    expect(browser, &format!("Renamed {OTHER} to {NEW_NAME}"));
    assert_eq!(browser.evaluate("document.querySelector('#rename input').value"), NEW_NAME);
    assert_eq!(fleet.operator(&["client", "show", NEW_NAME]).well()["name"], NEW_NAME);
    for tab in ["Machines", "Audit log"] {
        open_tab(browser, tab);
        expect(browser, NEW_NAME);
    }
}

fn find_no_files_and_no_papers(browser: &mut Browser) {
    let paths = json!(["/restore", "/storage/sheet", format!("/fleet/{OWN}/kit")]);
    let statuses = format!("Promise.all({paths}.map(path => fetch(path).then(reply => reply.status)))");
    assert_eq!(browser.evaluate(&statuses), json!([404, 403, 403]));
    open_tab(browser, "Machines");
    browser.follow("#machines a", OWN);
    browser.follow("#replace", "");
    expect(browser, "nuthatch token create --recover own");
    assert!(!browser.text().contains("Create recovery token"));
}
