//! Selects the part of a snapshot to restore, by paths and patterns.
//!
//! Patterns are relative to the directory at which the restore starts. One that starts with `/` also matches as an
//! absolute path in the snapshot, and as an absolute path in the target if it spells out the target.
//!
//! Invariant: a directory that cannot contain a selected entry is not read, so the cost depends on the size of the
//! selection rather than of the snapshot.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use patterns::{Finding, Pattern, Patterns, Review, Route, Usage, WalkReview, below_root, quoted};
use protocol::path::{Component, Path, PathBuf};

use crate::{
    error::{Kind, RepoError},
    progress::Progress,
    region::Region,
    spelling,
};

/// The filters that an entry must all pass to be restored. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// Subtrees to restore, relative to the start of the restore. Empty means all.
    pub paths: Vec<PathBuf>,
    /// Patterns to include. Empty means all.
    pub include: Vec<String>,
    /// Patterns to exclude.
    pub exclude: Vec<String>,
    /// Subtrees to exclude, as literal paths.
    pub except: Vec<PathBuf>,
    /// The absolute paths in the snapshot to restore, if other snapshots supply the rest.
    pub region: Option<Arc<Region>>,
}

/// The result of the selection for one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// It is not restored, nor is anything below it.
    Out,
    /// A directory that is made only if something below it is restored.
    Way,
    /// It is restored.
    In,
}

/// A compiled selection. Its clones share the record of what was selected.
#[derive(Clone)]
pub struct Chooser {
    /// The absolute path in the snapshot at which the restore starts.
    start: PathBuf,
    target: PathBuf,
    paths: Vec<PathBuf>,
    include: Arc<Patterns>,
    /// The route of each include pattern.
    routes: Arc<[Route]>,
    exclude: Arc<Patterns>,
    except: Vec<PathBuf>,
    region: Option<Arc<Region>>,
    has_selected: Arc<AtomicBool>,
}

impl Chooser {
    /// Refuses malformed patterns. `start` is the path in the snapshot that is restored to `target`.
    pub fn new(
        selection: &Selection,
        start: Option<&Path>,
        target: &Path,
        ignores_case: bool,
    ) -> Result<Self, RepoError> {
        let include = compile(&selection.include, ignores_case)?;
        check_start(&selection.exclude, start, ignores_case)?;
        Ok(Self {
            start: start.unwrap_or(Path::new("/")).components().collect(),
            target: target.components().collect(),
            paths: normalized(&selection.paths),
            routes: include.list().iter().map(Pattern::route).collect(),
            include: Arc::new(include),
            exclude: Arc::new(compile(&selection.exclude, ignores_case)?),
            except: selection.except.clone(),
            region: selection.region.clone(),
            has_selected: Arc::default(),
        })
    }

    /// Replaces the subtrees that are selected or excepted.
    pub fn select_paths(&mut self, selection: &Selection) {
        self.paths = normalized(&selection.paths);
        self.except = selection.except.clone();
    }

    /// Returns the verdict for an entry, and whether the patterns include it, which its children inherit by default.
    /// `is_parent_included` is that flag for its parent.
    pub fn evaluate(&self, path: &Path, is_dir: bool, is_parent_included: bool) -> (Verdict, bool) {
        let is_excluded = self.decide(&self.exclude, path, is_dir).is_some_and(|pattern| !pattern.is_negated);
        if is_excluded || self.except.iter().any(|excepted| path.starts_with(excepted)) {
            return (Verdict::Out, false);
        }
        let pattern_verdict = match self.decide(&self.include, path, is_dir) {
            Some(pattern) if pattern.is_negated => Verdict::Out,
            Some(_) => Verdict::In,
            None if is_parent_included || self.include.list().is_empty() => Verdict::In,
            None if is_dir && self.may_contain_included(path) => Verdict::Way,
            None => Verdict::Out,
        };
        // An entry must pass all filters, so the strictest verdict counts.
        let verdict = pattern_verdict.min(self.by_path(path, is_dir)).min(self.by_region(path, is_dir));
        self.has_selected.fetch_or(verdict == Verdict::In, Ordering::Relaxed);
        (verdict, pattern_verdict == Verdict::In)
    }

    /// Whether the selected subtrees contain a directory, whatever the patterns select in it.
    pub fn is_within_paths(&self, directory: &Path) -> bool {
        self.by_path(directory, true) == Verdict::In
    }

    /// Fails if the restore starts at a single file, and the patterns do not select that file.
    pub fn check_single_file(&self) -> Result<(), RepoError> {
        let Some(parent) = self.start.parent() else { return Ok(()) };
        let Some(name) = self.start.file_name() else { return Ok(()) };
        let in_parent = Self { start: parent.into(), paths: Vec::new(), except: Vec::new(), ..self.clone() };
        if in_parent.evaluate(name.as_ref(), false, false).0 == Verdict::In {
            return Ok(());
        }
        Err(RepoError::invalid(format!(
            "nothing was restored: --include or --exclude rules out {}",
            self.start.display()
        )))
    }

    /// Whether the directory at which the restore starts is selected itself, and does not only lead to a selection.
    pub fn selects_start(&self) -> bool {
        let start = Path::new("");
        self.include.list().is_empty() && self.by_path(start, true).min(self.by_region(start, true)) == Verdict::In
    }

    /// After the walk: whether an exclusion has matched and no exception has. With an exception such as `!*/`, the user
    /// may want nothing but directories. Ask before `report_unmatched_patterns`, whose review tries the patterns on
    /// further paths.
    pub fn has_excluded(&self) -> bool {
        self.exclude.used().next().is_some() && self.exclude.used().all(|pattern| !pattern.is_negated)
    }

    /// After the walk: fails if the include patterns selected nothing, and warns of the findings of the review.
    pub fn conclude(&self, progress: &Progress) -> Result<(), RepoError> {
        let unmatched = self.include.unused().filter(|(_, pattern)| !pattern.is_negated);
        let unmatched: Vec<String> = unmatched.map(|(_, pattern)| pattern.text.clone()).collect();
        let has_selected = self.has_selected.load(Ordering::Relaxed);
        if !self.include.list().is_empty() && !has_selected {
            let option = format!("--include {}", quoted(&unmatched));
            let message = format!(
                "nothing was restored: {} selects nothing below {} in the snapshot. Compare it with `nuthatch snapshot \
                 ls`; --path takes a name that contains [, * or ? literally",
                option.trim_end(),
                self.start.display()
            );
            return Err(RepoError::new(Kind::NotFound, message));
        }
        if !unmatched.is_empty() {
            let patterns = quoted(&unmatched);
            progress.warn(format!("Nothing in the restored part of the snapshot matches --include {patterns}."));
        }
        for finding in self.review().iter() {
            progress.warn(finding.to_string());
        }
        Ok(())
    }

    /// The findings about the exclusions.
    fn review(&self) -> Vec<Finding> {
        let is_target = |path: &Path| path == self.target;
        let mut findings =
            Review { is_source: &is_target, ..Review::new(&self.exclude, Usage::Restore, &self.start) }.findings();
        findings.extend(WalkReview::default().findings(&self.exclude, Usage::Restore));
        findings
    }

    /// The last of `patterns` that matches a path, either relative to the start, as an absolute path in the snapshot,
    /// or as an absolute path in the target.
    fn decide<'a>(&self, patterns: &'a Patterns, path: &Path, is_dir: bool) -> Option<&'a Pattern> {
        if patterns.list().is_empty() {
            return None;
        }
        let is_dir = || is_dir;
        let mut matches = patterns.matches(path, &is_dir);
        matches.extend(patterns.matches_absolute(&self.start.join(path), &is_dir));
        let in_target = patterns.matches_absolute(&self.target.join(path), &is_dir);
        matches.extend(in_target.into_iter().filter(|index| patterns.list()[*index].starts_with(&self.target)));
        patterns.decide(matches)
    }

    fn may_contain_included(&self, directory: &Path) -> bool {
        self.include.list().iter().zip(&*self.routes).any(|(pattern, route)| {
            let leads_below = |root: &Path| route.leads_through(below_root(&root.join(directory)));
            route.leads_through(directory)
                || pattern.is_rooted && leads_below(&self.start)
                || pattern.starts_with(&self.target) && leads_below(&self.target)
        })
    }

    fn by_region(&self, path: &Path, is_dir: bool) -> Verdict {
        let Some(region) = &self.region else { return Verdict::In };
        let path = self.start.join(path);
        match (region.contains(&path), region.has_border_below(&path)) {
            // A newer snapshot has a directory in place of this file.
            (_, true) if !is_dir => Verdict::Out,
            (true, _) => Verdict::In,
            (false, true) => Verdict::Way,
            (false, false) => Verdict::Out,
        }
    }

    /// The verdict of the selected subtrees: `Selected` inside one, and `AncestorOnly` for a directory above one.
    /// Without any, everything is `Selected`.
    fn by_path(&self, path: &Path, is_dir: bool) -> Verdict {
        let verdict_for = |selected: &PathBuf| {
            if path.starts_with(selected) {
                Verdict::In
            } else if is_dir && selected.starts_with(path) {
                Verdict::Way
            } else {
                Verdict::Out
            }
        };
        if self.paths.is_empty() {
            Verdict::In
        } else {
            self.paths.iter().map(verdict_for).max().unwrap_or(Verdict::Out)
        }
    }
}

/// Turns `./a` into `a`.
fn normalized(paths: &[PathBuf]) -> Vec<PathBuf> {
    paths.iter().map(|path| path.components().filter(|name| *name != Component::CurDir).collect()).collect()
}

/// Fails if an exclusion spells out the path at which the restore starts, or a directory above it. The walk tests only
/// the names below the start.
fn check_start(exclude: &[String], start: Option<&Path>, ignores_case: bool) -> Result<(), RepoError> {
    let Some(start) = start else { return Ok(()) };
    let has_exception = exclude.iter().any(|text| text.starts_with('!'));
    if has_exception {
        return Ok(());
    }
    let contains_start =
        |path: &Path| path.is_absolute() && path.parent().is_some() && spelling::starts_with(start, path, ignores_case);
    match exclude.iter().find(|text| contains_start(Path::new(text))) {
        Some(text) => Err(RepoError::invalid(format!(
            "nothing was restored: --exclude {text} rules out all of {}",
            start.display()
        ))),
        None => Ok(()),
    }
}

fn compile(texts: &[String], ignores_case: bool) -> Result<Patterns, RepoError> {
    let patterns = Patterns::parse(texts, ignores_case).map_err(RepoError::invalid)?;
    match patterns.dropped().first() {
        None => Ok(patterns),
        Some(text) => Err(RepoError::invalid(format!(
            "the pattern {text:?} matches nothing: it is empty or a comment (write \\# for a name that starts with #)"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compiled(selection: &Selection) -> Result<Chooser, RepoError> {
        Chooser::new(selection, Some("/d".as_ref()), "/mnt/out".as_ref(), false)
    }

    fn chooser(paths: &[&str], include: &[&str], exclude: &[&str]) -> Chooser {
        let strings = |texts: &[&str]| texts.iter().map(ToString::to_string).collect();
        compiled(&Selection {
            paths: paths.iter().map(Into::into).collect(),
            include: strings(include),
            exclude: strings(exclude),
            except: vec!["back/already".into()],
            region: None,
        })
        .unwrap()
    }

    fn dir(chooser: &Chooser, path: &str) -> Verdict {
        chooser.evaluate(path.as_ref(), true, false).0
    }

    fn file(chooser: &Chooser, path: &str) -> Verdict {
        chooser.evaluate(path.as_ref(), false, false).0
    }

    #[test]
    fn excepted_path_excludes_its_subtree() {
        let all = chooser(&[], &[], &[]);
        let seen =
            [dir(&all, "back"), dir(&all, "back/already"), file(&all, "back/already/a"), file(&all, "back/already2")];
        assert_eq!(seen, [Verdict::In, Verdict::Out, Verdict::Out, Verdict::In]);
    }

    #[test]
    fn anchored_pattern_skips_unrelated_directories() {
        let chooser = chooser(&[], &["/home/*/docs/*.txt"], &[]);
        assert_eq!(["home", "home/ann", "home/ann/docs"].map(|path| dir(&chooser, path)), [Verdict::Way; 3]);
        assert_eq!(["etc", "home/ann/music", "home/ann/docs/old"].map(|path| dir(&chooser, path)), [Verdict::Out; 3]);
        assert_eq!(file(&chooser, "home/ann/docs/a.txt"), Verdict::In);
        assert_eq!(file(&chooser, "home/ann/docs/a.pdf"), Verdict::Out);
        assert_eq!(file(&chooser, "home"), Verdict::Out);
    }

    #[test]
    fn unanchored_pattern_enters_every_directory() {
        let chooser = chooser(&[], &["*.txt", "a/**/b"], &[]);
        assert_eq!(dir(&chooser, "x/y/z"), Verdict::Way);
        assert_eq!(file(&chooser, "x/y/z.txt"), Verdict::In);
        assert_eq!(file(&chooser, "a/k/b"), Verdict::In);
    }

    #[test]
    fn leading_dot_component_is_ignored() {
        let chooser = chooser(&["./letters", "b"], &[], &[]);
        assert_eq!(["letters/a", "b", "c"].map(|path| file(&chooser, path)), [Verdict::In, Verdict::In, Verdict::Out]);
        assert_eq!(file(&self::chooser(&["."], &[], &[]), "c"), Verdict::In);
    }

    #[test]
    fn children_of_included_directory_are_included_unless_excluded() {
        let chooser = chooser(&[], &["/etc", "!*.old"], &["cache/"]);
        assert_eq!(chooser.evaluate("etc".as_ref(), true, false), (Verdict::In, true));
        assert_eq!(chooser.evaluate("etc/passwd".as_ref(), false, true), (Verdict::In, true));
        assert_eq!(chooser.evaluate("etc/passwd.old".as_ref(), false, true).0, Verdict::Out);
        assert_eq!(chooser.evaluate("etc/cache".as_ref(), true, true).0, Verdict::Out);
        assert_eq!(chooser.evaluate("etc/cache".as_ref(), false, true).0, Verdict::In);
        assert_eq!(dir(&chooser, "var"), Verdict::Way, "the pattern !*.old has no place");
    }

    #[test]
    fn paths_and_patterns_choose_together() {
        let chooser = chooser(&["home/ann", "etc"], &["*.conf"], &[]);
        assert_eq!(dir(&chooser, "home"), Verdict::Way);
        assert_eq!(dir(&chooser, "home/bob"), Verdict::Out);
        assert_eq!(file(&chooser, "etc/a.conf"), Verdict::In);
        assert_eq!(file(&chooser, "etc/a.txt"), Verdict::Out);
        assert_eq!(file(&chooser, "opt/a.conf"), Verdict::Out);
    }

    #[test]
    fn rooted_pattern_matches_relative_snapshot_and_target_paths() {
        for pattern in ["/sub/thesis", "/d/sub/thesis", "/mnt/out/sub/thesis"] {
            let including = chooser(&[], &[pattern], &[]);
            let excluding = chooser(&[], &[], &[pattern]);
            let paths = ["sub/thesis", "sub/other"];
            assert_eq!(paths.map(|path| file(&excluding, path)), [Verdict::Out, Verdict::In], "{pattern}");
            assert_eq!(paths.map(|path| file(&including, path)), [Verdict::In, Verdict::Out], "{pattern}");
            assert_eq!(["sub", "etc"].map(|path| dir(&including, path)), [Verdict::Way, Verdict::Out], "{pattern}");
        }
        // This pattern covers the target only by accident.
        assert_eq!(file(&chooser(&[], &[], &["/mnt/**"]), "thesis"), Verdict::In);
    }

    #[test]
    fn an_exclusion_of_the_start_or_its_parent_is_refused() {
        for (text, is_refused) in [("/d/thesis", true), ("/d/", true), ("/d/thesis/old", false), ("/d/the", false)] {
            let selection = Selection { exclude: vec![text.into()], ..Selection::default() };
            let made = Chooser::new(&selection, Some("/d/thesis".as_ref()), "/d/thesis".as_ref(), false);
            assert_eq!(made.is_err(), is_refused, "{text}");
        }
    }

    #[test]
    fn exclusions_get_the_review_of_a_backup() {
        let chooser = chooser(&[], &[], &["/video", "!/video/family"]);
        assert_eq!(dir(&chooser, "video"), Verdict::Out);
        assert!(chooser.has_excluded());
        let progress = Progress::default();
        chooser.conclude(&progress).unwrap();
        let [exception] = &progress.warnings()[..] else { panic!("{:?}", progress.warnings()) };
        assert!(exception.ends_with("'/video/*', '!/video/family'."), "{exception}");

        let only_directories = self::chooser(&[], &[], &["*", "!*/"]);
        assert_eq!([dir(&only_directories, "a"), file(&only_directories, "a/b")], [Verdict::In, Verdict::Out]);
        assert!(!only_directories.has_excluded());
    }

    #[test]
    fn patterns_that_match_nothing_are_refused() {
        for pattern in ["", "# comment", "a{b", "[z-a]"] {
            let selection = Selection { exclude: vec![pattern.into()], ..Selection::default() };
            assert!(compiled(&selection).is_err(), "{pattern:?}");
        }
        let include = vec![format!("{}a{}", "{".repeat(500_000), "}".repeat(500_000))];
        assert!(compiled(&Selection { include, ..Selection::default() }).is_err());
    }
}
