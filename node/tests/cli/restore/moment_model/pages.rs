//! Compares the lists, archives and restores of the Restore pages with the model, by each route to a folder.

use std::{
    collections::BTreeSet,
    io::Cursor,
    path::{Path, PathBuf},
};

use super::{Backup, Files, Job, differences, model, read};
use crate::{
    support::{agent::eventually, fleet::nuthatch, shared_fleet::Member},
    web::fleet_page::{Reply, Web},
};

struct Visitor<'a> {
    web: Web,
    machine: &'a Member<'a>,
}

/// The target and the markup of each link in a part of a page.
fn links(html: &str) -> impl Iterator<Item = (String, &str)> {
    html.split("<a ").skip(1).map(|link| {
        let link = link.split("</a>").next().unwrap();
        let target = &link[link.find("/restore").unwrap()..];
        (target.split('"').next().unwrap().replace("&#38;", "&"), link)
    })
}

fn rows(page: &Reply) -> &str {
    if page.body.contains("<tbody>") { page.between("<tbody>", "</tbody>") } else { "" }
}

impl Visitor<'_> {
    #[track_caller]
    fn follow(&self, html: &str, markup: &str) -> Reply {
        let (target, _) =
            links(html).find(|(_, link)| link.contains(markup)).unwrap_or_else(|| panic!("{markup}: {html}"));
        self.web.get(&target).is(200, &[])
    }

    fn up_to_top(&self, page: Reply) -> Reply {
        if page.body.contains("<h1>top</h1>") {
            page
        } else {
            self.follow(page.between("class=\"crumbs\"", "</nav>"), ">top")
        }
    }

    /// Opens a folder from the page of `top`.
    fn down_to(&self, top: Reply, folder: &str) -> Reply {
        folder.split('/').skip(1).fold(top, |page, name| self.follow(rows(&page), &format!("<span>{name}<")))
    }

    /// The files in the lists at and below a page, each with the content that its own page shows.
    fn listed(&self, page: &Reply, folder: &Path) -> Files {
        let mut files = Files::new();
        for (target, link) in links(rows(page)) {
            let path = folder.join(link.split_once("<span>").unwrap().1.split('<').next().unwrap());
            if let Some(query) = target.strip_prefix("/restore/file") {
                files.insert(path, String::from_utf8(self.web.download(&format!("/restore/download{query}"))).unwrap());
            } else {
                files.extend(self.listed(&self.web.get(&target), &path));
            }
        }
        files
    }

    /// Checks that the page's list, zip archive and restore all have the files of `state` that are in `folder`.
    #[track_caller]
    fn check(&self, page: &Reply, folder: &str, state: &Files, route: &str) {
        let mut expected = state.clone();
        expected.retain(|file, _| file.starts_with(folder));
        assert_eq!(self.listed(page, folder.as_ref()), expected, "the list of {folder} by {route}");

        let actions = page.between("folder-actions", "</div>");
        let (zip, _) = links(actions).find(|(_, link)| link.contains("Download zip")).unwrap();
        let unpacked = tempfile::tempdir().unwrap();
        zip::ZipArchive::new(Cursor::new(self.web.download(&zip))).unwrap().extract(unpacked.path()).unwrap();
        let parent = Path::new(folder).parent().unwrap().to_str().unwrap();
        assert_eq!(read(unpacked.path(), parent), expected, "the zip of {folder} by {route}");

        let confirm = self.follow(actions, "Restore…");
        let snapshot = confirm.between("name=\"snapshot\" value=\"", "\"");
        let started = self
            .web
            .post("/restore/jobs", &[("snapshot", snapshot), ("path", &self.machine.file(folder))])
            .is(303, &[]);
        let run = &started.header("location")[started.header("location").find("/restore").unwrap()..];
        eventually(|| self.web.get(run).body, |page| page.contains("The restore is complete"));
        let copy = confirm.between("<dd class=\"mono path\">", "<");
        assert_eq!(read(copy.as_ref(), folder), expected, "the restore of {folder} by {route}");
    }
}

pub(super) fn compare(machine: &Member<'_>, jobs: &[Job], backups: &[Backup], folders: &[&str]) {
    let mut command = nuthatch();
    command.args(["web", "--json", "--home", &machine.file("none"), "--data-dir", &machine.fleet.file(&machine.name)]);
    let visitor = Visitor { web: Web::start_my_backups(command), machine };
    let first = || visitor.web.get("/restore").is(200, &["<h1>top</h1>"]);
    let newest = model(jobs, backups);
    let or_top =
        |folder, state: &Files| if state.contains_key(&Path::new(folder).join("keep")) { folder } else { "top" };

    let folder = or_top(folders[0], &newest);
    let page = visitor.down_to(first(), folder);
    visitor.check(&page, folder, &newest, "the first page");
    let of_day = visitor.follow(page.between("class=\"days\"", "</div>"), "<time");
    visitor.check(&visitor.up_to_top(of_day), "top", &newest, "its day");

    let found = visitor.web.get(&format!("/restore/search?pattern={}/keep", machine.file(folder)));
    let results = found.body.rsplit("<tbody>").next().unwrap().split("</tbody>").next().unwrap();
    visitor.check(&visitor.up_to_top(visitor.follow(results, "keep")), "top", &newest, "a search");

    // The times of a day are listed with the newest first.
    let times: Vec<String> = links(page.between("class=\"pills\"", "</div>")).map(|(target, _)| target).collect();
    for ((count, time), other) in (1..=backups.len()).rev().zip(&times).zip(&folders[1..]) {
        let state = model(jobs, &backups[..count]);
        let top = visitor.up_to_top(visitor.web.get(time));
        let changes = visitor.follow(top.between("folder-actions", "</div>"), "What changed");
        let other = or_top(other, &state);
        visitor.check(&visitor.down_to(top, other), other, &state, &format!("the time of backup {count}"));

        // A folder that was added stands for its files.
        let before = if count > 1 { model(jobs, &backups[..count - 1]) } else { state.clone() };
        let changed =
            rows(&changes).split("<tr>").filter(|row| row.contains("<span>") && !row.contains(">Attributes<"));
        let name =
            |row: &str| row.split_once("<span>").unwrap().1.split("</span>").next().unwrap().replace("<wbr>", "");
        let shown: BTreeSet<PathBuf> = changed.map(|row| Path::new("top").join(name(row))).collect();
        let expected = differences(&before, &state);
        assert!(expected.iter().all(|file| shown.iter().any(|row| file.starts_with(row))), "{expected:?} {shown:?}");
        assert!(shown.iter().all(|row| expected.iter().any(|file| file.starts_with(row))), "{expected:?} {shown:?}");
        let browsed = visitor.follow(changes.between("class=\"page-head\"", "<section"), "Browse this folder");
        assert_eq!(visitor.listed(&browsed, "top".as_ref()), state, "the list by the changes of backup {count}");
    }
}
