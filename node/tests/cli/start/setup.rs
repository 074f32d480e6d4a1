//! `nuthatch setup`, on a directory and on a real S3 server.

use std::{
    env::var,
    fs,
    io::{BufRead as _, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use node_host::{OsRandom, passphrase::Passphrase, text::shell_word};
use node_session::home::{EncryptedKeyFile, KeyKind};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    backup::deduplication::number,
    start::basic_commands::contains_bytes,
    support::{
        agent::{eventually, polls},
        fleet::{Done, Node, nuthatch, put, run},
        host::{reserve_port, setup_ports, split_line},
        trees::{Noise, assert_same_content, files_below, put_noise_files},
    },
};

const PASSPHRASE: &str = "correct horse battery staple";

/// A directory that stands for a server and one client.
struct Site {
    dir: TempDir,
    /// The port options, which a repeated `setup` must not change.
    ports: String,
}

/// A process that is killed at the end of the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Site {
    fn new() -> Self {
        let site = Self { dir: tempfile::tempdir().unwrap(), ports: setup_ports() };
        put(&site.path("passphrase"), PASSPHRASE);
        put_noise_files(&site.path("source"), Noise { mebibytes: 1, seed: 1 });
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A command, given as one line, that runs in the site's directory.
    fn command(&self, line: &str) -> Command {
        let mut command = nuthatch();
        command.args(split_line(line)).current_dir(self.dir.path());
        command.env("NUTHATCH_HOME", self.path("home")).env("NUTHATCH_DATA_DIR", self.path("client"));
        command
    }

    fn run(&self, line: &str) -> Done {
        run(self.command(line).arg("--json"))
    }

    fn setup(&self, storage: &str) -> Command {
        let flags = format!("--no-service --address 127.0.0.1 {} --passphrase-file passphrase", self.ports);
        let mut command = self.command(&format!("setup {storage} {flags} --source"));
        command.arg(self.path("source"));
        command
    }

    /// Starts the server that a setup has left, and enrolls the client.
    fn join(&self, made: &Value) -> Node {
        let mut server = nuthatch();
        server.current_dir(self.dir.path());
        let first = if made["storage"].as_str().unwrap().starts_with('/') { "serving " } else { "listening on " };
        let server = Node::start_as(server, &self.path("home/server.toml"), &[first]);
        put(&self.path("token"), made["token"].as_str().unwrap());
        self.run("enroll --token-file token --name a").well();
        self.run("key export --output kit").well();
        server
    }

    #[track_caller]
    fn assert_restores(&self, target: &str, options: &str) {
        self.run(format!("restore latest:{} {target} {options}", self.path("source").display()).trim()).well();
        assert_same_content(&self.path("source"), &self.path(target));
    }

    /// Backs up twice, prunes the first snapshot, and restores with the orchestrator and with the kit.
    fn use_storage(&self, prune: &str, from_storage: &str) {
        let old = self.run("snapshot create").well()["snapshot"].as_str().unwrap().to_owned();
        put_noise_files(&self.path("source"), Noise { mebibytes: 1, seed: 2 });
        self.run("snapshot create").well();
        assert!(polls().any(|()| self.run("cluster status").json()["orchestrators"][0]["segments_waiting"] == 0));
        self.run(&format!("snapshot forget --client a {old} --now --yes")).well();
        assert!(number(&self.run(prune).well(), "bytes_freed") > 1 << 19);
        self.assert_restores("back", "");
        self.assert_restores("by-kit", &format!("--kit-file kit --from-storage {from_storage}"));
    }
}

#[test]
fn setup_and_enroll_are_enough_for_a_scheduled_backup() {
    let site = Site::new();
    let mut server = Running(site.setup("--dir disk").stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
    let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    put(&site.path("token"), &lines.find(|line| line.starts_with("nuthatch") && !line.contains(' ')).unwrap());
    let agent =
        site.command("enroll --token-file token --name a --run").stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let _agent = Running(agent.unwrap());
    assert!(polls().any(|()| site.run("client list").well()["clients"][0]["health"] == "good"));
    site.assert_restores("back", "");
    // A restore by the kit needs no temporary directory.
    site.run("key export --output kit").well();
    for options in ["by-cluster", "from-disk --from-storage disk"] {
        let mut restore = site.command(&format!("restore latest {options} --kit-file kit --json"));
        run(restore.env("TMPDIR", site.path("missing"))).well();
    }
    let again = run(site.setup("--dir disk").arg("--json")).well();
    assert_eq!((&again["token"], &again["pruning"]), (&Value::Null, &Value::Bool(true)), "{again}");
    site.run("setup --compression fast").fails(1, "invalid", &["another --compression", "domain list"]);
    site.run("setup --source /other").fails(1, "invalid", &["--source", "policy set"]);
    site.run("setup https://127.0.0.1:1/bucket").fails(1, "invalid", &["another storage"]);
    assert_eq!(site.run("snapshot retention a").well()["snapshots"].as_array().unwrap().len(), 1);

    // A takeover would replace the keys of an enrolled server, or lock out a machine that is running.
    let takeover = "setup --kit-file kit --client a --json";
    run(&mut site.command(takeover)).fails(1, "invalid", &["needs no words"]);
    run(site.command(takeover).env("NUTHATCH_DATA_DIR", site.path("other"))).fails(1, "invalid", &["is connected"]);

    kill_process(Pid::from_child(&server.0), Signal::TERM).unwrap();
    server.0.wait().unwrap();
    let start = format!("`nuthatch setup --home {}` starts it again", shell_word(&site.path("home").to_string_lossy()));
    site.run("snapshot create --retry-for 1s").fails(1, "retry", &[&start]);
}

#[test]
#[ignore = "variation"]
fn a_server_on_loopback_is_opened_in_one_step_and_reports_its_disk_in_few_words() {
    let site = Site::new();
    let mut server = site.join(&run(site.setup("--dir disk").arg("--json")).well());
    let text = |line: &str| run(&mut site.command(line));
    assert!(text("token create").stderr.contains("nuthatch setup --address HOST"));
    site.run("policy set a nice=3").well();
    site.run("policy set b nice=3").fails(2, "usage", &["selector"]);
    site.run("backup").well();
    let healthy = text("status").stdout;
    assert!(!healthy.contains("ledger") && !healthy.contains("three"), "{healthy}");

    // Another loopback address stands in for that of a network. The running server is replaced.
    let _restarted = Restarted(site.path("home/server.toml"));
    let opened = site.run("setup --address 127.0.0.2").well();
    server.kill();
    let address = opened["address"].as_str().unwrap();
    assert!(address.starts_with("127.0.0.2:"), "{opened}");
    site.run("token create --output second").well();
    site.run("enroll --token-file second --name b --data-dir b").well();
    site.run("backup --data-dir b").well();
    site.run(&format!("reconnect {address}")).well();
    site.assert_restores("back", "");

    fs::rename(site.path("disk/nuthatch"), site.path("unplugged")).unwrap();
    let missing = format!("Backups wait until {} is back.", site.path("disk/nuthatch").display());
    let short = eventually(|| text("status").stdout, |status| status.contains(&missing));
    assert!(short.contains("Problem: The backup disk is not mounted.") && !short.contains("bucket"), "{short}");
    assert!(text("status --verbose").stdout.contains("nuthatch storage undelete"));
}

/// The server that `setup` has left in the background, by its configuration.
struct Restarted(PathBuf);

impl Drop for Restarted {
    fn drop(&mut self) {
        let arguments = format!("\0node\0run\0--config\0{}\0", self.0.display());
        for process in fs::read_dir("/proc").unwrap().flatten() {
            if fs::read_to_string(process.path().join("cmdline")).is_ok_and(|line| line.ends_with(&arguments)) {
                let id = process.file_name().to_string_lossy().parse().unwrap();
                let _ = kill_process(Pid::from_raw(id).unwrap(), Signal::KILL);
            }
        }
    }
}

#[test]
fn setup_join_grows_the_cluster_to_three_by_the_printed_commands() {
    let site = Site::new();
    let made = run(site.setup("--dir disk").arg("--json")).well();
    let _first = site.join(&made);
    site.run("setup --join --no-service").fails(1, "invalid", &["server of a cluster", "Nothing was changed"]);
    site.run("setup --join --home two --dir other").fails(2, "usage", &["--join", "--dir"]);

    let join = |name: &str| format!("setup --join --no-service --address 127.0.0.1 --name {name} --home {name}");
    let mut nodes = Vec::new();
    let mut advice = Vec::new();
    for name in ["two", "three"] {
        let mut command = site.command(&format!("{} --port {}", join(name), reserve_port()));
        let mut node = Running(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
        let mut lines = BufReader::new(node.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
        let printed = lines.find_map(|line| line.strip_prefix("  nuthatch ").map(str::to_owned)).unwrap();
        nodes.push(node);

        let added =
            site.command(&format!("{} --passphrase-file passphrase", printed.replace('\'', ""))).output().unwrap();
        assert!(added.status.success(), "{added:?}");
        advice.push(String::from_utf8(added.stderr).unwrap());
    }
    assert!(advice[0].contains("Add a third: run `nuthatch setup --join`"), "{}", advice[0]);
    assert!(advice[1].contains("still depend on the storage main"), "{}", advice[1]);

    let again = site.run(&join("two")).well();
    assert_eq!(again["code"], Value::Null, "{again}");
    let listed = site.run("orchestrator list").well();
    let voters = listed["orchestrators"].as_array().unwrap().iter().filter(|node| node["voter"] == true);
    assert_eq!(voters.count(), 3, "{listed}");
}

#[test]
#[ignore = "variation"]
fn setup_resumes_after_a_failure_and_refuses_state_that_it_did_not_create() {
    let site = Site::new();
    let setup = |storage: &str| run(site.setup(storage).arg("--json"));
    put(&site.path("used/nuthatch/file"), "somebody's\n");
    setup("--dir used").fails(1, "invalid", &["did not begin", "Nothing was changed"]);
    site.run("setup --no-service --address 127.0.0.1 --port 0").fails(2, "usage", &["--dir"]);
    site.run("setup --dir disk --no-service --address https://nas").fails(2, "usage", &["host name"]);
    assert!(!site.path("home/setup.json").exists());

    // The cluster is made, and then its storage does not answer.
    put(&site.path("key"), "aws_access_key_id = a\naws_secret_access_key = b\n");
    setup("http://127.0.0.1:1/bucket --credentials-file key --compression strong").fails(
        1,
        "retry",
        &["again to continue"],
    );
    put(&site.path("disk/photo.jpg"), "not ours\n");
    // The sources and the compression of the first attempt still apply.
    let made = site.run(&format!("setup --dir disk --storage-port {}", reserve_port())).well();
    assert_eq!(made["storage"], site.path("disk/nuthatch").to_str().unwrap());
    setup("--dir other").fails(1, "invalid", &["another storage"]);
    let server = site.join(&made);
    assert_eq!(site.run("domain list").well()["domains"][0]["codec"], "zstd-9");
    site.run("setup --compression strong").well();
    let policy = site.run("policy get cluster").well().to_string();
    for path in ["source", "disk/nuthatch"] {
        assert!(policy.contains(site.path(path).to_str().unwrap()), "{policy}");
    }
    site.use_storage("storage prune --now", "disk");
    drop(server);

    fs::rename(site.path("disk"), site.path("unmounted")).unwrap();
    let unmounted = run(&mut site.command("node run --config home/server.toml"));
    assert!(unmounted.code == 1 && unmounted.stderr.contains("is its disk mounted?"), "{unmounted:?}");
    assert!(!site.path("disk").exists());
    fs::remove_file(site.path("home/setup.json")).unwrap();
    setup("--dir third").fails(1, "invalid", &["did not begin"]);
}

#[test]
fn the_recovery_key_of_a_setup_replaces_a_machine_and_is_in_no_file_of_the_server() {
    let site = Site::new();
    let setup = || run(site.setup("--dir disk --recovery-key").arg("--json")).well();
    let made = setup();
    let words = crate::emergencies::recovery_tokens::joined(&made["recovery_key"]);
    let _server = site.join(&made);
    site.run("snapshot create").well();
    assert_eq!(setup()["recovery_key"], Value::Null, "a repeated run keeps the key");

    site.run("token create --recover a --output recovery-token").well();
    put(&site.path("words"), &words);
    let done = site.run("recover --token-file recovery-token --kit-file words --data-dir spare --yes").well();
    assert!(done["name"] == "a" && done["in_escrow"] == true, "{done}");
    assert!(!done["notes"].to_string().contains("kit"), "{done}");
    site.assert_restores("back", "--data-dir spare");

    let seed = words.parse::<protocol::kit_words::KitWords>().unwrap().kit().seed().unwrap();
    let first_words: Vec<&str> = words.split(' ').take(4).collect();
    let listed = run(Command::new("find").args([site.path("home"), site.path("disk")]).args(["-type", "f"])).stdout;
    assert!(listed.contains("setup.json"), "{listed}");
    // The server may have replaced a temporary file in the meantime.
    for (path, bytes) in listed.lines().filter_map(|path| Some((path, fs::read(path).ok()?))) {
        assert!(!contains_bytes(&bytes, &seed), "{path} has the seed");
        // Splitting a database into words is slow.
        if !first_words.iter().all(|word| contains_bytes(&bytes, word.as_bytes())) {
            continue;
        }
        let text = String::from_utf8_lossy(&bytes);
        let found: Vec<&str> = text.split(|c: char| !c.is_ascii_lowercase()).filter(|word| !word.is_empty()).collect();
        assert!(!found.windows(4).any(|run| run == first_words), "{path} has the words");
    }
}

#[test]
#[ignore = "needs rclone"]
fn an_off_site_copy_by_rclone_restores_with_only_the_kit() {
    let site = Site::new();
    let server = site.join(&run(site.setup("--dir disk").arg("--json")).well());
    site.run("snapshot create").well();
    for arguments in ["--include /*/*/client/**", "--exclude /*/*/client/**"] {
        let mut rclone = Command::new("rclone");
        rclone
            .args(["copy", "disk/nuthatch/buckets", "offsite"])
            .args(arguments.split(' '))
            .current_dir(site.dir.path());
        assert_eq!(run(&mut rclone).code, 0);
    }
    drop(server);
    for lost in ["disk", "home", "client"] {
        fs::remove_dir_all(site.path(lost)).unwrap();
    }
    site.assert_restores("back", "--kit-file kit --from-storage offsite");
}

/// Writes the credential of the server that `.ci/storages` or `.ci/rgw` has started. Returns its endpoint.
fn real_server(site: &Site) -> String {
    let [access, secret] = ["S3_ACCESS_KEY", "S3_SECRET_KEY"].map(|name| var(name).expect(name));
    put(&site.path("key"), &format!("aws_access_key_id = {access}\naws_secret_access_key = {secret}\n"));
    var("S3_ENDPOINT").unwrap()
}

fn unique_name(site: &Site) -> String {
    format!("setup-{}", &blake3::hash(site.dir.path().as_os_str().as_encoded_bytes()).to_hex()[..16])
}

#[test]
#[ignore = "needs an S3 server"]
fn real_server_backs_up_prunes_and_restores() {
    let site = Site::new();
    let endpoint = real_server(&site);
    let storage = format!("{endpoint}/{}/{} --credentials-file key", var("S3_BUCKET").unwrap(), unique_name(&site));
    let made = run(site.setup(&storage).arg("--json")).well();
    assert!(made["pruning"] == false && made["notes"].to_string().contains("--irreversible"), "{made}");
    let notes = made["notes"].to_string();
    let creates_keys = var("S3_CREATES_KEYS").is_ok();
    assert_eq!(notes.contains("--admin-credentials-file"), creates_keys, "{notes}");
    assert!(!creates_keys || !notes.contains("may overwrite"), "{notes}");
    let _server = site.join(&made);
    assert_eq!(run(site.setup(&storage).args(["--json", "--irreversible"])).well()["pruning"], true);
    site.use_storage("storage prune --now --irreversible", &storage);
}

#[test]
#[ignore = "needs an S3 server"]
fn real_server_gets_a_bucket_and_a_restricted_key() {
    let site = Site::new();
    let endpoint = real_server(&site);
    let address = format!("{endpoint}/{}", unique_name(&site));
    let made = run(site.setup(&format!("{address} --admin-credentials-file key")).arg("--json"));
    if var("S3_CREATES_KEYS").is_err() {
        return made.fails(1, "invalid", &["only on MinIO and AWS"]);
    }
    let made = made.well();
    assert_eq!(made["pruning"], true, "the bucket is versioned, and the key cannot delete versions: {made}");
    let _server = site.join(&made);
    assert_eq!(site.run("storage list").well()["storages"][0]["flags"], serde_json::json!([]), "{made}");
    let refused = site.run(&format!("storage add second --endpoint {address}/nuthatch --admin-credentials-file key"));
    refused.fails(1, "invalid", &["already uses this location"]);
    assert!(refused.stdout.contains("Deleted the access key NUTHATCH"), "{refused:?}");
    site.use_storage("storage prune --now", &format!("{address}/nuthatch --credentials-file key"));
}

#[test]
#[ignore = "needs MinIO"]
fn versioned_bucket_is_freed_and_read_with_the_recovery_key() {
    let site = Site::new();
    let address = format!("{}/{}", real_server(&site), unique_name(&site));
    let options = format!("{address} --admin-credentials-file key --recovery-key");
    let made = run(site.setup(&options).arg("--json")).well();
    let server = site.join(&made);
    let old = site.run("snapshot create").well()["snapshot"].as_str().unwrap().to_owned();
    put_noise_files(&site.path("source"), Noise { mebibytes: 1, seed: 2 });
    site.run("snapshot create").well();
    assert!(polls().any(|()| site.run("cluster status").json()["orchestrators"][0]["segments_waiting"] == 0));
    site.run(&format!("snapshot forget --client a {old} --yes")).well();

    // The cluster's key cannot remove versions, so the command must not claim the space.
    let freed = run(&mut site.command("storage free --yes"));
    let said = format!("{}{}", freed.stdout, freed.stderr);
    assert_eq!(freed.code, 1, "{freed:?}");
    assert!(said.contains("that space is not free yet") && said.contains("remove the old versions"), "{said}");
    assert_eq!(site.run(&format!("snapshot undelete --client a {old}")).code, 1);
    site.assert_restores("back", "");

    drop(server);
    put(&site.path("words"), &crate::emergencies::recovery_tokens::joined(&made["recovery_key"]));
    // The address is the one that `setup` was given, without the prefix that it has added.
    let by_words = format!("--kit-file words --client a --from-storage {address} --credentials-file key");
    site.assert_restores("by-words", &by_words);
}

impl Site {
    /// Sets up a server with a fleet page, one backup and a copy on the disk `usb`. Saves the sheet, and leaves it running.
    fn before_the_loss(&self) -> Node {
        put(&self.path("password"), "a long password for the page\n");
        put(&self.path("unlock"), "a long passphrase that unlocks it\n");
        let secrets = "--web-password-file password --web-unlock-passphrase-file unlock";
        let web = format!("--web admin {secrets} --web-port {}", reserve_port());
        let made = run(self.setup(&format!("--dir disk {web}")).arg("--json")).well();
        assert!(made["web"]["role"] == "admin" && made["web"]["admin"] == "web-admin", "{made}");
        assert!(made["missing"].to_string().contains("a printed recovery sheet"), "{made}");
        let server = self.join(&made);
        self.run("snapshot create").well();
        fs::create_dir(self.path("usb")).unwrap();
        self.run(&format!("storage copy add usb --dir usb --any-dir --no-service --port {}", reserve_port())).well();
        self.run("sheet --page sheet.html").well();
        server
    }

    fn rebuild(&self, options: &str) -> Command {
        self.command(&format!("setup --home new --no-service --no-run --passphrase-file passphrase {options}"))
    }

    fn start_rebuilt(&self) -> Node {
        Node::start(&self.path("new/server.toml"), &["serving "])
    }
}

#[test]
pub fn setup_refuses_a_wrong_rebuild_and_then_rebuilds_the_server_on_its_old_disk() {
    let site = Site::new();
    let server = site.before_the_loss();
    // The copy's round may have written a ledger backup after the primary's last one. This change makes another due.
    site.run("policy set cluster nice=3").well();
    // The primary learns of the copy only with its next ledger backup. Their names begin with their position in the log.
    let newest = |directory: &str| {
        let heads = site.path(directory).join("buckets/nuthatch/repository/cluster/ledger").read_dir().unwrap();
        heads.map(|head| head.unwrap().file_name().to_str().unwrap()[..24].to_owned()).max()
    };
    assert!(polls().any(|()| newest("disk/nuthatch") >= newest("usb/nuthatch-copy")));
    site.run("sheet --confirm aaaa-aaaa").fails(1, "invalid", &["confirmation code"]);
    let sheet = site.run("sheet").well()["sheet"].as_str().unwrap().to_owned();
    let code = sheet.split_whitespace().last().unwrap();
    // The page's service has no root key, and asks the same question in its own directory.
    let is_reminded = || {
        let of_service = site.run("sheet --home home/web").well()["sheet_missing"] == true;
        (run(&mut site.command("status")).stdout.contains("No current recovery sheet"), of_service)
    };
    assert_eq!(is_reminded(), (true, true));
    assert_eq!(site.run(&format!("sheet --confirm {code}")).well()["sheet_missing"], false);
    assert_eq!(is_reminded(), (false, false));

    let rebuild = |options: &str| run(site.rebuild(options).arg("--json"));
    rebuild("--dir disk --root-key sheet.html --yes").fails(1, "invalid", &["still running"]);
    drop(server);
    let foreign = EncryptedKeyFile::encrypt(KeyKind::Root, &[7; 32], None, &Passphrase::new(PASSPHRASE), &OsRandom);
    put(&site.path("foreign.json"), &serde_json::to_string(&foreign.unwrap()).unwrap());
    put(&site.path("torn"), &sheet[..sheet.find("\n5: ").unwrap()]);
    rebuild("--dir disk --address 127.0.0.1 --port 0").fails(1, "invalid", &["holds a cluster", "--root-key"]);
    rebuild("--dir disk --root-key foreign.json --yes").fails(1, "not_found", &["another cluster"]);
    rebuild("--dir disk --yes").fails(2, "usage", &["--root-key"]);
    rebuild("--dir disk --root-key torn --yes").fails(1, "invalid", &["line 5"]);
    rebuild("--dir source --root-key sheet.html --yes").fails(1, "not_found", &["holds no repository"]);
    rebuild("--dir usb --root-key sheet.html --yes").fails(2, "usage", &["is a copy", "--from"]);
    rebuild("--from usb --dir disk --root-key sheet.html --yes").fails(1, "invalid", &["leave --from out"]);
    // A rebuild that cannot read its copy leaves nothing that a bare `setup` could continue.
    rebuild("--from ./unplugged --dir fresh --root-key sheet.html --yes").fails(1, "not_found", &["unplugged"]);
    rebuild("--address 127.0.0.1 --port 0").fails(2, "usage", &["the storage is missing", "--root-key"]);
    let preview = rebuild("--dir disk --root-key sheet.html").well();
    assert!(preview["acted"] == false && preview["snapshots"] == 1, "{preview}");
    assert!(!site.path("new").exists(), "a refusal or a preview has left something behind");

    let options =
        format!("--dir disk --root-key sheet.html --yes --web-password-file password --web-port {}", reserve_port());
    let rebuilt = rebuild(&options).well();
    assert!(rebuilt["rebuilt"] == true && rebuilt["web"]["role"] == "operator", "{rebuilt}");
    assert!(!rebuilt["missing"].to_string().contains("sheet"), "{rebuilt}");
    assert!(fs::read_to_string(site.path("new/server.toml")).unwrap().contains("tcp_listen"));
    let _server = site.start_rebuilt();
    site.assert_restores("back", "");
    rebuild("--dir disk --root-key foreign.json --yes").fails(1, "invalid", &["already holds the keys"]);
    rebuild("--from usb --dir other --root-key sheet.html --yes").fails(1, "invalid", &["server of a cluster"]);
    assert_eq!(rebuild("--dir disk --root-key sheet.html --yes").well()["rebuilt"], true);
    assert_eq!(rebuild("--from disk --yes").well()["rebuilt"], true, "the first run has saved the root key");

    assert!(rebuilt["notes"].to_string().contains("storage copy add usb --dir DIR --adopt"), "{rebuilt}");
    let status = || run(&mut site.command("status --home new")).stdout;
    let before = eventually(status, |text| text.contains("The copy usb has not been checked since the rebuild."));
    assert!(before.contains("copy add usb --dir DIR --adopt") && !before.contains("not complete"), "{before}");
    site.run(&format!("storage copy add usb --dir usb --adopt --any-dir --home new --port {}", reserve_port())).well();
    eventually(status, |text| text.contains("The copy usb has all backups") && !text.contains("since the rebuild"));
}

#[test]
#[ignore = "variation"]
fn an_interrupted_rebuild_from_a_copy_continues_at_a_new_address() {
    let site = Site::new();
    drop(site.before_the_loss());
    for lost in ["disk", "home"] {
        fs::remove_dir_all(site.path(lost)).unwrap();
    }

    let port = reserve_port();
    let options =
        format!("--from usb --dir fresh --root-key sheet.html --yes --port {port} --storage-port {}", reserve_port());
    let mut first = Running(site.rebuild(&options).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(first.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.starts_with("Rebuilding the cluster")));
    rustix::process::kill_process(rustix::process::Pid::from_child(&first.0), rustix::process::Signal::TERM).unwrap();
    first.0.wait().unwrap();
    // An earlier release could store a pack that a dropped connection had cut short.
    let stored = files_below(&site.path("fresh"));
    let pack = stored.iter().find(|path| path.to_string_lossy().contains("/pack/")).unwrap();
    let whole = fs::read(pack).unwrap();
    fs::write(pack, &whole[..whole.len() / 2]).unwrap();

    run(&mut site.rebuild("--json --machines 3")).fails(2, "usage", &["--machines does not apply to a rebuild"]);
    let rebuilt = run(&mut site.rebuild("--json")).well();
    assert!(fs::read(pack).unwrap() == whole, "the cut pack is copied again");
    assert_eq!(rebuilt["storage"], site.path("fresh/nuthatch").to_str().unwrap());
    assert!(rebuilt["missing"].to_string().contains("sheet"), "the sheet names the old address: {rebuilt}");
    let _server = site.start_rebuilt();
    site.run(&format!("reconnect 127.0.0.1:{port}")).well();
    let admins = site.run("admin list --home new").well();
    assert_eq!(admins["admins"].as_array().unwrap().len(), 1, "the lost server's key is removed: {admins}");
    site.assert_restores("back", "");
    put_noise_files(&site.path("source"), Noise { mebibytes: 1, seed: 2 });
    site.run("snapshot create").well();
    site.run("storage copy run usb --home new").well();
    site.assert_restores("from-usb", "--kit-file kit --from-storage usb");
    site.assert_restores("from-primary", "--kit-file kit --from-storage fresh");
}

#[test]
#[ignore = "variation"]
fn a_bucket_fills_the_new_primary_and_stays_a_copy_and_its_damage_is_reported() {
    let site = Site::new();
    let server = site.join(&run(site.setup("--dir disk").arg("--json")).well());
    site.run("snapshot create").well();
    let storage = "roles = [\"storage\"]\n[storage]\nlisten = \"127.0.0.1:0\"\n";
    put(&site.path("far.toml"), &format!("data_dir = {:?}\n{storage}", site.path("far")));
    let far = Node::start(&site.path("far.toml"), &["serving "]);
    let bucket = format!("{}/nuthatch/copy --credentials-file far/objects/access/credentials", far.said[0]);
    site.run(&format!("storage copy add far --endpoint {bucket}")).well();
    site.run("storage copy run far").well();
    drop(server);
    fs::remove_dir_all(site.path("disk")).unwrap();

    // No snapshot needs this object, whose content does not match its name.
    let (domain, hash) = ("1".repeat(32), "2".repeat(64));
    let rotten = format!("domain/{domain}/pack/22/{}1-{hash}=", "0".repeat(23));
    put(&site.path("far/objects/buckets/nuthatch/copy").join(&rotten), "rot");
    let rebuilt = run(&mut site.rebuild(&format!("--from {bucket} --dir fresh --root-key home/root.json --yes")));
    assert!(rebuilt.code == 3 && rebuilt.stderr.contains("does not match its hash"), "{rebuilt:?}");
    for location in ["far/objects/buckets/nuthatch/copy", "fresh/nuthatch/buckets/nuthatch/repository"] {
        fs::remove_file(site.path(location).join(&rotten)).unwrap();
    }

    let _server = site.start_rebuilt();
    let is_read = || site.run("storage copy list --home new").well()["primaries"][0]["read_ms"].is_u64();
    assert!(polls().any(|()| is_read()), "the leader looks for the damage");
    site.assert_restores("back", "");
    put_noise_files(&site.path("source"), Noise { mebibytes: 1, seed: 2 });
    site.run("snapshot create").well();
    site.run("storage copy run far --home new").well();
    site.assert_restores("from-far", &format!("--kit-file kit --from-storage {bucket}"));
}
