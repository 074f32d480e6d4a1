//! Tests of a household's first hour on the page: adding a machine, the folders that it lacks, and its lock.

use crate::{
    manual::advice::commands::commands,
    restore::my_backups::{SOCKET, start_agent},
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put},
    },
    web::{
        every_button::html::unescape,
        fleet_page::{Reply, send},
        household::init_household,
        service::{PASSWORD, Service},
        unlock::with_unlocking,
    },
};

/// Runs the page's first command for root on the machine `c`.
fn follow_advice(fleet: &Fleet, page: &Reply) {
    let line = unescape(page.between("<code>sudo ", "</code>"));
    let words = commands(&line, |_| true).remove(0);
    fleet.client("c", &words.iter().map(String::as_str).collect::<Vec<_>>()).well();
}

fn unlock(service: &Service, session: &str) -> String {
    with_unlocking(session, &service.send("POST /unlock", session, &format!("passphrase={PASSWORD}")).is(303, &[]))
}

/// Fails if the text of a page has a word that a household need not learn.
#[track_caller]
fn assert_plain_words(page: &Reply) {
    let text: Vec<&str> = page.body.split('<').filter_map(|part| Some(part.split_once('>')?.1)).collect();
    for word in text.join(" ").to_lowercase().split_whitespace().filter(|word| !word.starts_with("nuthatch-")) {
        assert!(!["cluster", "fleet", "client", "agent", "token"].iter().any(|it| word.starts_with(it)), "{page:?}");
    }
}

#[test]
#[ignore = "variation"]
fn adding_a_machine_ends_with_its_arrival_also_after_the_lock() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    init_household(&fleet).well();
    let service = Service::start(&fleet);
    let session = service.log_in(PASSWORD);
    let unlocked = unlock(&service, &session);
    let start = service.send("GET /tokens", &unlocked, "").is(200, &["Install Nuthatch", "Show the line"]);
    assert_eq!(start.between("id=\"steps\"", "</ol>").matches("<li>").count(), 3);
    assert!(
        !start.body.contains("class=\"context\"") && !start.between("<header", "</header>").contains("class=\"button")
    );
    assert_plain_words(&start);

    let form = format!("domain={}", start.between("name=\"domain\" value=\"", "\""));
    let new_line = || {
        let request = format!("GET {}", service.send("POST /tokens", &unlocked, &form).is(303, &[]).header("location"));
        let page = service.send(&request, &unlocked, "").is(200, &["Waiting for the machine"]);
        assert_plain_words(&page);
        (request, page.between("id=\"new-token\">", "<").to_owned())
    };
    let (for_laptop, laptop_line) = new_line();
    let (for_desk, _) = new_line();
    assert!(!service.send(&for_laptop, &unlocked, "").body.contains(&laptop_line));

    // Each page waits for the machine of its own line.
    fleet.enroll("laptop", &laptop_line).well();
    let waiting = service.send(&for_desk, &unlocked, "").is(200, &["Waiting for the machine", "Unused lines"]);
    assert!(!waiting.body.contains("has arrived"));
    let revoke = format!("token={}", waiting.between("name=\"token\" value=\"", "\""));
    service.send("POST /tokens/revoke", &unlocked, &revoke).is(303, &[]);
    service.send(&for_desk, &unlocked, "").is(200, &["No machine has arrived"]);

    service.send("POST /lock", &unlocked, "").is(303, &[]);
    service.send(&for_laptop, &session, "").is(200, &["laptop</a> has arrived", "no backup yet"]);
    fleet.client("laptop", &["backup"]).well();
    let arrived = service.send(&for_laptop, &session, "").is(200, &["Its first backup is complete"]);
    assert!(!arrived.body.contains("Waiting") && !arrived.body.contains("Unused"));
    assert_plain_words(&arrived);

    assert_ne!(fleet.enroll("thief", &laptop_line).code, 0);
    eventually(|| service.send(&for_laptop, &session, "").body, |page| page.contains("it was stolen"));
}

#[test]
#[ignore = "variation"]
fn the_page_names_what_it_lacks_and_its_advice_works() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("c", &fleet.token(&[])).well();
    for name in ["source/cat.txt", "source/.env", "music/song.txt"] {
        put(&fleet.path(name), "text");
    }
    let [source, music] = ["source", "music"].map(|name| fleet.file(name));
    put(&fleet.path("disk/films/film"), "text");
    std::os::unix::fs::symlink(fleet.path("disk"), fleet.path("link")).unwrap();
    fleet.set("client:c", &[&format!("sources+={music}"), &format!("sources+={}", fleet.file("link/films"))]);
    fleet.client("c", &["backup"]).well();
    init_household(&fleet).well();
    let _agent = start_agent(&fleet, SOCKET);
    let mut command = nuthatch();
    command.current_dir(&fleet.dir).env("NUTHATCH_SOCKET", SOCKET);
    let service = Service::start_as(command, &fleet);
    let session = service.log_in(PASSWORD);
    let get = |cookies: &str, path: &str| service.send(&format!("GET {path}"), cookies, "");

    let unlocked = unlock(&service, &session);
    let without_grant = eventually(|| get(&unlocked, "/restore"), |page| page.body.contains("Root has not granted"));
    assert!(!without_grant.is(200, &[&source, &music]).body.contains("local_users"));

    let account = node_host::os::user_ids().0.to_string();
    fleet.client("c", &["web", "files", "--account", &account, &source]).well();
    let unlocked = unlock(&service, &session);
    let not_granted = format!("Root has not granted {music} to this page.");
    let search = get(&unlocked, "/restore/search?pattern=song").is(200, &["No name matches", &not_granted]);
    assert!(search.body.contains("link/films lies behind a link"), "{search:?}");
    assert_plain_words(&search);
    let folder = get(&unlocked, "/restore").is(200, &["cat.txt", "Restore on the server", &not_granted]);
    assert_plain_words(&folder);
    // The server would refuse an order for a folder above the grant.
    let above = get(&unlocked, &format!("/restore?path={}", fleet.file(""))).is(200, &["Download zip"]);
    assert!(!above.body.contains("Restore on the server"));
    let snapshot = folder.between("data-snapshot=\"", "\"");
    let archive = get(&unlocked, &format!("/restore/download/tar?snapshot={snapshot}&path={source}"));
    assert!(!archive.is(200, &["names that start with a dot"]).body.contains("other accounts"));

    follow_advice(&fleet, &search);
    get(&unlocked, "/restore").is(200, &["Root has changed the folders"]);
    let unlocked = unlock(&service, &session);
    let found = get(&unlocked, "/restore/search?pattern=*.txt").is(200, &["song.txt", "cat.txt"]);
    assert!(!found.body.contains("Root has"), "{found:?}");

    // A second job names a folder deep inside a granted one.
    put(&fleet.path("source/work/today/draft.txt"), "text");
    fleet.set("client:c", &["--job", "hourly", &format!("sources={source}/work/today"), "schedule=manual"]);
    fleet.client("c", &["backup", "--job", "hourly"]).well();
    let search = "/restore/search?pattern=*.txt";
    let lacking = eventually(|| get(&unlocked, search), |page| page.body.contains("a grant of its own"));
    assert!(!lacking.body.contains("draft.txt"));
    follow_advice(&fleet, &lacking);
    fleet.client("c", &["backup", "--job", "main"]).well();
    let found = get(&unlock(&service, &session), search).is(200, &["draft.txt", "song.txt", "cat.txt"]);
    assert!(!found.body.contains("has no snapshot") && !found.body.contains("could not be read"), "{found:?}");
    get(&unlock(&service, &session), &format!("/restore?path={source}")).is(200, &["cat.txt", "newest"]);
}

#[test]
#[ignore = "variation"]
fn work_keeps_the_lock_open_and_a_page_that_refreshes_itself_does_not() {
    const IDLE_SECS: u64 = 6;
    let fleet = Fleet::ready();
    init_household(&fleet).well();
    let mut command = nuthatch();
    command.env("NUTHATCH_TEST_UNLOCK_SECS", IDLE_SECS.to_string());
    let service = Service::start_as(command, &fleet);
    let [refreshing, working] = [(); 2].map(|()| service.log_in(PASSWORD));
    let working = unlock(&service, &working);
    let refreshing = unlock(&service, &refreshing);

    // The browser that works was unlocked first, and outlasts the other.
    let headers = [("host", "fleet.test"), ("cookie", &*refreshing), ("x-background", "1")];
    let refresh = || {
        service.send("GET /tokens", &working, "").is(200, &["id=\"lock\""]);
        send(&service.socket, "GET /tokens", &headers, "").status
    };
    eventually(refresh, |status| *status == 403);
    service.send("GET /tokens", &working, "").is(200, &["id=\"lock\""]);
}
