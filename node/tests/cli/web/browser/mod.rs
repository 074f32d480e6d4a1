//! A tour of the web page in headless Chromium, on the fleet of `nuthatch demo --web`.

mod chromium;
mod jobs;
mod own_files;
mod service;
mod single_sign_on;
mod unlocked;

use std::{
    ffi::OsStr,
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    process::Stdio,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use testkit::Process;

use self::chromium::Browser;
use crate::support::{
    agent::eventually,
    fleet::{nuthatch, run},
    trees::noise,
};

const HOSTILE_NAME: &str = r#""><img src=x onerror=alert(1)> hostile.html"#;
const HOSTILE_CONTENT: &str = "</code></pre><img src=x onerror=alert(2)><script>alert(3)</script>";

/// A running `demo --web`. Its nodes end with it.
struct Demo {
    child: Process,
    work: PathBuf,
    link: String,
}

impl Demo {
    fn start(work: PathBuf) -> Self {
        let mut command = nuthatch();
        command.args(["demo", "--web", "--json", "--work-dir"]).arg(&work).stdout(Stdio::piped());
        let mut demo = Self { child: Process(command.spawn().unwrap()), work, link: String::new() };
        let line = BufReader::new(demo.child.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let printed: Value = serde_json::from_str(&line).unwrap();
        demo.link = printed["url"].as_str().unwrap_or_else(|| panic!("the demo printed {line}")).to_owned();
        demo
    }

    #[track_caller]
    fn operator(&self, args: &[&str]) -> Value {
        run(nuthatch().args(args).arg("--json").arg("--home").arg(self.work.join("home"))).well()
    }

    /// A path in the sources of the machine that the Restore pages show.
    fn file(&self, name: impl AsRef<Path>) -> PathBuf {
        self.work.join("files/ada-laptop").join(name)
    }
}

#[test]
#[ignore = "needs Chromium"]
fn an_operator_runs_the_fleet_and_restores_a_file_in_a_browser() {
    let program = chromium::find().expect("Chromium is on the PATH, or NUTHATCH_TEST_CHROMIUM names it");
    let scratch = tempfile::tempdir().unwrap();
    let mut demo = Demo::start(scratch.path().join("demo"));
    let downloads = scratch.path().join("downloads");
    let browser = &mut Browser::start(&program, scratch.path());
    browser.open(&demo.link);
    find_the_late_machine(browser);

    // Two versions of a file that has many chunks, and a name that is not UTF-8.
    let report = demo.file(OsStr::from_bytes(b"report-\xe9.bin"));
    let old_version = noise("", 5 << 20);
    fs::write(&report, &old_version).unwrap();
    // Its loss must be too small a part of the machine for an alarm.
    fs::write(demo.file("archive"), noise("archive", 24 << 20)).unwrap();
    fs::write(demo.file(HOSTILE_NAME), HOSTILE_CONTENT).unwrap();
    order_a_backup(browser, &demo);
    fs::write(&report, "overwritten by mistake").unwrap();
    order_a_backup(browser, &demo);

    change_a_policy(browser, &demo);
    make_a_token(browser, &demo);
    download_the_old_version(browser, &downloads, &old_version);
    restore_the_shown_version(browser, &report, &old_version);
    confirm_an_outdated_preview(browser, &report, &demo.file(HOSTILE_NAME));
    view_hostile_and_ordinary_files(browser);
    submit_from_another_origin(browser, &demo);
    service::sign_in_on_a_phone(browser, &demo);

    kill_process(Pid::from_child(&demo.child.0), Signal::INT).unwrap();
    assert!(demo.child.0.wait().unwrap().success());
    assert!(!demo.work.exists(), "the demo left files behind");
}

fn open_tab(browser: &mut Browser, label: &str) {
    browser.follow("header nav a", label);
}

fn search(browser: &mut Browser, pattern: &str) {
    open_tab(browser, "Restore");
    browser.fill("input[type=search]", pattern);
    browser.submit();
}

fn find_the_late_machine(browser: &mut Browser) {
    browser.wait_for_text("4 of 5 machines are protected; 1 is late");
    let late =
        "[...document.querySelectorAll('#machines tbody tr')].filter(row => /late/i.test(row.cells[1]?.innerText))";
    assert_eq!(
        browser.evaluate(&format!("{late}.map(row => row.querySelector('a').innerText)")),
        json!(["grace-laptop"])
    );
    assert_eq!(browser.evaluate("document.querySelectorAll('#machines rect.day-good').length > 60"), true);
    browser.follow("#machines a", "grace-laptop");
    browser.wait_for_text("Backups are late.");
}

fn order_a_backup(browser: &mut Browser, demo: &Demo) {
    let newest = || demo.operator(&["client", "show", "ada-laptop"])["newest_ms"].as_u64().unwrap();
    let before = newest();
    open_tab(browser, "Machines");
    browser.follow("#machines a", "ada-laptop");
    browser.follow("button", "Back up now");
    browser.wait_for("document.querySelector('#notice code').textContent.startsWith('nuthatch order back')");
    eventually(newest, |newest| *newest > before);
}

fn change_a_policy(browser: &mut Browser, demo: &Demo) {
    open_tab(browser, "Policies");
    browser.follow("tbody a", "client:grace-laptop");
    browser.click("summary", "Checks");
    browser.fill("[name='set.overdue']", "soon");
    browser.click("summary", "Files");
    browser.click("label:has([name='set.one_file_system'])", "On");
    browser.follow("button", "Preview changes");
    browser.wait_for_text("cannot be");
    browser.fill("[name='set.overdue']", "9d");
    browser.follow("button", "Preview changes");
    browser.back();
    let typed = "['set.overdue', 'set.one_file_system'].map(name => document.forms.editor.elements[name].value)";
    assert_eq!(browser.evaluate(typed), json!(["9d", "true"]));
    browser.follow("button", "Preview changes");
    browser.wait_for("document.querySelector('#affected').innerText.includes('grace-laptop')");
    browser.follow("button", "Save");
    let verdict = || demo.operator(&["client", "show", "grace-laptop"]);
    eventually(verdict, |shown| !shown["concerns"].to_string().contains("\"late\""));
    open_tab(browser, "Machines");
    browser.wait_for("!/late/.test(document.querySelector('h1').innerText)");
}

fn make_a_token(browser: &mut Browser, demo: &Demo) {
    open_tab(browser, "Tokens");
    browser.fill("input[name=name]", "from-the-page");
    browser.follow("button", "Create token");
    let token = browser.wait_for("document.querySelector('#new-token').textContent");
    let file = demo.work.join("token");
    fs::write(&file, token.as_str().unwrap()).unwrap();
    let mut enroll = nuthatch();
    enroll.args(["enroll", "--json", "--no-start", "--name", "newcomer", "--token-file"]).arg(file);
    run(enroll.arg("--data-dir").arg(demo.work.join("newcomer"))).well();
    browser.wait_for_text("newcomer has arrived");
}

fn download_the_old_version(browser: &mut Browser, downloads: &Path, expected: &[u8]) {
    search(browser, "report");
    browser.follow(".entry", r"report-\xe9.bin");
    browser.wait_for_text("overwritten by mistake");
    browser.follow(".versions li:nth-child(2):last-child a", "");
    browser.click("a[download]", "Download");
    // Chromium gives a download its name when it is complete.
    let saved = downloads.join("report-_.bin");
    eventually(|| fs::metadata(&saved).map(|it| it.len()).ok(), |len| len.is_some_and(|len| len > 0));
    assert!(fs::read(saved).unwrap() == expected, "the download differs from the old version");
}

fn restore_the_shown_version(browser: &mut Browser, original: &Path, expected: &[u8]) {
    browser.follow("a.button", "Restore…");
    browser.follow("button", "Restore");
    browser.wait_for_text("The restore is complete");
    let mut siblings = fs::read_dir(original.parent().unwrap()).unwrap().map(|entry| entry.unwrap());
    let folder = siblings.find(|entry| entry.file_name().as_bytes().starts_with(b"restored-from-")).unwrap().path();
    assert!(fs::read(folder.join(original.file_name().unwrap())).unwrap() == expected, "the copy differs");
    assert_eq!(fs::read_dir(folder).unwrap().count(), 1);

    browser.follow("a", "Back to the file");
    browser.follow("a.button", "Restore…");
    browser.follow("a", "In place");
    browser.wait_for(r"document.querySelector('.paths').innerText.endsWith('report-\\xe9.bin')");
    assert_eq!(fs::read(original).unwrap(), b"overwritten by mistake");
    browser.follow("button", "Overwrite 1 file");
    browser.wait_for_text("The restore is complete");
    assert!(fs::read(original).unwrap() == expected, "the file was not restored in place");
}

/// Previews a restore of the folder in which only `changed` differs from the newest snapshot, and then edits `other`.
fn confirm_an_outdated_preview(browser: &mut Browser, changed: &Path, other: &Path) {
    open_tab(browser, "Restore");
    browser.follow("a.button", "Restore…");
    browser.follow("a", "In place");
    browser.wait_for("document.querySelector('.paths').innerText.endsWith('.bin')");
    // The number of overwritten files stays the same.
    fs::remove_file(changed).unwrap();
    fs::write(other, "edited after the preview").unwrap();
    browser.follow("button", "Overwrite 1 file");
    browser.wait_for_text("Nothing was restored");
    browser.wait_for("document.querySelector('.paths').innerText.endsWith('hostile.html')");
    assert_eq!(fs::read(other).unwrap(), b"edited after the preview");
    assert!(!changed.exists(), "the refused restore wrote a file");

    browser.follow("button", "Overwrite 1 file");
    browser.wait_for_text("The restore is complete");
    assert_eq!(fs::read(other).unwrap(), HOSTILE_CONTENT.as_bytes());
}

fn view_hostile_and_ordinary_files(browser: &mut Browser) {
    let assert_text = |browser: &mut Browser, text: &str| {
        assert!(browser.text().contains(text), "{text} is missing from {}", browser.text());
        assert_eq!(browser.evaluate("document.querySelectorAll('main img, main script').length"), 0);
    };
    open_tab(browser, "Restore");
    assert_text(browser, HOSTILE_NAME);
    search(browser, HOSTILE_NAME);
    assert_text(browser, HOSTILE_NAME);
    browser.follow(".entry", "hostile");
    assert_text(browser, HOSTILE_NAME);
    assert_text(browser, HOSTILE_CONTENT);
    let replies = browser.evaluate(
        "Promise.all(['download', 'picture'].map(route => fetch(route + location.search)))
            .then(([file, picture]) => [file.headers.get('content-type'), picture.status])",
    );
    assert_eq!(replies, json!(["application/octet-stream", 400]));

    search(browser, "*.PNG");
    browser.follow(".entry", "valley.png");
    browser.wait_for("document.querySelector('.preview img').naturalWidth === 640");
}

/// Serves a page on another port with a copy of the token form. That page even knows the secret path.
fn submit_from_another_origin(browser: &mut Browser, demo: &Demo) {
    open_tab(browser, "Tokens");
    let form = browser.wait_for(
        "(form => (form.action = form.action, form.elements.name.defaultValue = 'forged', form.outerHTML))
            (document.querySelector('form[method=post]'))",
    );
    let page = form.as_str().unwrap().to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).for_each(drop);
            let _ = write!(stream, "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nConnection: close\r\n\r\n{page}");
        }
    });
    browser.open(&format!("http://{address}/"));
    browser.follow("button", "Create token");
    browser.wait_for_text("The request came from another web site");
    let tokens = demo.operator(&["token", "list"]).to_string();
    assert!(tokens.contains("from-the-page") && !tokens.contains("forged"), "{tokens}");
}
