//! The table of reading commands and pages, and the comparison of their cautions with the expected ones.

use rustix::process::Signal;
use serde_json::Value;

use super::{Machine, Source};
use crate::{
    restore::mount::Mounted,
    support::{agent::eventually, fleet::run},
    web::fleet_page::Web,
};

/// `FOLDER` and `FILE` are in the snapshots, and `OUT` does not exist.
const COMMANDS: [&str; 14] = [
    "restore latest OUT",
    "restore latest:FOLDER OUT",
    "restore latest:FILE OUT",
    "dump latest:FOLDER --target OUT",
    "dump latest:FILE --target OUT",
    "ls latest FOLDER",
    "snapshot show latest",
    "snapshot diff latest latest",
    "share create latest:FOLDER",
    "verify latest",
    "verify",
    "snapshots",
    "find file0",
    "versions FILE",
];

/// The readings that copy the whole folder, and so leave out the files of other accounts.
const OF_WHOLE_FOLDER: [&str; 5] = [COMMANDS[0], COMMANDS[1], COMMANDS[3], PAGES[5], JOB];

const PAGES: [&str; 6] = [
    "/restore",
    "/restore?snapshot=LATEST&path=FOLDER",
    "/restore/file?path=FILE",
    "/restore/search?pattern=file0",
    "/restore/additions",
    "/restore/confirm?snapshot=LATEST&path=FOLDER&in_place=true",
];
const JOB: &str = "/restore/jobs/1";

/// The outcome that every reading must have.
#[derive(Debug, Clone, Copy, Default)]
pub struct Expected<'a> {
    pub kinds: &'a [&'a str],
    /// The snapshot that a caution must name.
    pub alternative: Option<&'a str>,
    pub exit_of_latest: i32,
    /// Whether the source has a commit that it cannot read, which fails a verification of all snapshots.
    pub is_damaged: bool,
    pub has_withheld: bool,
}

impl<'a> Expected<'a> {
    pub fn loss(kinds: &'a [&'a str], alternative: &'a str) -> Self {
        Self { kinds, alternative: Some(alternative), ..Self::default() }
    }

    fn withholds(&self, reading: &str) -> bool {
        self.has_withheld && OF_WHOLE_FOLDER.contains(&reading)
    }

    fn exit(&self, command: &str) -> i32 {
        match command {
            _ if self.withholds(command) => 3,
            _ if command.contains("latest") => self.exit_of_latest,
            "verify" if self.is_damaged => 1,
            _ => 0,
        }
    }

    /// Whether a reading has shown these kinds, and has named the other snapshot in its `text`.
    fn matches(&self, source: Source, reading: &str, shown: &[&str], text: &str) -> bool {
        let mut kinds: Vec<&str> = Vec::new();
        if source == Source::Agent {
            kinds.push("own_files_only");
        }
        kinds.extend(self.kinds);
        if self.withholds(reading) {
            kinds.push("withheld");
        }
        shown == kinds && self.is_named_in(text)
    }

    fn is_named_in(&self, text: &str) -> bool {
        self.alternative.is_none_or(|id| {
            [format!("after snapshot {} from", &id[..8]), format!("restore?snapshot={id}")]
                .iter()
                .any(|name| text.contains(name))
        })
    }
}

/// Runs every reading that a source offers, and describes those that differ from the expectation.
pub fn faults(machine: &Machine, source: Source, expected: &Expected<'_>) -> Vec<String> {
    let is_offered = |command: &&&str| match command.split(' ').next() {
        Some("share" | "verify") if expected.kinds.contains(&"no_quorum") => false,
        Some("share") => source == Source::Keys,
        Some("verify") => !matches!(source, Source::Agent | Source::Share),
        _ => true,
    };
    let commands = COMMANDS.iter().filter(is_offered);
    let mut faults: Vec<String> = commands.filter_map(|line| command_fault(machine, source, expected, line)).collect();
    faults.extend(mount_fault(machine, source, expected));
    if matches!(source, Source::Keys | Source::Kit | Source::Agent) {
        faults.extend(page_faults(machine, source, expected));
    }
    faults.iter().map(|fault| format!("{source:?}, {expected:?}: {fault}")).collect()
}

fn kinds(object: &Value) -> Vec<&str> {
    let Some(cautions) = object["cautions"].as_array() else { return vec!["no key `cautions`"] };
    cautions.iter().map(|caution| caution["kind"].as_str().unwrap()).collect()
}

fn with_paths(machine: &Machine, text: &str) -> String {
    text.replace("FILE", "FOLDER/file0").replace("FOLDER", machine.folder.path().to_str().unwrap())
}

fn command_fault(machine: &Machine, source: Source, expected: &Expected<'_>, line: &str) -> Option<String> {
    let scratch = tempfile::tempdir().unwrap();
    let out = scratch.path().join("out").to_str().unwrap().to_owned();
    let words: Vec<String> =
        line.split(' ').map(|word| if word == "OUT" { out.clone() } else { with_paths(machine, word) }).collect();
    let mut command = machine.command(source, &Vec::from_iter(words.iter().map(String::as_str)));
    if expected.alternative.is_some() && matches!(words[0].as_str(), "restore" | "dump") {
        command.args(["--at", "now"]);
    }
    // `ls` has no final JSON object, so it stands for the text output.
    let is_text = words[0] == "ls";
    if !is_text {
        command.arg("--json");
    }
    let done = run(&mut command);

    let is_shown = if expected.exit_of_latest == 1 && line.contains("latest") {
        format!("{done:?}").contains("`latest` cannot be used")
    } else if is_text {
        done.stderr.matches("Warning: ").count() == expected.kinds.len() && expected.is_named_in(&done.stderr)
    } else {
        let result = done.json();
        let is_complete_right = words[0] != "restore" || result["complete"] == !expected.withholds(line);
        is_complete_right && expected.matches(source, line, &kinds(&result), &result["notes"].to_string())
    };
    (!is_shown || done.code != expected.exit(line)).then(|| format!("{line}: {done:?}"))
}

fn mount_fault(machine: &Machine, source: Source, expected: &Expected<'_>) -> Option<String> {
    let mounted = Mounted::start(machine.command(source, &["mount"]), machine.fleet().path("mount"));
    let report = mounted.report.clone();
    let has_latest = mounted.path("latest", &machine.file(0)).exists();
    let exit = mounted.stop(Signal::TERM);

    let is_latest_right = match expected.exit_of_latest {
        1 => !has_latest,
        code => has_latest && exit == Some(code),
    };
    let is_right = is_latest_right && expected.matches(source, "mount", &kinds(&report), &report.to_string());
    (!is_right).then(|| format!("mount: {report}, has latest: {has_latest}, exit: {exit:?}"))
}

fn page_faults(machine: &Machine, source: Source, expected: &Expected<'_>) -> Vec<String> {
    let web = Web::start_my_backups(machine.command(source, &["web", "--json"]));
    let first = web.get("/restore");
    // After an alarm, the first page asks, and its last answer is the newest snapshot.
    let latest = match first.body.split_once("id=\"which-files\"") {
        Some((_, answers)) => answers.rsplit_once("restore?snapshot=").unwrap().1[..64].to_owned(),
        None => first.between("data-snapshot=\"", "\"").to_owned(),
    };
    let mut pages =
        PAGES.map(|page| (page, web.get(&with_paths(machine, &page.replace("LATEST", &latest))).body)).to_vec();

    // The folder is unchanged since the backup, so this restore overwrites nothing.
    let folder = with_paths(machine, "FOLDER");
    let form = [("snapshot", &*latest), ("path", &folder), ("in_place", "true"), ("replaced", &"0".repeat(32))];
    web.post("/restore/jobs", &form).is(303, &[]);
    pages.push((JOB, eventually(|| web.get(JOB).body, |body| !body.contains("<progress"))));

    let fault = |(page, body): &(&str, String)| {
        let shown: Vec<&str> =
            body.split("data-caution=\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        let is_complete_right = *page != JOB || body.contains("The restore is complete") != expected.has_withheld;
        (!is_complete_right || !expected.matches(source, page, &shown, body)).then(|| format!("{page}: {shown:?}"))
    };
    pages.iter().filter_map(fault).collect()
}
