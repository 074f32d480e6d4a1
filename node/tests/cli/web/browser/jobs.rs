//! An administrator does each job where the page shows the problem, without a terminal.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use serde_json::Value;
use testkit::Process;

use super::{
    chromium::{self, Browser},
    open_tab,
};
use crate::{
    operations::alerts::Receiver,
    support::{
        agent::eventually,
        fleet::{Fleet, Node, nuthatch, put},
        trees::{Noise, put_noise_files},
    },
};

/// The machine that serves the page.
pub(super) const OWN: &str = "own";
/// Another machine. Its name, like the others in this test, would add an image to a page that did not escape it.
pub(super) const OTHER: &str = "<img src=x>pc";

#[test]
#[ignore = "needs Chromium"]
fn an_admin_does_each_job_where_it_is_shown() {
    let program = chromium::find().expect("Chromium is on the PATH, or NUTHATCH_TEST_CHROMIUM names it");
    let fleet = fleet_with_holds();
    let _agent = start_agent(&fleet);
    let mut web = nuthatch();
    web.args(["web", "--json", "--home", &fleet.file("home"), "--data-dir", &fleet.file(OWN)]);
    let mut web = Process(web.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
    let line = BufReader::new(web.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    let browser = &mut Browser::start(&program, fleet.dir.path());
    browser.open(serde_json::from_str::<Value>(&line).unwrap()["url"].as_str().unwrap());

    browser.follow("#missing button", OTHER);
    add_an_alert_target(browser);
    add_a_copy(browser, &fleet);
    print_the_sheet_and_the_kit(browser);
    restore_from_the_holds(browser, &fleet);
    release_a_hold(browser, &fleet);
    change_the_settings(browser, &fleet);
    open_tab(browser, "Machines");
    browser.follow("#missing button", "Turn pruning on");
    assert_remaining_items(browser);
    recover_a_lost_kit(browser, &fleet);
}

/// The other machine's kit, and a check of this one, which runs no agent, cannot be finished on the page.
fn assert_remaining_items(browser: &mut Browser) {
    open_tab(browser, "Machines");
    let names = "[...document.querySelectorAll('#missing h3')].map(it => it.textContent)";
    browser.wait_for(&format!("{names} == 'a saved recovery kit,a passed check'"));
    browser.wait_for("[...document.querySelectorAll('#missing .button')].map(it => it.innerText) == 'Check own'");
}

/// Two machines whose second backups lack most of the data.
pub(super) fn fleet_with_holds() -> Fleet {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "keep_last=1"]);
    let token = fleet.token(&["--uses", "2"]);
    put_noise_files(&fleet.path("source/photos"), Noise { mebibytes: 1, seed: 1 });
    put(&fleet.path("source/photos/list.txt"), "holiday");
    for name in [OWN, OTHER] {
        fleet.enroll(name, &token).well();
        fleet.client(name, &["backup"]).well();
    }
    fs::remove_dir_all(fleet.path("source/photos")).unwrap();
    for name in [OWN, OTHER] {
        fleet.client(name, &["backup"]).well();
    }
    for name in [OWN, OTHER] {
        eventually(|| is_held(&fleet, name), |is_held| *is_held);
    }
    fleet
}

fn is_held(fleet: &Fleet, name: &str) -> bool {
    fleet.operator(&["snapshot", "retention", "--client", name]).well().to_string().contains("held: ")
}

pub(super) fn start_agent(fleet: &Fleet) -> Node {
    let config = fleet.path("agent.toml");
    let client = format!("[client]\nrefresh = \"1s\"\nrestore_dir = {:?}\n", fleet.path("restored"));
    put(&config, &format!("data_dir = {:?}\nroles = [\"client\"]\n{client}", fleet.path(OTHER)));
    Node::start(&config, &["client "])
}

/// Waits for a text, and checks that the page has no image from a name, and fits a phone.
#[track_caller]
pub(super) fn expect(browser: &mut Browser, text: &str) {
    browser.wait_for_text(text);
    assert_eq!(browser.evaluate("document.querySelectorAll('main img').length"), 0, "a name became markup");
    browser.resize(390, 844);
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth <= 390"), true, "the page is too wide");
    browser.resize(1280, 900);
}

fn open_missing(browser: &mut Browser, label: &str) {
    open_tab(browser, "Machines");
    browser.follow("#missing a", label);
}

pub(super) fn open_machine(browser: &mut Browser, name: &str) {
    open_tab(browser, "Machines");
    expect(browser, OTHER);
    browser.follow("#machines a", name);
}

pub(super) fn add_an_alert_target(browser: &mut Browser) {
    let receiver = Receiver::new(Receiver::http);
    open_missing(browser, "Add an alert target");
    browser.click("label", "Chat or phone");
    browser.fill("[name=name]", "<img src=x>phone");
    browser.fill("[name=url]", &format!("http://{}/hidden-topic", receiver.address));
    browser.follow("button", "Add and test");
    expect(browser, "Added the alert target <img src=x>phone");
    receiver.wait_for(&["hidden-topic", "test alert"], 1);
    browser.follow("button", "Send a test");
    receiver.wait_for(&["hidden-topic", "test alert"], 2);
    assert_eq!(browser.evaluate("document.body.innerHTML.includes('hidden-topic')"), false);
}

fn add_a_copy(browser: &mut Browser, fleet: &Fleet) {
    fs::create_dir(fleet.path("disk")).unwrap();
    open_missing(browser, "Add a copy");
    browser.fill("[name=name]", "<img src=x>usb");
    browser.fill("[name=dir]", &fleet.file("disk"));
    browser.follow("button", "Test and add");
    expect(browser, "disk is mounted at");
    browser.click("label", "Accept a folder");
    browser.follow("button", "Test and add");
    expect(browser, "The copy \"<img src=x>usb\" is up to date");
    assert!(fleet.path("disk/nuthatch-copy/buckets").is_dir());
}

fn print_the_sheet_and_the_kit(browser: &mut Browser) {
    open_missing(browser, "Print the sheet");
    expect(browser, "\"<img src=x>usb\" is a copy");
    browser.evaluate("window.print = () => (window.prints = (window.prints ?? 0) + 1)");
    browser.click("button", "Print");
    assert_eq!(browser.wait_for("window.prints"), 1);
    let code = browser.wait_for(r"document.querySelector('.kit').innerText.match(/Confirmation code: (\S+)/)[1]");
    browser.fill("[name=answer]", code.as_str().unwrap());
    browser.submit();
    expect(browser, "The recovery sheet is confirmed");

    open_missing(browser, "Print the kit of own");
    let words = browser.wait_for("[...document.querySelectorAll('.kit li')].map(word => word.innerText).join(' ')");
    browser.fill("[name=answer]", words.as_str().unwrap());
    browser.submit();
    expect(browser, "The recovery kit is correct");
}

fn restore_from_the_holds(browser: &mut Browser, fleet: &Fleet) {
    open_machine(browser, OWN);
    browser.follow("#holds a", "Restore from it");
    browser.follow(".entry", "photos");
    browser.wait_for_text("list.txt");

    open_machine(browser, OTHER);
    assert_eq!(browser.wait_for("document.querySelectorAll('#holds .badge.info').length"), 1);
    browser.follow("#holds a", "Restore from it");
    expect(browser, "nuthatch restore");
    browser.fill("[name=path]", &fleet.file("source/photos/list.txt"));
    browser.follow("button", "Order the restore");
    browser.wait_for(r"/Restore\s.*\sDone/.test(document.querySelector('#orders').innerText)");
    expect(browser, "in the machine's restore_dir");
    let directory = fs::read_dir(fleet.path("restored")).unwrap().next().unwrap().unwrap().path();
    assert_eq!(fs::read_to_string(directory.join("list.txt")).unwrap(), "holiday");
}

pub(super) fn release_a_hold(browser: &mut Browser, fleet: &Fleet) {
    open_machine(browser, OTHER);
    browser.follow("#holds a", "Release");
    expect(browser, "forgets 1, keeps 1");
    assert!(is_held(fleet, OTHER));
    browser.follow("button", "Release 2 holds");
    expect(browser, "Released 2 holds");
    assert_eq!([is_held(fleet, OTHER), is_held(fleet, OWN)], [false, true]);
}

pub(super) fn change_the_settings(browser: &mut Browser, fleet: &Fleet) {
    let added = fleet.file("<img src=x>mail");
    put(&fleet.path("<img src=x>mail/inbox"), "hello");
    open_machine(browser, OTHER);
    browser.follow("#folders a", "Change");
    browser.fill("[name=folders]", &format!("{}\n{added}", fleet.file("source")));
    browser.evaluate("document.forms.settings.when.value = 'sun', document.forms.settings.time.value = '03:30'");
    browser.click("label", "One year");
    browser.follow("button", "Preview changes");
    expect(browser, "Affects 1 machine");
    browser.follow("button", "Keep editing");
    browser.follow("button", "Preview changes");
    browser.follow("button", "Save");
    expect(browser, "Every Sunday at 03:30");

    let stored = fleet.operator(&["policy", "get", &format!("client:{OTHER}")]).well()["settings"].to_string();
    for setting in [&*format!("sources+={added}"), "schedule=sun 03:30", "keep_monthly=12", "keep_last=0"] {
        assert!(stored.contains(setting), "{setting} is not in {stored}");
    }
    browser.follow("#folders a", "Change");
    browser.follow("a", "full editor");
    expect(browser, "An empty field inherits");
}

fn recover_a_lost_kit(browser: &mut Browser, fleet: &Fleet) {
    // A machine whose keys are revoked waits for its replacement.
    fleet.enroll("lost", &fleet.token(&[])).well();
    fleet.operator(&["client", "revoke", "lost", "--keys-only", "--yes"]).well();
    open_machine(browser, "lost");
    browser.follow("#lost a", "Replace it");
    expect(browser, "its keys are revoked");

    open_machine(browser, OWN);
    browser.follow("#replace", "");
    browser.follow("button", "Create recovery token");
    expect(browser, "It is shown only once");
    let token = browser.wait_for("document.querySelector('#new-token').textContent");
    put(&fleet.path("token"), token.as_str().unwrap());
    open_machine(browser, OWN);
    assert_eq!(browser.evaluate(&format!("document.body.innerHTML.includes({token})")), false);

    fleet.client(OWN, &["key", "rotate", "--new-kit", "--token-file", &fleet.file("token")]).well();
}
