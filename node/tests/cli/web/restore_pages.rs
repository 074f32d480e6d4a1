//! Tests of the Restore pages over plain HTTP: the changes between two snapshots, and ticked entries.

use std::fs;

use crate::{
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put},
    },
    web::fleet_page::Web,
};

const MARKUP: &str = "\"><img src=x>&100%41";
/// The value of its checkbox, in a query.
const MARKUP_PICK: &str = "%22%3E%3Cimg+src%3Dx%3E%26100%252541";

/// The values of the checkboxes of a page, as they are in its markup.
fn ticks(body: &str) -> Vec<&str> {
    let inputs = body.split("type=\"checkbox\" name=\"pick\" value=\"").skip(1);
    inputs.map(|input| input.split_once('"').unwrap().0).collect()
}

#[test]
fn changes_are_listed_and_only_ticked_entries_are_restored_or_downloaded() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let folder = fleet.file("source/docs");
    let file = |name: &str| fleet.path("source/docs").join(name);
    for name in [MARKUP, "gone/inner", "deep/edited", "deep/same", "unticked"] {
        put(&file(name), &format!("old {name}"));
    }
    fleet.back_up("a").well();
    let mut command = nuthatch();
    command.args(["web", "--json", "--home", &fleet.file("none"), "--data-dir", &fleet.file("a")]);
    let web = Web::start_my_backups(command);
    let first = web.get("/restore/changes").is(200, &["nothing to compare with"]);
    let old = first.between("<option value=\"", "\"").to_owned();

    fs::remove_dir_all(file("gone")).unwrap();
    for name in [MARKUP, "deep/edited", "unticked", "fresh/new"] {
        put(&file(name), "newer");
    }
    fleet.back_up("a").well();
    let changes = web.get(&format!("/restore/changes?path={folder}")).is(200, &["1 added, 3 changed, 1 deleted"]);
    assert_eq!(ticks(&changes.body)[1..], ["deep/edited", "gone", "unticked"]);
    assert!([">inner<", ">same<", "<img src=x>"].iter().all(|text| !changes.body.contains(text)), "{changes:?}");
    let new = changes.between("<option value=\"", "\"");
    web.get(&format!("/restore/changes?snapshot={old}&since={new}")).is(200, &["1 added, 3 changed, 1 deleted"]);
    let rest = web.get(&format!("/restore/changes?path={folder}&skip=3")).is(200, &["Changes 4–5"]);
    assert_eq!(ticks(&rest.body), ["gone", "unticked"]);
    let unknown = format!("since={}", "0".repeat(64));
    for (query, status) in
        [("since=x", 400), ("path=docs", 400), ("skip=-1", 400), ("path=/none", 404), (&unknown, 404)]
    {
        assert_eq!(web.get(&format!("/restore/changes?{query}")).status, status, "{query}");
    }

    let address = format!("snapshot={old}&path={folder}");
    let start = |picks: &str, more: &[(&str, &str)]| {
        web.post(&format!("/restore/jobs?{picks}"), &[&[("snapshot", &*old), ("path", &*folder)], more].concat())
    };
    for (pick, status) in [("", 400), ("..", 400), ("gone/../../x", 400), ("/etc", 400), ("gone&pick=fresh", 404)] {
        for route in ["confirm", "download/zip", "download/tar"] {
            assert_eq!(web.get(&format!("/restore/{route}?{address}&pick={pick}")).status, status, "{route} {pick}");
        }
        assert_eq!(start(&format!("pick={pick}"), &[]).status, status, "{pick}");
    }

    let picks = format!("pick=&pick={MARKUP_PICK}&pick=gone&pick=gone/inner&pick=deep/edited");
    let tar =
        web.get(&format!("/restore/download/tar?{address}&{picks}")).is(200, &["docs/gone/inner", "old deep/edited"]);
    assert!(
        tar.body.contains(&format!("old {MARKUP}")) && !tar.body.contains("unticked") && !tar.body.contains("same")
    );
    assert_eq!(tar.body.matches("old gone/inner").count(), 1);

    let finish = |number: u32| {
        let page = || web.get(&format!("/restore/jobs/{number}")).body;
        assert!(!eventually(page, |page| page.contains("The restore is complete")).contains("<img src=x>"));
    };
    start(&picks, &[]).is(303, &[]);
    finish(1);
    let entries = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
    let restored: Vec<_> = entries.filter(|path| path.to_str().unwrap().contains("restored-from-")).collect();
    assert_eq!([restored.len(), restored[0].read_dir().unwrap().count()], [1, 3]);
    assert_eq!(fs::read_to_string(restored[0].join("deep/edited")).unwrap(), "old deep/edited");
    assert!(!restored[0].join("deep/same").exists() && !file("gone").exists());

    let preview = web.get(&format!("/restore/confirm?{address}&{picks}&in_place=true"));
    let preview = preview.is(200, &["Restore 3 items of docs", "2 files will be overwritten"]);
    assert!(!preview.body.contains("<img src=x>"));
    let in_place = [("in_place", "true"), ("replaced", preview.between("name=\"replaced\" value=\"", "\""))];
    start("pick=unticked", &in_place).is(409, &["Nothing was restored"]);
    start(&picks, &in_place).is(303, &[]);
    finish(2);
    for name in [MARKUP, "gone/inner", "deep/edited"] {
        assert_eq!(fs::read_to_string(file(name)).unwrap(), format!("old {name}"));
    }
    assert_eq!(["unticked", "fresh/new"].map(|name| fs::read_to_string(file(name)).unwrap()), ["newer"; 2]);
}

#[test]
fn long_ticks_and_names_with_brackets_work() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let names: Vec<String> = (0..295).map(|number| format!("{number} {}", "отчёт".repeat(20))).collect();
    for name in names.iter().map(String::as_str).chain(["Report [final] v2.docx"]) {
        put(&fleet.path("source/docs").join(name), "text");
    }
    let id = fleet.back_up("a").well()["snapshot"].as_str().unwrap().to_owned();
    let mut command = nuthatch();
    command.args(["web", "--json", "--home", &fleet.file("none"), "--data-dir", &fleet.file("a")]);
    let web = Web::start_my_backups(command);
    web.get("/restore/search?pattern=Report+%5Bfinal%5D").is(200, &["1 result in", "Report [final] v2.docx"]);

    let folder = fleet.file("source/docs");
    let send = |then: &str| {
        let form = [("snapshot", &*id), ("path", &*folder), ("then", then)].into_iter();
        web.post("/restore/ticked", &Vec::from_iter(form.chain(names.iter().map(|name| ("pick", &**name)))))
    };
    let redirect = send("confirm").is(303, &[]);
    let query = redirect.header("location").split_once('?').unwrap().1;
    assert!(query.len() < 1000, "{query}");
    web.get(&format!("/restore/confirm?{query}")).is(200, &["Restore 295 items of docs"]);
    let zip = web.download(&format!("/restore/download/zip?{query}"));
    assert_eq!(zip::ZipArchive::new(std::io::Cursor::new(zip)).unwrap().len(), 295);
    web.get(&format!("/restore/confirm?{query}0")).is(400, &["expired"]);
    send("jobs").is(400, &[]);
}
