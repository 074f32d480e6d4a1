//! Tests of the pages that span weeks of snapshots: the strip of days, and the folders that grew.

use std::process::Command;

use crate::{
    support::fleet::{Fleet, nuthatch, put, run},
    web::fleet_page::{Reply, Web},
};

/// Imports the fleet's folder `tree` as a snapshot of `source` from that time.
fn import(fleet: &Fleet, source: &str, time: &str) {
    let archive = fleet.file("tree.tar");
    assert_eq!(run(Command::new("tar").args(["-cf", &archive, "-C", &fleet.file("tree"), "."])).code, 0);
    fleet.client("a", &["import", "tar", &archive, "--source", source, "--time", time]).well();
}

fn start_page(fleet: &Fleet) -> Web {
    let mut command = nuthatch();
    command.args(["web", "--json", "--home", &fleet.file("none"), "--data-dir", &fleet.file("a")]);
    Web::start_my_backups(command)
}

fn fleet() -> Fleet {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "keep_daily=unlimited"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

/// Follows the link that has this markup.
#[track_caller]
fn follow(web: &Web, page: &Reply, markup: &str) -> Reply {
    let mut links = page.between("<nav class=\"when\"", "</nav>").split("<a ");
    let link = links.find(|link| link.contains(markup)).unwrap_or_else(|| panic!("no {markup:?} in {page:?}"));
    let query = link.split_once("/restore?").unwrap().1.split('"').next().unwrap();
    web.get(&format!("/restore?{}", query.replace("&#38;", "&").replace("&amp;", "&")))
}

#[test]
#[ignore = "variation"]
fn the_strip_leads_to_each_day_and_time_and_keeps_the_folder() {
    let fleet = fleet();
    // Each snapshot has one file more than the one before.
    let back_up = |source: &str, time: &str, name: &str| {
        put(&fleet.path(&format!("tree/docs/{name}")), "text");
        import(&fleet, source, time);
    };
    for day in (1..=16).filter(|day| *day != 2) {
        back_up("/srv", &format!("2026-01-{day:02} 08:00"), &format!("day-{day:02}"));
    }
    back_up("/opt", "2026-01-15 20:00", "elsewhere");
    back_up("/srv", "2026-01-16 18:30", "evening");
    let web = start_page(&fleet);

    let newest = web.get("/restore?path=/srv/docs").is(200, &[">evening<", "Fri", "16 Jan", ">18:30 · newest<"]);
    assert_eq!(newest.body.matches("<time ").count(), 14);
    assert!(!newest.body.contains("id=\"later\"") && !newest.body.contains("<select"));
    assert!(!follow(&web, &newest, ">08:00<").is(200, &[">day-16<"]).body.contains(">evening<"));

    // The last backup of that day is of another folder, and the machine then has both.
    let day_before = follow(&web, &newest, "2026-01-15\"><").is(200, &[">day-15<", "\">20:00<"]);
    assert!(!day_before.body.contains(">day-16<") && !day_before.body.contains(">elsewhere<"));
    let evening = day_before.between("data-snapshot=\"", "\"");
    web.get(&format!("/restore?snapshot={evening}")).is(200, &[">opt<", ">srv<"]);

    let first = follow(&web, &newest, "id=\"earlier\"").is(200, &[">day-01<"]);
    assert!(!first.body.contains(">day-03<") && !first.body.contains("id=\"earlier\""));
    assert!(!follow(&web, &first, "id=\"later\"").is(200, &[">day-03<"]).body.contains(">day-04<"));

    for (wanted, shown) in [("2026-01-02", "2026-01-01"), ("2020-01-01", "2026-01-01"), ("2026-01-09", "2026-01-09")] {
        let redirect = web.get(&format!("/restore?path=/srv/docs&day={wanted}")).is(303, &[]);
        let page = web.get(&format!("/restore?{}", redirect.header("location").split_once('?').unwrap().1));
        page.is(200, &["<h1>docs</h1>", &format!("aria-current=\"date\"><time datetime=\"{shown}\"")]);
    }
    web.get("/restore?day=tuesday").is(400, &["2027-01-31"]);
}

#[test]
#[ignore = "variation"]
fn growth_is_added_up_over_thirty_days() {
    let fleet = fleet();
    let add = |name: &str, bytes: usize, time: &str| {
        put(&fleet.path(&format!("tree/{name}")), &"x".repeat(bytes));
        import(&fleet, "/srv", time);
    };
    add("letters/first", 1000, "2026-01-01 08:00");
    let web = start_page(&fleet);
    assert_eq!(web.get("/restore/growth").is(200, &[]).body.trim(), "");

    add("long-ago/film", 900_000, "2026-01-10 08:00");
    add("music/song", 100_000, "2026-02-20 08:00");
    add("<b>videos/film", 300_000, "2026-02-25 08:00");
    add("letters/last", 10, "2026-03-01 08:00");
    let growth = web.get("/restore/growth").is(200, &["since 2026-01-10", "300 kB", "100 kB"]).body;
    assert!(growth.find("videos<").unwrap() < growth.find("/srv/music<").unwrap(), "{growth}");
    assert!(!growth.contains("long-ago") && !growth.contains("<b>"), "{growth}");
}
