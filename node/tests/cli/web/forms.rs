//! Tests of the fleet page's forms over plain HTTP: mistakes, secrets, and the limited roles.

use std::fs::{self, File};

use crate::{
    operations::alerts::{REFUSED, Receiver},
    safety::copies::Sites,
    support::fleet::{Fleet, nuthatch, put},
    web::fleet_page::Web,
};

const SECRET: &str = "s3cr3t-value";
const MAIL: [(&str, &str); 4] =
    [("name", "o'ps"), ("to", "a@example.org"), ("from", "n@example.org"), ("server", "smtp://127.0.0.1:1")];

/// The inputs of the simple settings form, for a machine that backs up `/a` on request.
fn settings<'a>(folders: &'a str, when: &'a str, action: &'a str) -> Vec<(&'a str, &'a str)> {
    let was = [("was.folders", "/a"), ("was.when", "manual"), ("was.time", "02:00"), ("was.keep", "all")];
    [&was[..], &[("folders", folders), ("when", when), ("time", "02:00"), ("keep", "all"), ("action", action)]].concat()
}

fn count(fleet: &Fleet, args: &[&str], key: &str) -> usize {
    fleet.operator(args).well()[key].as_array().unwrap().len()
}

/// The command in a page, without its markup.
fn command_in(body: &str) -> String {
    let code = body.split_once("class=\"command\"><code>").unwrap().1.split_once("</code>").unwrap().0;
    code.replace("<span class=\"flag\">", "").replace("</span>", "").replace("&#39;", "'").replace("&#38;", "&")
}

/// The people are a viewer, an operator and the owner of the machine `a`, which backs up `/a` on request.
pub(super) fn a_limited_role_is_refused_and_gets_the_complete_command(fleet: &Fleet, people: &[Web; 3]) {
    fleet.operator(&["alert", "add", "old", "--command", "page"]).well();
    let audited = count(fleet, &["audit"], "entries");

    let disk = fleet.file("storage");
    for web in people {
        for (path, form) in [
            ("/fleet/a/settings", settings("/b", "manual", "save")),
            ("/fleet/a", vec![("action", "rename"), ("name", "c")]),
            ("/fleet/a/holds", Vec::new()),
            ("/fleet/a/lockout", vec![("certificate", "1")]),
            ("/fleet/a/recovery", Vec::new()),
            ("/fleet/a/kit", Vec::new()),
            ("/alerts/targets", MAIL.to_vec()),
            ("/alerts/test", vec![("name", "old")]),
            ("/alerts/remove", vec![("name", "old")]),
            ("/storage/copy", vec![("name", "usb"), ("dir", &*disk), ("any_dir", "on")]),
            ("/storage/sheet", Vec::new()),
            ("/storage/free", vec![("action", "prune")]),
        ] {
            assert_eq!(web.post(path, &form).status, 403, "{path}");
        }
        for path in ["/fleet/a/holds", "/fleet/a/kit", "/storage/sheet"] {
            assert_eq!(web.get(path).status, 403, "{path}");
        }
    }
    people[0].post("/fleet/a/restore", &[("path", "/a")]).is(403, &[]);
    for action in ["pin", "unpin", "forget", "undelete"] {
        let form = [("action", action), ("snapshot", "abcd")];
        // The owner may, and learns only that there is no such snapshot.
        assert_eq!(people.each_ref().map(|web| web.post("/fleet/a/snapshots", &form).status), [403, 403, 404]);
    }
    assert_eq!(count(fleet, &["audit"], "entries"), audited);

    let operator = &people[1];
    let home = format!("--home {}", node_host::text::path_word(&fleet.path("operator")));
    let shown = |path: &str, form: &[(&str, &str)]| command_in(&operator.post(path, form).is(200, &[]).body);
    let asking = [("action", "command")];
    assert_eq!(
        shown("/alerts/targets", &[&MAIL[..], &asking].concat()),
        format!(
            "nuthatch alert add 'o'\\''ps' --mail a@example.org --from n@example.org --smtp smtp://127.0.0.1:1 {home} &&\n\
             nuthatch alert test 'o'\\''ps' {home}"
        )
    );
    assert_eq!(
        shown("/storage/copy", &[("name", "usb"), ("dir", "/mnt/my disk"), asking[0]]),
        format!("nuthatch storage copy add usb --dir '/mnt/my disk' {home}")
    );
    let remote = |address| [("name", "box"), ("kind", "remote"), ("remote", address)];
    assert_eq!(
        shown("/storage/copy", &remote("rclone:next cloud:backups")),
        format!(
            "nuthatch storage copy add box --remote 'rclone:next cloud:backups' --rclone-config rclone.conf {home}"
        )
    );
    operator.post("/storage/copy", &remote("sftp://-oProxyCommand=true/x")).is(400, &["invalid host name"]);
    assert_eq!(
        shown("/fleet/a/settings", &settings("/a\r\n/b", "sun", "preview")),
        format!("nuthatch policy set client:a sources+=/b 'schedule=sun 02:00' {home}")
    );
    let recovery = operator.get("/fleet/a/recovery").is(200, &[]).body;
    assert_eq!(command_in(&recovery), format!("nuthatch token create --recover a {home}"));
    for path in ["/alerts/targets", "/storage/copy"] {
        assert!(!operator.get(path).is(200, &[]).body.contains("type=\"password\""), "{path}");
    }
}

#[test]
#[ignore = "variation"]
fn a_mistake_changes_nothing_and_no_secret_is_shown_or_logged() {
    let sites = Sites::new();
    let fleet = &sites.fleet;
    fleet.set("cluster", &["sources=/a"]);
    fleet.set("cluster", &["schedule=manual", "--fixed"]);
    let mut command = nuthatch();
    command.args(["web", "--json", "--home", &fleet.file("home"), "--data-dir", &fleet.file("not-enrolled")]);
    command.env("NUTHATCH_LOG", "debug").stderr(File::create(fleet.path("web.log")).unwrap());
    let web = Web::start_fleet_page(command);
    let mut seen = String::new();

    let save = |folders, when| web.post("/fleet/a/settings", &settings(folders, when, "save"));
    save("/a\r\nDocuments", "manual").is(400, &["absolute path", "Documents</textarea>"]);
    save("", "manual").is(400, &["at least one folder"]);
    save("/a", "daily").is(400, &["has fixed <code>schedule</code>"]);
    web.post("/fleet/a/holds", &[("through", "")]).is(409, &["Nothing was released"]);
    web.post("/storage/sheet", &[("answer", "aaaa-aaaa")]).is(400, &["not the confirmation code"]);

    let receiver = Receiver::new(Receiver::http);
    let add_target = |path: &str| {
        let url = format!("http://{}/{path}/{SECRET}", receiver.address);
        let hook = [("name", "chat"), ("channel", "webhook"), ("service", "json"), ("url", &url), ("token", SECRET)];
        web.post("/alerts/targets", &hook)
    };
    seen += &add_target(REFUSED).is(400, &["was not delivered", "was not kept", "value=\"chat\""]).body;
    let login = [("user", "ada"), ("password", SECRET)];
    seen += &web.post("/alerts/targets", &[&MAIL[..], &login].concat()).is(400, &["value=\"ada\""]).body;
    assert_eq!(count(fleet, &["alert", "targets"], "targets"), 0);
    add_target("hook").is(303, &[]);
    receiver.wait_for(&["/hook/", &format!("Bearer {SECRET}"), "test alert"], 1);
    seen += &web.get("/alerts").is(200, &["Added the alert target chat", "--webhook-file"]).body;
    seen += &add_target("other").is(400, &["exists already"]).body;
    web.post("/alerts/remove", &[("name", "chat")]).is(303, &[]);
    assert_eq!(count(fleet, &["alert", "targets"], "targets"), 0);

    let location = sites.far_location();
    let (endpoint, file) = location.split_once(" --credentials-file ").unwrap();
    let credential = fs::read_to_string(file).unwrap();
    let key =
        |name: &str| credential.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim_matches([' ', '=']);
    let secret_key = key("aws_secret_access_key");
    let add_copy = |secret_key: &str| {
        let keys = [("access_key", key("aws_access_key_id")), ("secret_key", secret_key)];
        web.post("/storage/copy", &[&[("name", "far"), ("kind", "bucket"), ("endpoint", endpoint)][..], &keys].concat())
    };
    let refused = add_copy(SECRET);
    assert!(refused.body.contains("Nothing was added") && refused.body.contains(endpoint), "{refused:?}");
    seen += &refused.body;
    web.post("/storage/copy", &[("name", "usb"), ("dir", &fleet.file("a"))]).is(400, &["disk is mounted"]);
    add_copy(secret_key).is(303, &[]);
    seen += &web.get("/storage").is(200, &["--credentials-file"]).body;
    sites.copy("run far").well();

    web.post("/fleet/a/recovery", &[]).is(303, &[]);
    let token = web.get("/fleet/a").between("id=\"new-token\">", "<").to_owned();
    for path in ["/fleet/a", "/fleet/a/recovery", "/tokens", "/audit", "/report", "/storage/sheet"] {
        seen += &web.get(path).is(200, &[]).body;
    }
    seen += &fs::read_to_string(fleet.path("web.log")).unwrap();
    for secret in [SECRET, secret_key, &token] {
        assert!(!seen.contains(secret), "{secret} was shown or logged");
    }
}

#[test]
fn snapshots_names_pauses_and_jobs_change_only_as_previewed() {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "keep_daily=7", "keep_last=5"]);
    let token = fleet.token(&["--uses", "2"]);
    for name in ["a", "b"] {
        fleet.enroll(name, &token).well();
    }
    for text in ["first", "second"] {
        put(&fleet.path("source/note"), text);
        fleet.back_up("a").well();
    }
    let web = Web::start(&fleet, "home");
    web.get("/fleet/a").is(200, &["The last 5 snapshots and one a day for 7 days"]);

    let was = [("was.folders", "/a"), ("was.when", "manual"), ("was.time", "02:00"), ("was.keep", "year")];
    let typed = [("folders", "/a"), ("when", "manual"), ("time", "02:00"), ("keep", "all"), ("action", "preview")];
    let preview = web.post("/fleet/a/settings", &[&was[..], &typed].concat());
    assert_eq!(preview.between("<ins>", "</ins>"), "+ Keeps: Every snapshot, forever");

    let listed = web.get("/fleet/a/snapshots").is(200, &[]).body;
    let ids: Vec<&str> = listed.split("name=\"snapshot\" value=\"").skip(1).map(|rest| &rest[..64]).collect();
    let mark = |action: &str, id: &str, previewed: &str| {
        web.post("/fleet/a/snapshots", &[("action", action), ("snapshot", id), ("previewed", previewed)])
    };
    let preview = |id: &str| mark("forget", id, "").between("name=\"previewed\" value=\"", "\"").to_owned();
    let kept = || web.get("/fleet/a/snapshots").between(">Kept <span>", "<").to_owned();
    web.post("/fleet/a/snapshots", &[("action", "pin")]).is(400, &["No snapshot is ticked"]);
    mark("forget_now", ids[0], "").is(400, &[]);
    assert!(!mark("pin", "<img src=x>", "").is(400, &[]).body.contains("<img src=x>"));
    mark("pin", ids[0], "").is(303, &[]);
    mark("forget", ids[0], "").is(400, &["is pinned"]);
    mark("unpin", ids[0], "").is(303, &[]);
    let previews = [preview(ids[0]), preview(ids[1])];
    assert_eq!(kept(), "2");
    mark("forget", ids[0], &previews[0]).is(303, &[]);
    // The other preview did not say that this snapshot is the last.
    mark("forget", ids[1], &previews[1]).is(409, &["Nothing was forgotten", "No complete snapshot"]);
    assert_eq!(kept(), "1");
    web.get("/fleet/a/snapshots?forgotten=true").is(200, &[ids[0]]);
    mark("undelete", ids[0], "").is(303, &[]);
    web.get("/fleet/a/snapshots").is(200, &[">Kept <span>2<", "Undeleted and pinned 1 snapshot"]);

    for until in ["", "tomorrow", "2001-01-01", "2999-01-01"] {
        web.post("/fleet/a", &[("action", "pause_until"), ("until", until)]).is(400, &["Nothing was paused"]);
    }
    assert_eq!(count(&fleet, &["order", "list"], "orders"), 0);
    let last_day = web.get("/fleet/a").between("\" max=\"", "\" required").to_owned();
    web.post("/fleet/a", &[("action", "pause_until"), ("until", &last_day)]).is(303, &[]);
    web.get("/fleet/a").is(200, &[&format!("to pause until {last_day} 00:00:00")]);

    let job = |name: &str, folders: &str, extra: (&str, &str)| {
        let was = [("was.folders", ""), ("was.when", "manual"), ("was.time", "02:00"), ("was.keep", "as-now")];
        let typed =
            [("folders", folders), ("exclude", "<img src=x>*"), ("when", "sun"), ("time", "02:00"), ("keep", "month")];
        web.post("/fleet/a/settings", &[&was[..], &typed, &[("job", name), ("action", "save"), extra]].concat())
    };
    let new = ("new", "true");
    assert!(
        !job("<img src=x>", "/photos", new).is(400, &["lower-case", "/photos</textarea>"]).body.contains("<img src=x>")
    );
    job("photos", "", new).is(400, &["at least one folder"]);
    job("main", "/photos", new).is(400, &["already has the job main"]);
    job("main", "/photos", ("clear", "true")).is(400, &["cannot be removed"]);
    job("Photos", "/photos", new).is(303, &[]);
    let page =
        web.get("/fleet/a").is(200, &["Job photos", "Every Sunday at 02:00", "one a day for 30 days", "Leaves out"]);
    assert!(!page.body.contains("<img src=x>"));
    web.get("/fleet/a/settings?job=photos").is(200, &["Remove this job", "*</textarea>"]);
    let was = [("was.folders", ""), ("was.when", "manual"), ("was.time", "02:00"), ("was.keep", "as-now")];
    let typed = [("folders", ""), ("exclude", "*.raw"), ("when", "manual"), ("time", "02:00"), ("keep", "as-now")];
    web.post("/fleet/a/settings", &[&was[..], &typed, &[("job", "main"), ("action", "save")]].concat()).is(303, &[]);
    let excludes = |job: &str| web.get(&format!("/fleet/a/settings?job={job}")).body.contains("*.raw");
    assert_eq!(["main", "photos"].map(excludes), [true, false]);
    job("photos", "/photos", ("clear", "true")).is(303, &[]);
    web.get("/fleet/a/settings?job=photos").is(404, &[]);

    for name in ["", "b", "line\nbreak"] {
        web.post("/fleet/a", &[("action", "rename"), ("name", name)]).is(400, &[]);
    }
    let renamed = web.post("/fleet/a", &[("action", "rename"), ("name", "<img src=x>")]).is(303, &[]);
    let id = renamed.header("location").rsplit('/').next().unwrap();
    for below in ["", "/snapshots", "/settings"] {
        let page = web.get(&format!("/fleet/{id}{below}")).is(200, &["img src=x"]);
        assert!(!page.body.contains("<img src=x>"), "{below}");
    }
}
