//! Tests of the fleet page's forms over plain HTTP: mistakes, secrets, and the limited roles.

use std::fs::{self, File};

use super::{
    alerts::{REFUSED, Receiver},
    copies::Sites,
    fleet::{Fleet, nuthatch},
    people::key_of,
    web::Web,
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

#[test]
fn a_limited_role_is_refused_and_gets_the_complete_command() {
    let fleet = Fleet::ready();
    fleet.set("cluster", &["sources=/a", "schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet.operator(&["alert", "add", "old", "--command", "page"]).well();
    let people = [("viewer", &[][..]), ("operator", &[]), ("owner", &["--client", "a"])].map(|(role, more)| {
        fleet.operator(&[&["person", "add", role, &key_of(&fleet, role), "--role", role], more].concat()).well();
        Web::start(&fleet, role)
    });
    let audited = count(&fleet, &["audit"], "entries");

    let disk = fleet.file("storage");
    for web in &people {
        for (path, form) in [
            ("/fleet/a/settings", settings("/b", "manual", "save")),
            ("/fleet/a/holds", Vec::new()),
            ("/fleet/a/recovery", Vec::new()),
            ("/fleet/a/kit", Vec::new()),
            ("/alerts/targets", MAIL.to_vec()),
            ("/alerts/test", vec![("name", "old")]),
            ("/alerts/remove", vec![("name", "old")]),
            ("/storage/copy", vec![("name", "usb"), ("dir", &*disk), ("any_dir", "on")]),
            ("/storage/sheet", Vec::new()),
        ] {
            assert_eq!(web.post(path, &form).status, 403, "{path}");
        }
        for path in ["/fleet/a/holds", "/fleet/a/kit", "/storage/sheet"] {
            assert_eq!(web.get(path).status, 403, "{path}");
        }
    }
    people[0].post("/fleet/a/restore", &[("path", "/a")]).is(403, &[]);
    assert_eq!(count(&fleet, &["audit"], "entries"), audited);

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
fn a_mistake_changes_nothing_and_no_secret_is_shown_or_logged() {
    let sites = Sites::new();
    let fleet = &sites.fleet;
    fleet.set("cluster", &["sources=/a"]);
    fleet.set("cluster", &["schedule=manual", "--fixed"]);
    let mut command = nuthatch();
    command.args(["web", "--json", "--home", &fleet.file("home"), "--data-dir", &fleet.file("not-enrolled")]);
    command.env("NUTHATCH_LOG", "debug").stderr(File::create(fleet.path("web.log")).unwrap());
    let web = Web::start_as(command, true);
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
