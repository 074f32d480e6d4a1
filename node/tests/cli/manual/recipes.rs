//! Runs the recipes in order, in a cluster of their own, and compares the files that they bring back.

use super::{
    read, root,
    transcripts::{Step, Walk, steps},
};
use crate::support::fleet::{Node, put};

pub const PAGE: &str = "docs/restore/recipes.md";
/// The subsections of this page continue the recipes with two rebuilds.
pub const REBUILDS: &str = "docs/reference/rebuild-reference.md";

/// The state that the page assumes: two machines with a backup, a saved kit, escrow, and an off-site copy.
const CLUSTER: &str = "\
one$ nuthatch node run --config orchestrator.toml
you$ nuthatch cluster init --name home --orchestrator one=192.0.2.1:7300#code
you$ nuthatch storage add main --endpoint https://s3.example.org --bucket backups --prefix home \
     --access-key-file access-key --secret-key-file secret-key
you$ nuthatch domain create home
you$ nuthatch storage copy add offsite --endpoint https://offsite.example.org/offsite \
     --access-key-file access-key --secret-key-file secret-key
you$ scp ~/.config/nuthatch/root.json friend:
offline$ nuthatch escrow create --parts 3 --needed 2 --output parts > escrow.key
offline$ scp escrow.key you:
you$ nuthatch escrow set home $(cat escrow.key) --yes
you$ nuthatch token create --uses 2 --output token
you$ scp token laptop:
you$ scp token desk:
laptop$ nuthatch enroll --token-file token --name laptop
desk$ nuthatch enroll --token-file token --name desk --owner company
laptop$ nuthatch snapshot create /home/ada
desk$ nuthatch snapshot create /home/bob
laptop$ nuthatch key export --output laptop.kit
laptop$ scp laptop.kit friend:
laptop$ cat laptop.kit | nuthatch key check
laptop$ rm /home/ada/thesis/chapter
laptop$ nuthatch snapshot create /home/ada";

/// The recipes, each with the commands that precede it.
const RECIPES: [(&str, &str); 6] = [
    ("A deleted file", CLUSTER),
    ("A lost kit", "friend$ rm laptop.kit\nlaptop$ rm laptop.kit"),
    ("A stolen laptop", ""),
    ("A person who leaves", ""),
    ("A replaced server", ""),
    (
        "A fire",
        "spare$ nuthatch snapshot create /home/ada\nyou$ nuthatch storage copy run offsite\n\
         spare$ rm new.kit\nspare$ nuthatch key export --output new.kit\nspare$ scp new.kit friend:",
    ),
];

/// Starts the storage of the off-site copy, with the same credential as the primary's.
fn offsite_storage(walk: &Walk) -> Node {
    let primary = read(&walk.home("store").join("storage.toml"));
    let primary = primary.replace(walk.storage.said[0].trim_start_matches("http://"), "127.0.0.1:0");
    let data_dir = |name: &str| format!("data_dir = {:?}", walk.home(name));
    let config = walk.home("offsite").join("storage.toml");
    put(&config, &primary.replace(&data_dir("store"), &data_dir("offsite")).replace("\"backups\"", "\"offsite\""));
    Node::start(&config, &["serving "])
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn recipes_work_as_printed() {
    let mut walk = Walk::new();
    let offsite = offsite_storage(&walk);
    let page = read(&root().join(PAGE));
    let rebuilds = read(&root().join(REBUILDS));
    let mut sections: Vec<&str> = page.split("\n## ").skip(1).collect();
    let (_, rebuilds) = rebuilds.split_once("\n## Rebuilds by hand").unwrap();
    sections.extend(rebuilds.split("\n### ").skip(1));
    assert_eq!(sections.len(), RECIPES.len(), "RECIPES must list every recipe");

    for (section, (title, before)) in sections.into_iter().zip(RECIPES) {
        assert!(section.starts_with(title), "{title:?} is not next");
        for mut step in steps(&format!("```console\n{before}\n```\n{section}")) {
            match &mut step {
                // The homes of Ada and Bob are the same paths for every machine.
                Step::Type { command, .. } => {
                    *command = command
                        .replace("/home/ada", "${HOME%/*}/laptop/ada")
                        .replace("/home/bob", "${HOME%/*}/desk/ada")
                        .replace("https://offsite.example.org", &offsite.said[0]);
                }
                Step::Lose(_) if title == "A fire" => walk.storage.kill(),
                Step::Lose(_) => {}
            }
            walk.take(&step);
        }
    }

    let chapter = walk.home("laptop").join("ada/thesis/chapter");
    let below = |target: &str| walk.home("spare").join(target).join(chapter.strip_prefix("/").unwrap());
    let friend = walk.home("friend");
    for file in [
        chapter.clone(),
        friend.join("fetched/chapter"),
        below("back"),
        friend.join("urgent/chapter"),
        below("after-fire"),
    ] {
        assert_eq!(read(&file), "laptop says something\n");
    }
    assert_eq!(read(&walk.home("you").join("handover/thesis/chapter")), "desk says something\n");
}
