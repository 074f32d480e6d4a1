//! Two real accounts each get a deleted file back in the browser, without root.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::Path,
    process::Stdio,
};

use serde_json::Value;
use testkit::Process;

use super::chromium::{self, Browser};
use crate::{
    restore::own_files::{Account, Machine, thesis_of},
    support::{agent::eventually, fleet::put},
};

#[test]
#[ignore = "needs root and Chromium"]
fn each_account_restores_a_deleted_file_in_four_clicks() {
    let program = chromium::find().expect("Chromium is on the PATH, or NUTHATCH_TEST_CHROMIUM names it");
    let machine = Machine::new();
    machine.back_up();
    let scratch = tempfile::tempdir().unwrap();
    let browser = &mut Browser::start(&program, scratch.path());

    for (user, name, other) in [(&machine.ann, "ann", "bob"), (&machine.bob, "bob", "ann")] {
        let thesis = user.home.join(format!("docs/{name}-thesis"));
        fs::remove_file(&thesis).unwrap();
        let mut web = user.command(&["web", "--json"]);
        let mut web = Process(web.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
        let line = BufReader::new(web.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let printed: Value = serde_json::from_str(&line).unwrap();
        browser.open(printed["url"].as_str().unwrap_or_else(|| panic!("it printed {line}")));

        browser.follow("a", "Restore files");
        browser.click("input[type=search]", "");
        browser.fill("input[type=search]", "thesis");
        browser.submit();
        browser.wait_for_text("1 result");
        assert!(!browser.text().contains(&format!("{other}-thesis")));
        browser.follow("a", "Put back");
        browser.follow("button", "Restore");
        browser.wait_for_text("The restore is complete");
        assert_eq!(fs::read_to_string(&thesis).unwrap(), thesis_of(name));
        if name == "bob" {
            see_what_makes_the_backup_large(browser, &machine, user);
            tick_what_changed(browser, &machine, user, &scratch.path().join("downloads"));
        }
    }
}

/// Finds a deleted folder and an overwritten file among the changes, and gets both back at once, on a phone.
fn tick_what_changed(browser: &mut Browser, machine: &Machine, user: &Account, downloads: &Path) {
    let thesis = user.home.join("docs/bob-thesis");
    let added = user.home.join("<img src=x>new");
    fs::remove_dir_all(user.home.join("videos")).unwrap();
    put(&thesis, "overwritten");
    put(&added, "new");
    user.give(&added);
    machine.back_up();

    browser.resize(390, 844);
    browser.follow("nav a", "My backups");
    browser.follow("a", "What changed");
    browser.wait_for_text("1 added, 1 changed, 1 deleted");
    assert_eq!(browser.evaluate("document.querySelectorAll('main img').length"), 0, "a name became markup");
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth <= 390"), true, "the page is too wide");
    browser.click("[data-tick-all]", "");
    browser.wait_for_text("2 ticked");
    browser.follow(".ticked button", "Restore");
    browser.follow("a", "In place");
    browser.follow("button", "Overwrite 1 file");
    // The deleted folder also had a file of root.
    browser.wait_for_text("Only your own files were restored");
    assert_eq!(fs::read_to_string(&thesis).unwrap(), thesis_of("bob"));
    assert!(user.home.join("videos/film").exists() && added.exists());
    assert!(!user.home.join("videos/of-root").exists());

    browser.follow("a", "Back to the folder");
    browser.click("[name=pick][value=docs]", "");
    browser.click(".ticked button", "Download zip");
    let saved = downloads.join("bob.zip");
    let zip = eventually(|| fs::read(&saved).unwrap_or_default(), |zip| !zip.is_empty());
    let names = String::from_utf8_lossy(&zip);
    assert!(names.contains("bob/docs/bob-thesis") && !names.contains("videos"));
}

/// The sizes count only the user's own files.
fn see_what_makes_the_backup_large(browser: &mut Browser, machine: &Machine, user: &Account) {
    let film = user.home.join("videos/film");
    put(&film, &"x".repeat(300_000));
    for path in film.ancestors().take(2) {
        user.give(path);
    }
    put(&user.home.join("videos/of-root"), &"x".repeat(900_000));
    machine.back_up();

    browser.follow("nav a", "Restore");
    browser.follow("th a", "Size");
    let first_row = browser.wait_for("document.querySelector('tbody tr').innerText");
    let size = node_host::human::bytes(300_000);
    assert!(first_row.as_str().is_some_and(|row| row.contains("videos") && row.contains(&size)), "{first_row}");
    browser.follow("a", "Largest additions");
    browser.wait_for_text(&format!("Pattern that excludes it: {}/videos/", user.home.display()));
    assert!(browser.text().contains(&format!("{size} of data were added")));
}
