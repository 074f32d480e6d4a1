//! Every page of the household and every form on it, in good times and after each kind of bad news.

pub(super) mod html;
mod visitor;

use std::fs;

use testkit::Process;

use self::{
    html::{submissions, tags, text_of},
    visitor::{PASSWORD, Visitor},
};
use crate::{
    operations::alerts::Receiver,
    support::{
        agent::eventually,
        host::reserve_port,
        household::{HOME_DISK, Household, Machine},
        trees::noise,
    },
    web::service::serve_as,
};

const PASSPHRASE: &str = "--passphrase-file /root/passphrase";

/// The household with its page, and with an agent on the server.
struct Home {
    visitor: Visitor,
    alerts: Receiver,
    page: Process,
    agent: Option<Process>,
    server: Machine,
    household: Household,
}

/// Sets the page up where `setup` does, starts it, and signs in.
fn start_page(server: &Machine, alerts: &Receiver) -> (Process, Visitor) {
    let url = format!("http://127.0.0.1:{}", reserve_port());
    server.sh(&format!("umask 077 && echo {PASSWORD} >/root/password"));
    server.json(&format!("web init {url} --household --password-file /root/password {PASSPHRASE}"));
    let (page, socket) = serve_as(server.command("nuthatch"), "/var/lib/nuthatch-web");
    (page, Visitor::sign_in(&socket, &alerts.address))
}

impl Home {
    fn new() -> Self {
        let household = Household::new();
        let server = household.machine("server");
        server.json("web files --account root /srv/photos /srv/documents /srv/music");
        let agent = server.start_node("/var/lib/nuthatch/client.toml", &["client "]);
        let alerts = Receiver::new(Receiver::http);
        let (page, visitor) = start_page(&server, &alerts);
        Self { visitor, alerts, page, agent: Some(agent), server, household }
    }

    /// Waits until a page shows all these texts, and returns its HTML.
    #[track_caller]
    fn await_page(&mut self, address: &str, texts: &[&str]) -> String {
        let has_all = |html: &String| texts.iter().all(|text| text_of(html).contains(text));
        eventually(|| self.visitor.get(address).body, has_all)
    }

    /// Runs the command that a page prints, as root on the server.
    #[track_caller]
    fn paste(&self, html: &str, start: &str) -> String {
        let commands = tags(html).filter(|tag| tag.name == "code").map(|tag| text_of(tag.inner()));
        let commands: Vec<String> = commands.filter(|command| command.contains(start)).collect();
        assert!(commands.iter().all(|command| command.starts_with("sudo nuthatch ")), "{commands:?}");
        self.server.sh(commands[0].trim_start_matches("sudo "))
    }
}

#[test]
#[ignore = "needs root"]
fn no_link_or_form_of_a_household_ends_in_an_error() {
    let mut home = Home::new();
    all_is_well(&mut home);
    a_disk_comes_back(&mut home);
    pruning_is_off(&mut home);
    the_storage_is_full(&mut home);
    a_snapshot_has_no_granted_folder(&mut home);
    the_server_is_rebuilt(&mut home);
}

fn all_is_well(home: &mut Home) {
    let first_page = home.await_page("/fleet", &["All 3 machines are protected"]);
    assert!(!first_page.contains("Pruning is off") && !first_page.contains("Make space"), "{first_page}");
    let storage = home.await_page("/storage", &["Unplugged since"]);
    assert!(storage.split_once("<h2>").unwrap().1.starts_with("Use by machine"), "{storage}");
    for unwanted in ["refused", "https://", "Update now"] {
        assert!(!text_of(&storage).contains(unwanted), "{unwanted}: {storage}");
    }
    let restore = home.await_page("/fleet/desk/restore", &["restore_dir", "sudo nuthatch restore"]);
    assert!(!restore.contains("Order the restore"), "{restore}");

    let pressed = home.visitor.tour(false).pressed;
    for label in ["Back up now", "Save", "Undelete", "Add and test", "Restore on the server"] {
        assert!(pressed.contains(label), "{label}: {pressed:?}");
    }
}

fn a_disk_comes_back(home: &mut Home) {
    let copies = home.server.json("storage copy list");
    let copy = copies["copies"].as_array().unwrap().iter().find(|copy| copy["name"] == HOME_DISK).unwrap();
    let port = copy["url"].as_str().unwrap().rsplit(':').next().unwrap().split('/').next().unwrap();
    let config = format!("/root/.config/nuthatch/copy-{port}.toml");
    let disk = home.household.server_with(HOME_DISK).start_node(&config, &["serving "]);

    let update = format!("Update now: {HOME_DISK}");
    assert_eq!(home.await_page("/fleet", &[&update]).matches("Update now").count(), 1);
    home.household.machine("laptop").json("backup");
    let newest = home.server.json("client show laptop")["newest_ms"].clone();
    home.visitor.press("/fleet", &update).is(200, &["Updating"]);
    eventually(|| home.server.json("client show laptop"), |laptop| laptop["newest_copied_ms"] == newest);
    home.await_page("/storage", &[&update]);
    assert!(home.visitor.tour(false).pressed.contains(&update));

    // The disk is unplugged after the page was loaded.
    let storage = home.await_page("/storage", &[&update]);
    let form = submissions(&storage, "/storage").into_iter().find(|form| form.label == update).unwrap();
    drop(disk);
    home.visitor.post(&form.action, &format!("copy={HOME_DISK}")).is(400, &["was not updated", "is unplugged"]);
}

fn pruning_is_off(home: &mut Home) {
    home.server.json("storage prune --disable");
    home.await_page("/fleet", &["Pruning is off", "Turn pruning on"]);
    assert!(home.visitor.tour(false).pressed.contains("Turn pruning on"));
    assert!(!home.server.run("nuthatch status").stdout.contains("pruning is off"));
}

fn the_storage_is_full(home: &mut Home) {
    let laptop = home.household.machine("laptop");
    let back_up_video = |name: &str| {
        fs::write(laptop.path("/home/eve/video"), noise(name, 2_000_000)).unwrap();
        laptop.json("backup")["snapshot"].as_str().unwrap().to_owned()
    };
    let [given_up, forgotten, _kept] = ["first", "second", "third"].map(back_up_video);
    home.server.json(&format!("snapshot forget --client laptop {given_up} --now --yes"));
    home.server.json(&format!("snapshot forget --client laptop {forgotten} --yes"));
    home.server.json(&format!("alert add phone --webhook http://{}/phone --template ntfy", home.alerts.address));
    home.server.json("storage usage --capacity 1MB");

    home.await_page("/fleet", &["stated capacity", "Make space"]);
    home.visitor.post("/fleet/server", "action=pause");
    assert!(!home.await_page("/storage/free", &["server is paused"]).contains("grew most"));
    home.visitor.post("/fleet/server", "action=resume");
    let page = home.await_page("/storage/free", &["laptop grew most", "Purge", "Prune up to"]);
    assert!(home.paste(&page, "storage free").contains("This would free"));
    let stored = |home: &Home| home.server.json("storage usage")["domains"][0]["bytes_stored"].as_u64().unwrap();
    let before = stored(home);
    home.visitor.press("/storage/free", "Prune up to").is(200, &["Started a prune"]);
    eventually(|| stored(home), |bytes| *bytes + 1_000_000 < before);
    // The button has not ended a grace period.
    home.server.json(&format!("snapshot undelete --client laptop {forgotten}"));
    laptop.json(&format!("restore {forgotten} /tmp/back"));
    assert_eq!(fs::read(laptop.path("/tmp/back/home/eve/video")).unwrap(), noise("second", 2_000_000));

    home.alerts.wait_for(&["/phone", "`sudo nuthatch storage usage main", "/fleet\n", "x-click: http://127.0.0.1"], 1);
    home.visitor.tour(false);
    home.server.json("storage usage --capacity 1TB");
}

/// The page cannot show that snapshot, so its link leads to a command.
fn a_snapshot_has_no_granted_folder(home: &mut Home) {
    home.server.sh("mkdir /srv/other && echo text >/srv/other/file");
    let other = home.server.json("backup /srv/other")["snapshot"].as_str().unwrap().to_owned();
    let command = format!("nuthatch restore {} restored", &other[..8]);
    home.visitor.get(&format!("/fleet/server/restore?snapshot={other}")).is(200, &[&command]);
}

fn the_server_is_rebuilt(home: &mut Home) {
    home.agent = None;
    home.household.server = None;
    // `setup` stops any process with this server's configuration path, which the households of other tests have too.
    home.server.sh(&format!("unshare --pid --fork --mount-proc nuthatch setup --rebuild --no-run --yes {PASSPHRASE}"));
    home.household.start_server();
    (home.page, home.visitor) = start_page(&home.server, &home.alerts);
    home.agent = Some(home.server.start_node("/var/lib/nuthatch/client.toml", &["client "]));

    eventually(|| text_of(&home.visitor.get("/fleet").body), |text| !text.contains("Replace server"));
    let texts = ["of 3 machines", "Replace desk", "Replace laptop", "must wait"];
    let first_page = text_of(&home.await_page("/fleet", &texts));
    for unwanted in ["Check desk", "Check laptop", "Replace server", "Turn pruning on", "2 of 3 machines"] {
        assert!(!first_page.contains(unwanted), "{unwanted}: {first_page}");
    }
    let desk = home.visitor.get("/fleet/desk").is(200, &["has not come back"]).body;
    assert!(!desk.contains("value=\"verify\"") && !desk.contains("value=\"backup\""), "{desk}");
    let storage = text_of(&home.await_page("/storage", &["--adopt", "must wait"]));
    assert!(!storage.contains("copy run") && !storage.contains("turn pruning on"), "{storage}");
    for form in ["action=enable", "action=prune"] {
        home.visitor.post("/storage/free", form).is(400, &["must wait"]);
    }
    home.household.machine("laptop").json("backup");
    assert!(!text_of(&home.await_page("/fleet", &["Replace desk"])).contains("Replace laptop"));
    // One missing machine is enough, wherever it stands in the list.
    home.visitor.post("/storage/free", "action=prune").is(400, &["must wait"]);

    let pressed = home.visitor.tour(true).pressed;
    for label in ["Lock out desk", "Revoke", "Sign out"] {
        assert!(pressed.contains(label), "{label}: {pressed:?}");
    }
}
