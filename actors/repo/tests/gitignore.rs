//! A backup keeps exactly the paths that `git check-ignore` does not report, given the same ignore files.
#![allow(clippy::disallowed_methods, reason = "git needs real files")]

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    process::{Command, Output},
};

use proptest::{prelude::*, sample::select, test_runner::TestRunner};

use crate::support::World;

const DIRECTORIES: [&str; 5] = ["a", "a/a", "a/a/b", "a/B", "b"];
const FILES: [&str; 22] = [
    "ab", "A", "1", "a.o", "a.", ".o", "{a}", "{", "[a]", "]", "-", "!a", "#a", "a ", " a", "a\t", "a,b", "*", "\\",
    "^", "é", "aé",
];
/// Pieces of patterns, separated by `|`.
const PIECES: &str = "a|a|a|b|B|1|.o|.|/|/|/|*|*|**|**/|/**|?|[|]|[a-b]|[!a]|[^a]|[b-a]|[]a]|[+-9]|[a\\]]|[é]|\
                      [[:upper:]]|[[:alnum:]-]|[![:punct:]]|[[:blank:]]|[:|:]|{|}|{a}|,|-|!|#| |\t|\\|\\ |\\*|é|^";

fn line() -> impl Strategy<Value = String> {
    let pieces = proptest::collection::vec(select(PIECES.split('|').collect::<Vec<_>>()), 1..5);
    let line =
        (select(&["", "", "", "!", "/", "!/"][..]), pieces).prop_map(|(sign, all)| sign.to_owned() + &all.concat());
    line.prop_filter("a documented difference, or a case that gitignore(5) does not define", |line| {
        let body = line.strip_prefix('!').unwrap_or(line);
        let (literal, wildcards) = body.split_at(body.find(['*', '?', '[', '\\']).unwrap_or(body.len()));
        // Git strips the literal prefix first, so that it reads `a**/b` as if the stars started a component.
        let is_git_quirk = wildcards.starts_with("**") && !literal.is_empty() && !literal.ends_with('/');
        !(is_git_quirk || line.contains("**\\/") || line.contains('{') && line.contains(','))
    })
}

fn files() -> Vec<String> {
    let parents = [""].into_iter().chain(DIRECTORIES);
    parents.flat_map(|parent| FILES.map(|name| Path::new(parent).join(name).to_str().unwrap().to_owned())).collect()
}

fn git(directory: &Path) -> Command {
    let mut git = Command::new("git");
    git.current_dir(directory).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
    git.env("GIT_CONFIG_NOSYSTEM", "1");
    git
}

fn kept_by_git(directory: &Path, ignore_files: &[(&str, String)]) -> BTreeSet<String> {
    for (parent, text) in ignore_files {
        fs::write(directory.join(parent).join(".gitignore"), text).unwrap();
    }
    let all: BTreeSet<String> = files().into_iter().chain(DIRECTORIES.map(String::from)).collect();
    let list = directory.join(".git/paths");
    fs::write(&list, all.iter().flat_map(|path| [path, "\0"]).collect::<String>()).unwrap();
    let mut command = git(directory);
    command.args(["check-ignore", "--no-index", "--stdin", "-z"]).stdin(fs::File::open(list).unwrap());
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(matches!(status.code(), Some(0 | 1)), "{}", String::from_utf8_lossy(&stderr));
    &all - &String::from_utf8(stdout).unwrap().split('\0').map(String::from).collect()
}

async fn kept_by_backup(ignore_files: &[(&str, String)]) -> BTreeSet<String> {
    let mut world = World::new();
    let source = Path::new("/src");
    for path in files().iter() {
        world.files.write(source.join(path), "");
    }
    for (parent, text) in ignore_files {
        world.files.write(source.join(parent).join(".nuthatchignore"), text.clone());
    }
    let snapshot = world.backup(&["/src"]).await.commit_facts.object;
    let job =
        crate::support::reading::ListRun { snapshot, segments: world.segments(), path: source.into(), recursive: true };
    let mut paths = BTreeSet::new();
    crate::support::reading::ls(&world.context, job, &mut |path, _| {
        paths.insert(path.strip_prefix(source).unwrap().to_str().unwrap().to_owned());
        true
    })
    .await
    .unwrap();
    paths.retain(|path| !path.ends_with(".nuthatchignore"));
    paths
}

#[test]
#[ignore = "needs git"]
fn ignore_files_agree_with_git() {
    let directory = tempfile::tempdir().unwrap();
    let initialized =
        git(directory.path()).args(["init", "--quiet", "--template="]).status().expect("git is installed");
    assert!(initialized.success());
    for path in DIRECTORIES.iter() {
        fs::create_dir(directory.path().join(path)).unwrap();
    }
    for path in files().iter() {
        fs::write(directory.path().join(path), "").unwrap();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let text = || {
        let lines = proptest::collection::vec(line(), 0..8);
        (lines, select(&["\n", "\r\n"][..])).prop_map(|(lines, end)| lines.join(end) + end)
    };
    let cases = std::env::var("PROPTEST_CASES").map_or(64, |cases| cases.parse().unwrap());
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    let result = TestRunner::new(config).run(&(text(), text()), |(outer, inner)| {
        let ignore_files = [("", outer), ("a", inner)];
        let git = kept_by_git(directory.path(), &ignore_files);
        let backup = runtime.block_on(kept_by_backup(&ignore_files));
        prop_assert!(git == backup, "only git keeps {:?}; only the backup keeps {:?}", &git - &backup, &backup - &git);
        Ok(())
    });
    result.unwrap();
}
