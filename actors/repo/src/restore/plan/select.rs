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

use patterns::{
    Pattern, PatternFinding, PatternPrefix, PatternReview, PatternUsage, Patterns, WalkReview, below_root, quoted_list,
};
use protocol::path::{Component, Path, PathBuf};

use crate::{
    error::{RepoError, RepoErrorKind},
    progress::RunProgress,
    region::PathRegion,
    spelling,
};

/// The filters that an entry must all pass to be restored. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreSelection {
    /// Subtrees to restore, relative to the start of the restore. Empty means all.
    pub paths: Vec<PathBuf>,
    /// Patterns to include. Empty means all.
    pub include: Vec<String>,
    /// Patterns to exclude.
    pub exclude: Vec<String>,
    /// Subtrees to exclude, as literal paths.
    pub except: Vec<PathBuf>,
    /// The absolute paths in the snapshot to restore, if other snapshots supply the rest.
    pub region: Option<Arc<PathRegion>>,
    /// The paths that any of those snapshots supplies.
    pub supplied: Arc<PathRegion>,
}

/// The result of the selection for one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SelectionVerdict {
    /// It is not restored, nor is anything below it.
    Excluded,
    /// A directory that is made only if something below it is restored.
    AncestorOnly,
    /// It is restored.
    Selected,
}

/// A compiled selection. Its clones share the record of what was selected.
#[derive(Clone)]
pub struct RestoreSelector {
    /// The absolute path in the snapshot at which the restore starts.
    start: PathBuf,
    target: PathBuf,
    paths: Vec<PathBuf>,
    include: Arc<Patterns>,
    /// The route of each include pattern.
    include_routes: Arc<[PatternPrefix]>,
    exclude: Arc<Patterns>,
    except: Vec<PathBuf>,
    region: Option<Arc<PathRegion>>,
    supplied: Arc<PathRegion>,
    has_selected: Arc<AtomicBool>,
}

impl RestoreSelector {
    /// Refuses malformed patterns. `start` is the path in the snapshot that is restored to `target`.
    pub fn new(
        selection: &RestoreSelection,
        start: Option<&Path>,
        target: &Path,
        ignores_case: bool,
    ) -> Result<Self, RepoError> {
        let include = compile_patterns(&selection.include, ignores_case)?;
        refuse_excluded_start(&selection.exclude, start, ignores_case)?;
        Ok(Self {
            start: start.unwrap_or(Path::new("/")).components().collect(),
            target: target.components().collect(),
            paths: without_cur_dir(&selection.paths),
            include_routes: include.list().iter().map(Pattern::prefix).collect(),
            include: Arc::new(include),
            exclude: Arc::new(compile_patterns(&selection.exclude, ignores_case)?),
            except: selection.except.clone(),
            region: selection.region.clone(),
            supplied: selection.supplied.clone(),
            has_selected: Arc::default(),
        })
    }

    /// Replaces the start, and the subtrees that are selected or excepted.
    pub fn select_paths(&mut self, start: Option<&Path>, selection: &RestoreSelection) {
        self.start = start.unwrap_or(Path::new("/")).components().collect();
        self.paths = without_cur_dir(&selection.paths);
        self.except = selection.except.clone();
    }

    /// Returns the verdict for an entry, and whether the patterns include it, which its children inherit by default.
    /// `is_parent_included` is that flag for its parent.
    pub fn evaluate(&self, path: &Path, is_dir: bool, is_parent_included: bool) -> (SelectionVerdict, bool) {
        let is_excluded =
            self.last_matching_pattern(&self.exclude, path, is_dir).is_some_and(|pattern| !pattern.is_negated);
        if is_excluded || self.except.iter().any(|excepted| path.starts_with(excepted)) {
            return (SelectionVerdict::Excluded, false);
        }
        let pattern_verdict = match self.last_matching_pattern(&self.include, path, is_dir) {
            Some(pattern) if pattern.is_negated => SelectionVerdict::Excluded,
            Some(_) => SelectionVerdict::Selected,
            None if is_parent_included || self.include.list().is_empty() => SelectionVerdict::Selected,
            None if is_dir && self.may_contain_included(path) => SelectionVerdict::AncestorOnly,
            None => SelectionVerdict::Excluded,
        };
        // An entry must pass all filters, so the strictest verdict counts.
        let verdict = pattern_verdict.min(self.path_verdict(path, is_dir)).min(self.region_verdict(path, is_dir));
        self.has_selected.fetch_or(verdict == SelectionVerdict::Selected, Ordering::Relaxed);
        (verdict, pattern_verdict == SelectionVerdict::Selected)
    }

    /// Whether the restore selects a file, or may select anything in a directory, given its path below the start.
    pub fn selects_path(&self, file: &Path, is_dir: bool) -> bool {
        let mut path = PathBuf::new();
        let mut is_included = false;
        for name in file {
            path.push(name);
            match self.evaluate(&path, is_dir || path != file, is_included) {
                (SelectionVerdict::Excluded, _) => return false,
                (_, by_pattern) => is_included = by_pattern,
            }
        }
        true
    }

    /// Whether a flaw at this absolute path concerns the restore. It may also be above the start, or a directory.
    pub fn selects_flaw(&self, path: &Path, is_dir: bool) -> bool {
        let below: PathBuf = path.components().skip(self.start.components().count()).collect();
        let anywhere = Self { region: None, has_selected: Arc::default(), ..self.clone() };
        let leads_to_selection = self.paths.iter().any(|selected| selected.starts_with(&below));
        self.region.as_ref().is_none_or(|region| region.answers_for(path, &self.supplied))
            && (leads_to_selection || anywhere.selects_path(&below, is_dir))
    }

    /// Whether the selected subtrees contain a directory, whatever the patterns select in it.
    pub fn is_within_paths(&self, directory: &Path) -> bool {
        self.path_verdict(directory, true) == SelectionVerdict::Selected
    }

    /// Fails if the restore starts at a single file, and the patterns do not select that file.
    pub fn check_single_file(&self) -> Result<(), RepoError> {
        let Some(parent) = self.start.parent() else { return Ok(()) };
        let Some(name) = self.start.file_name() else { return Ok(()) };
        // Patterns apply only below the start, so the file is tested as an entry of its parent.
        let in_parent = Self { start: parent.into(), paths: Vec::new(), except: Vec::new(), ..self.clone() };
        let is_dir = false;
        let is_parent_included = false;
        let (verdict, _) = in_parent.evaluate(name.as_ref(), is_dir, is_parent_included);
        if verdict == SelectionVerdict::Selected {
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
        self.include.list().is_empty()
            && self.path_verdict(start, true).min(self.region_verdict(start, true)) == SelectionVerdict::Selected
    }

    /// After the walk: whether an exclusion has matched and no exception has. With an exception such as `!*/`, the user
    /// may want nothing but directories. Ask before `report_unmatched_patterns`, whose review tries the patterns on
    /// further paths.
    pub fn has_excluded(&self) -> bool {
        self.exclude.used().next().is_some() && self.exclude.used().all(|pattern| !pattern.is_negated)
    }

    /// After the walk: fails if the include patterns selected nothing, and warns of single patterns that seem mistyped.
    pub fn report_unmatched_patterns(&self, progress: &RunProgress) -> Result<(), RepoError> {
        let unmatched = self.include.unused().filter(|(_, pattern)| !pattern.is_negated);
        let unmatched: Vec<String> = unmatched.map(|(_, pattern)| pattern.text.clone()).collect();
        let has_selected = self.has_selected.load(Ordering::Relaxed);
        // With a region, another snapshot may have the matches.
        if !self.include.list().is_empty() && !has_selected && self.region.is_none() {
            let option = format!("--include {}", quoted_list(&unmatched));
            let message = format!(
                "nothing was restored: {} selects nothing below {} in the snapshot. Compare it with `nuthatch snapshot \
                 ls`; --path takes a name that contains [, * or ? literally",
                option.trim_end(),
                self.start.display()
            );
            return Err(RepoError::new(RepoErrorKind::NotFound, message));
        }
        if !unmatched.is_empty() {
            let patterns = quoted_list(&unmatched);
            progress.warn(format!("Nothing in the restored part of the snapshot matches --include {patterns}."));
        }
        for finding in self.review_exclusions().iter() {
            progress.warn(finding.to_string());
        }
        Ok(())
    }

    /// The findings about the exclusions.
    fn review_exclusions(&self) -> Vec<PatternFinding> {
        let is_target = |path: &Path| path == self.target;
        let mut findings = PatternReview {
            is_source: &is_target,
            ..PatternReview::new(&self.exclude, PatternUsage::Restore, &self.start)
        }
        .findings();
        findings.extend(WalkReview::default().findings(&self.exclude, PatternUsage::Restore));
        findings
    }

    /// The last of `patterns` that matches a path, either relative to the start, as an absolute path in the snapshot,
    /// or as an absolute path in the target.
    fn last_matching_pattern<'a>(&self, patterns: &'a Patterns, path: &Path, is_dir: bool) -> Option<&'a Pattern> {
        if patterns.list().is_empty() {
            return None;
        }
        let is_dir = || is_dir;
        let mut matches = patterns.matches(path, &is_dir);
        matches.extend(patterns.matches_absolute(&self.start.join(path), &is_dir));
        let in_target = patterns.matches_absolute(&self.target.join(path), &is_dir);
        // A match in the target counts only if the pattern spells out the target's path.
        matches.extend(in_target.into_iter().filter(|index| patterns.list()[*index].starts_with(&self.target)));
        patterns.deciding_pattern(matches)
    }

    /// Whether an include pattern could match something below a directory, so that the directory must be read.
    fn may_contain_included(&self, directory: &Path) -> bool {
        self.include.list().iter().zip(&*self.include_routes).any(|(pattern, route)| {
            let leads_below = |root: &Path| route.may_match_below(below_root(&root.join(directory)));
            route.may_match_below(directory)
                || pattern.is_rooted && leads_below(&self.start)
                || pattern.starts_with(&self.target) && leads_below(&self.target)
        })
    }

    /// The verdict of the region, which limits this snapshot to its part of a restore from several snapshots.
    fn region_verdict(&self, path: &Path, is_dir: bool) -> SelectionVerdict {
        let Some(region) = &self.region else { return SelectionVerdict::Selected };
        let path = self.start.join(path);
        match (region.contains(&path), region.has_border_below(&path)) {
            // A newer snapshot has a directory in place of this file.
            (_, true) if !is_dir => SelectionVerdict::Excluded,
            (true, _) => SelectionVerdict::Selected,
            (false, true) => SelectionVerdict::AncestorOnly,
            (false, false) => SelectionVerdict::Excluded,
        }
    }

    /// The verdict of the selected subtrees: `Selected` inside one, and `AncestorOnly` for a directory above one.
    /// Without any, everything is `Selected`.
    fn path_verdict(&self, path: &Path, is_dir: bool) -> SelectionVerdict {
        let verdict_for = |selected: &PathBuf| {
            if path.starts_with(selected) {
                SelectionVerdict::Selected
            } else if is_dir && selected.starts_with(path) {
                SelectionVerdict::AncestorOnly
            } else {
                SelectionVerdict::Excluded
            }
        };
        if self.paths.is_empty() {
            SelectionVerdict::Selected
        } else {
            self.paths.iter().map(verdict_for).max().unwrap_or(SelectionVerdict::Excluded)
        }
    }
}

/// Turns `./a` into `a`.
fn without_cur_dir(paths: &[PathBuf]) -> Vec<PathBuf> {
    paths.iter().map(|path| path.components().filter(|name| *name != Component::CurDir).collect()).collect()
}

/// Fails if an exclusion spells out the path at which the restore starts, or a directory above it. The walk tests only
/// the names below the start.
fn refuse_excluded_start(exclude: &[String], start: Option<&Path>, ignores_case: bool) -> Result<(), RepoError> {
    let Some(start) = start else { return Ok(()) };
    // A negated pattern may include something below the start again.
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

fn compile_patterns(texts: &[String], ignores_case: bool) -> Result<Patterns, RepoError> {
    let patterns = Patterns::parse(texts, ignores_case).map_err(RepoError::invalid)?;
    match patterns.skipped_lines().first() {
        None => Ok(patterns),
        Some(text) => Err(RepoError::invalid(format!(
            "the pattern {text:?} matches nothing: it is empty or a comment (write \\# for a name that starts with #)"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compiled(selection: &RestoreSelection) -> Result<RestoreSelector, RepoError> {
        RestoreSelector::new(selection, Some("/d".as_ref()), "/mnt/out".as_ref(), false)
    }

    fn chooser(paths: &[&str], include: &[&str], exclude: &[&str]) -> RestoreSelector {
        let strings = |texts: &[&str]| texts.iter().map(ToString::to_string).collect();
        compiled(&RestoreSelection {
            paths: paths.iter().map(Into::into).collect(),
            include: strings(include),
            exclude: strings(exclude),
            except: vec!["back/already".into()],
            region: None,
            supplied: Arc::default(),
        })
        .unwrap()
    }

    fn dir(chooser: &RestoreSelector, path: &str) -> SelectionVerdict {
        chooser.evaluate(path.as_ref(), true, false).0
    }

    fn file(chooser: &RestoreSelector, path: &str) -> SelectionVerdict {
        chooser.evaluate(path.as_ref(), false, false).0
    }

    #[test]
    fn excepted_path_excludes_its_subtree() {
        let all = chooser(&[], &[], &[]);
        let seen =
            [dir(&all, "back"), dir(&all, "back/already"), file(&all, "back/already/a"), file(&all, "back/already2")];
        assert_eq!(
            seen,
            [
                SelectionVerdict::Selected,
                SelectionVerdict::Excluded,
                SelectionVerdict::Excluded,
                SelectionVerdict::Selected
            ]
        );
    }

    #[test]
    fn anchored_pattern_skips_unrelated_directories() {
        let chooser = chooser(&[], &["/home/*/docs/*.txt"], &[]);
        assert_eq!(
            ["home", "home/ann", "home/ann/docs"].map(|path| dir(&chooser, path)),
            [SelectionVerdict::AncestorOnly; 3]
        );
        assert_eq!(
            ["etc", "home/ann/music", "home/ann/docs/old"].map(|path| dir(&chooser, path)),
            [SelectionVerdict::Excluded; 3]
        );
        assert_eq!(file(&chooser, "home/ann/docs/a.txt"), SelectionVerdict::Selected);
        assert_eq!(file(&chooser, "home/ann/docs/a.pdf"), SelectionVerdict::Excluded);
        assert_eq!(file(&chooser, "home"), SelectionVerdict::Excluded);
    }

    #[test]
    fn unanchored_pattern_enters_every_directory() {
        let chooser = chooser(&[], &["*.txt", "a/**/b"], &[]);
        assert_eq!(dir(&chooser, "x/y/z"), SelectionVerdict::AncestorOnly);
        assert_eq!(file(&chooser, "x/y/z.txt"), SelectionVerdict::Selected);
        assert_eq!(file(&chooser, "a/k/b"), SelectionVerdict::Selected);
    }

    #[test]
    fn leading_dot_component_is_ignored() {
        let chooser = chooser(&["./letters", "b"], &[], &[]);
        assert_eq!(
            ["letters/a", "b", "c"].map(|path| file(&chooser, path)),
            [SelectionVerdict::Selected, SelectionVerdict::Selected, SelectionVerdict::Excluded]
        );
        assert_eq!(file(&self::chooser(&["."], &[], &[]), "c"), SelectionVerdict::Selected);
    }

    #[test]
    fn children_of_included_directory_are_included_unless_excluded() {
        let chooser = chooser(&[], &["/etc", "!*.old"], &["cache/"]);
        assert_eq!(chooser.evaluate("etc".as_ref(), true, false), (SelectionVerdict::Selected, true));
        assert_eq!(chooser.evaluate("etc/passwd".as_ref(), false, true), (SelectionVerdict::Selected, true));
        assert_eq!(chooser.evaluate("etc/passwd.old".as_ref(), false, true).0, SelectionVerdict::Excluded);
        assert_eq!(chooser.evaluate("etc/cache".as_ref(), true, true).0, SelectionVerdict::Excluded);
        assert_eq!(chooser.evaluate("etc/cache".as_ref(), false, true).0, SelectionVerdict::Selected);
        assert_eq!(dir(&chooser, "var"), SelectionVerdict::AncestorOnly, "the pattern !*.old has no place");
    }

    #[test]
    fn paths_and_patterns_choose_together() {
        let chooser = chooser(&["home/ann", "etc"], &["*.conf"], &[]);
        assert_eq!(dir(&chooser, "home"), SelectionVerdict::AncestorOnly);
        assert_eq!(dir(&chooser, "home/bob"), SelectionVerdict::Excluded);
        assert_eq!(file(&chooser, "etc/a.conf"), SelectionVerdict::Selected);
        assert_eq!(file(&chooser, "etc/a.txt"), SelectionVerdict::Excluded);
        assert_eq!(file(&chooser, "opt/a.conf"), SelectionVerdict::Excluded);
    }

    #[test]
    fn rooted_pattern_matches_relative_snapshot_and_target_paths() {
        for pattern in ["/sub/thesis", "/d/sub/thesis", "/mnt/out/sub/thesis"] {
            let including = chooser(&[], &[pattern], &[]);
            let excluding = chooser(&[], &[], &[pattern]);
            let paths = ["sub/thesis", "sub/other"];
            assert_eq!(
                paths.map(|path| file(&excluding, path)),
                [SelectionVerdict::Excluded, SelectionVerdict::Selected],
                "{pattern}"
            );
            assert_eq!(
                paths.map(|path| file(&including, path)),
                [SelectionVerdict::Selected, SelectionVerdict::Excluded],
                "{pattern}"
            );
            assert_eq!(
                ["sub", "etc"].map(|path| dir(&including, path)),
                [SelectionVerdict::AncestorOnly, SelectionVerdict::Excluded],
                "{pattern}"
            );
        }
        // This pattern covers the target only by accident.
        assert_eq!(file(&chooser(&[], &[], &["/mnt/**"]), "thesis"), SelectionVerdict::Selected);
    }

    #[test]
    fn an_exclusion_of_the_start_or_its_parent_is_refused() {
        for (text, is_refused) in [("/d/thesis", true), ("/d/", true), ("/d/thesis/old", false), ("/d/the", false)] {
            let selection = RestoreSelection { exclude: vec![text.into()], ..RestoreSelection::default() };
            let made = RestoreSelector::new(&selection, Some("/d/thesis".as_ref()), "/d/thesis".as_ref(), false);
            assert_eq!(made.is_err(), is_refused, "{text}");
        }
    }

    #[test]
    fn exclusions_get_the_review_of_a_backup() {
        let chooser = chooser(&[], &[], &["/video", "!/video/family"]);
        assert_eq!(dir(&chooser, "video"), SelectionVerdict::Excluded);
        assert!(chooser.has_excluded());
        let progress = RunProgress::default();
        chooser.report_unmatched_patterns(&progress).unwrap();
        let [exception] = &progress.warnings()[..] else { panic!("{:?}", progress.warnings()) };
        assert!(exception.ends_with("'/video/*', '!/video/family'."), "{exception}");

        let only_directories = self::chooser(&[], &[], &["*", "!*/"]);
        assert_eq!(
            [dir(&only_directories, "a"), file(&only_directories, "a/b")],
            [SelectionVerdict::Selected, SelectionVerdict::Excluded]
        );
        assert!(!only_directories.has_excluded());
    }

    #[test]
    fn patterns_that_match_nothing_are_refused() {
        for pattern in ["", "# comment", "a{b", "[z-a]"] {
            let selection = RestoreSelection { exclude: vec![pattern.into()], ..RestoreSelection::default() };
            assert!(compiled(&selection).is_err(), "{pattern:?}");
        }
        let include = vec![format!("{}a{}", "{".repeat(500_000), "}".repeat(500_000))];
        assert!(compiled(&RestoreSelection { include, ..RestoreSelection::default() }).is_err());
    }
}
