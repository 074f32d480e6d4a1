//! Decides which paths the rules of a backup exclude. The walk, the size estimate and `policy test` all use it.
//!
//! The first of these that has a matching pattern decides: the command line, the policy's overriding patterns, the
//! nearest ignore file, the rest of the policy. The content of an excluded directory is never examined.
//!
//! Invariant: a source is never excluded by a pattern, because it was named.

use std::borrow::Cow;

use env::Files;
use patterns::{ANY_NAME, IsDirectory, Pattern, Patterns, below_root};
use protocol::path::{OsStr, OsString, Path, PathBuf};

use super::{BackupRules, rule_files::CACHE_TAG};
use crate::{error::RepoError, paths, spelling};

/// Compiled rules.
pub struct ExclusionMatcher {
    rules: BackupRules,
    command_line_patterns: Patterns,
    /// The patterns of each of `rules.path_rules`.
    section_patterns: Vec<Patterns>,
    always_read: FilePatterns,
    allow_inconsistent: FilePatterns,
    /// Has the one pattern that stands for each path with a `rejection_reason`.
    rejecting_patterns: Patterns,
}

/// A list of patterns that selects files, for each of `rules.path_rules`. It is empty if no section has a pattern.
struct FilePatterns(Vec<Patterns>);

impl FilePatterns {
    fn new(rules: &BackupRules, texts: fn(&BackupRules) -> &[String]) -> Result<Self, RepoError> {
        let lists = rules.path_rules.iter().map(|(_, section)| texts(section));
        if lists.clone().all(<[String]>::is_empty) {
            return Ok(Self(Vec::new()));
        }
        let compiled: Result<_, String> = lists.map(|list| Patterns::parse(list, rules.ignores_case)).collect();
        compiled.map(Self).map_err(RepoError::invalid)
    }
}

/// A source that is being walked.
#[derive(Clone)]
pub struct WalkedSource {
    pub path: PathBuf,
    /// The command-line patterns that do not apply in it, because it was named in spite of them.
    overruled_matches: Vec<CommandLineMatch>,
}

/// A command-line pattern that matches a path.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CommandLineMatch {
    pattern_index: usize,
    is_absolute: bool,
}

impl ExclusionMatcher {
    /// Compiles the rules.
    pub fn new(rules: &BackupRules) -> Result<Self, RepoError> {
        let path_patterns = rules
            .path_rules
            .iter()
            .map(|(_, section)| Patterns::parse(&section.patterns, rules.ignores_case))
            .collect::<Result<_, String>>()
            .map_err(RepoError::invalid)?;
        let command_line = if rules.ignores_case {
            Patterns::parse(&[&rules.patterns[..], &rules.caseless_patterns[..]].concat(), rules.ignores_case)
        } else {
            Patterns::parse_mixed(&rules.patterns, &rules.caseless_patterns)
        };
        let command_line = command_line.map_err(RepoError::invalid)?;
        let always_read = FilePatterns::new(rules, |section| &section.always_read)?;
        let allow_inconsistent = FilePatterns::new(rules, |section| &section.allow_inconsistent)?;
        Ok(Self {
            rules: rules.clone(),
            command_line_patterns: command_line,
            section_patterns: path_patterns,
            always_read,
            allow_inconsistent,
            rejecting_patterns: Patterns::parse(&["*".to_owned()], false).map_err(RepoError::invalid)?,
        })
    }

    /// The rules that were compiled.
    pub fn rules(&self) -> &BackupRules {
        &self.rules
    }

    /// The patterns of the command line.
    pub fn command_line_patterns(&self) -> &Patterns {
        &self.command_line_patterns
    }

    /// The patterns that the policy has for the whole machine.
    pub fn machine_patterns(&self) -> Option<&Patterns> {
        let (path, _) = self.rules.path_rules.first()?;
        let is_root_section = path.parent().is_none();
        if is_root_section { self.section_patterns.first() } else { None }
    }

    /// Makes the rules apply under the real path of a source as well, if a parent of it is a symbolic link. Blocks.
    pub fn add_real_path_alias(&mut self, files: &dyn Files, source: &Path) {
        let real_path = paths::resolve_parents(files, source);
        if real_path != source {
            self.rules.aliases.push((source.into(), real_path));
        }
    }

    /// Finds the command-line patterns that must not apply in a source, because the user has named it in spite of them.
    /// `outer_sources` are the sources that contain it, outermost first.
    pub fn prepare_source(&self, path: &Path, outer_sources: &[WalkedSource]) -> WalkedSource {
        let keep_only_excluding = |matches: &mut Vec<CommandLineMatch>| {
            matches.retain(|pattern_match| !self.command_line_patterns.list()[pattern_match.pattern_index].is_negated)
        };
        let Some(outermost) = outer_sources.first() else {
            // `/var/**` means the `var` inside the source `/var/www`, and not all of that source.
            let mut overruled = self.command_line_matches(path, &|| true, path);
            keep_only_excluding(&mut overruled);
            return WalkedSource { path: path.into(), overruled_matches: overruled };
        };
        // A nested source overrules the patterns that would exclude it, a directory on the way to it, or arbitrary
        // names in it. Sample paths find those patterns.
        let ancestors = path.ancestors().take_while(|ancestor| *ancestor != outermost.path);
        let mut sample_paths: Vec<(PathBuf, bool)> = ancestors.map(|ancestor| (ancestor.into(), true)).collect();
        for content in [ANY_NAME.into(), format!(".{ANY_NAME}"), format!("{ANY_NAME}/{ANY_NAME}")] {
            sample_paths.extend([true, false].map(|is_dir| (path.join(&content), is_dir)));
        }
        let mut overruled = Vec::new();
        for (sample_path, is_dir) in sample_paths {
            let mut matches = self.command_line_matches(&sample_path, &|| is_dir, &outermost.path);
            // The last matching pattern decides.
            let last_index = matches.iter().map(|pattern_match| pattern_match.pattern_index).max();
            if last_index.is_some_and(|last| !self.command_line_patterns.list()[last].is_negated) {
                keep_only_excluding(&mut matches);
                overruled.append(&mut matches);
            }
        }
        WalkedSource { path: path.into(), overruled_matches: overruled }
    }

    /// The pattern that decides on a path. `sources` contain the path, outermost first; `ignore_file` is the pattern
    /// of the nearest ignore file that matches it.
    pub fn deciding_pattern<'a>(
        &'a self,
        path: &Path,
        is_dir: IsDirectory<'_>,
        sources: &[WalkedSource],
        ignore_file: Option<&'a Pattern>,
    ) -> Option<&'a Pattern> {
        let matches = self.command_line_matches(path, is_dir, &sources.first()?.path);
        self.deciding_pattern_among(&matches, path, is_dir, sources, ignore_file)
    }

    /// Whether a path would be included if a leading slash on the command line stood only for the root directory.
    pub fn is_included_without_anchors(
        &self,
        path: &Path,
        is_dir: IsDirectory<'_>,
        sources: &[WalkedSource],
        ignore_file: Option<&Pattern>,
    ) -> bool {
        let Some(outermost) = sources.first() else { return false };
        let mut matches = self.command_line_matches(path, is_dir, &outermost.path);
        matches.retain(|pattern_match| {
            pattern_match.is_absolute || !self.command_line_patterns.list()[pattern_match.pattern_index].is_rooted
        });
        self.deciding_pattern_among(&matches, path, is_dir, sources, ignore_file)
            .is_none_or(|pattern| pattern.is_negated)
    }

    /// The pattern of the policy that excludes a directory. Returns `None` if there is none, or if it overrides ignore
    /// files.
    pub fn exclusion_by_policy(&self, directory: &Path) -> Option<String> {
        let (is_overriding, pattern) = self.deciding_policy_pattern(directory, &|| true)?;
        (!is_overriding && !pattern.is_negated).then(|| pattern.text.clone())
    }

    /// The pattern that decides on a path, given its `matches` on the command line. Those come first unless a source
    /// overrules them, then the policy's overriding patterns, the ignore file, and the rest of the policy.
    fn deciding_pattern_among<'a>(
        &'a self,
        matches: &[CommandLineMatch],
        path: &Path,
        is_dir: IsDirectory<'_>,
        sources: &[WalkedSource],
        ignore_file: Option<&'a Pattern>,
    ) -> Option<&'a Pattern> {
        let applicable_matches = matches
            .iter()
            .filter(|pattern_match| sources.iter().all(|source| !source.overruled_matches.contains(pattern_match)));
        if let Some(pattern) = self
            .command_line_patterns
            .deciding_pattern(applicable_matches.map(|pattern_match| pattern_match.pattern_index))
        {
            return Some(pattern);
        }
        match self.deciding_policy_pattern(path, is_dir) {
            Some((is_overriding, pattern)) if is_overriding => Some(pattern),
            policy_match => ignore_file.or(policy_match.map(|(_, pattern)| pattern)).or_else(|| {
                self.rejection_reason(path)?;
                self.rejecting_patterns.list().first()
            }),
        }
    }

    /// The reason, if the search for sources has kept a path out of the backup.
    pub fn rejection_reason(&self, path: &Path) -> Option<&'static str> {
        let is_waiting = self.rules.waiting_paths.iter().any(|waiting| waiting == path);
        if is_waiting { Some("it does not fit the storage") } else { self.rules.rejected_paths.get(path).copied() }
    }

    /// The pattern of the policy that decides on a path, and whether it overrides ignore files.
    fn deciding_policy_pattern(&self, path: &Path, is_dir: IsDirectory<'_>) -> Option<(bool, &Pattern)> {
        let path_matches = self.section_indexes_at(path).filter_map(|index| {
            let patterns = &self.section_patterns[index];
            let matches = self.path_and_aliases(path).flat_map(|path| patterns.matches(below_root(&path), is_dir));
            let pattern = patterns.deciding_pattern(matches)?;
            Some((self.rules.path_rules[index].1.overriding_patterns.contains(&pattern.text), pattern))
        });
        // If the path's aliases lie in several sections, an overriding pattern wins, and then one that excludes.
        path_matches.max_by_key(|(is_overriding, pattern)| (*is_overriding, !pattern.is_negated))
    }

    /// All rules that apply at a path. For rules other than patterns, any of them can exclude it.
    pub fn rules_at<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a BackupRules> {
        [&self.rules].into_iter().chain(self.section_indexes_at(path).map(|index| &self.rules.path_rules[index].1))
    }

    /// The names of the marker files that exclude the contents of a directory.
    pub fn marker_file_names<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a OsStr> {
        self.rules_at(path).flat_map(|rules| {
            rules
                .marker_files
                .iter()
                .map(OsString::as_os_str)
                .chain(rules.excludes_caches.then_some(OsStr::new(CACHE_TAG)))
        })
    }

    /// Whether a file of this length is excluded.
    pub fn is_too_large(&self, path: &Path, len: u64) -> bool {
        self.any_rule_at(path, |rules| rules.largest_file.is_some_and(|len_max| len > len_max))
    }

    /// Whether any rules that apply at a path pass a test. Paths are compared only if some rules pass it, because the
    /// walk asks for every file.
    pub fn any_rule_at(&self, path: &Path, test: impl Fn(&BackupRules) -> bool) -> bool {
        let may_pass = test(&self.rules) || self.rules.path_rules.iter().any(|(_, rules)| test(rules));
        may_pass && self.rules_at(path).any(test)
    }

    /// Whether a file is read even if its metadata is unchanged.
    pub fn is_always_read(&self, file: &Path) -> bool {
        self.patterns_select(&self.always_read, file)
    }

    /// Whether a file that changes while it is read goes unreported.
    pub fn allows_inconsistent(&self, file: &Path) -> bool {
        self.patterns_select(&self.allow_inconsistent, file)
    }

    /// Whether patterns select a file. If none matches the file, the nearest directory with a match decides.
    fn patterns_select(&self, FilePatterns(lists): &FilePatterns, file: &Path) -> bool {
        let is_selected_by = |patterns: &Patterns| {
            let decide = |path: &Path| {
                let is_dir = || path != file;
                patterns.deciding_pattern(
                    self.path_and_aliases(path).flat_map(|path| patterns.matches(below_root(&path), &is_dir)),
                )
            };
            file.ancestors().find_map(decide).is_some_and(|pattern| !pattern.is_negated)
        };
        !lists.is_empty() && self.section_indexes_at(file).any(|index| is_selected_by(&lists[index]))
    }

    fn command_line_matches(&self, path: &Path, is_dir: IsDirectory<'_>, source: &Path) -> Vec<CommandLineMatch> {
        let patterns = &self.command_line_patterns;
        if patterns.list().is_empty() {
            return Vec::new();
        }
        let relative = patterns.matches(paths::relative_to(path, source), is_dir);
        let absolute = self.path_and_aliases(path).flat_map(|path| patterns.matches_absolute(&path, is_dir));
        let relative = relative.into_iter().map(|index| CommandLineMatch { pattern_index: index, is_absolute: false });
        relative.chain(absolute.map(|index| CommandLineMatch { pattern_index: index, is_absolute: true })).collect()
    }

    /// The path itself, and its other names through the aliases of sources.
    fn path_and_aliases<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = Cow<'a, Path>> {
        let alias_paths = self.rules.aliases.iter().filter_map(move |(source, alias)| {
            Some(Cow::Owned(alias.iter().chain(path.strip_prefix(source).ok()?).collect::<PathBuf>()))
        });
        [Cow::Borrowed(path)].into_iter().chain(alias_paths)
    }

    /// The index of the deepest section for each spelling of a path. A section includes the rules of its parents, and
    /// may relax them, so a parent of another spelling's section is dropped.
    fn section_indexes_at(&self, path: &Path) -> impl Iterator<Item = usize> {
        let path_rules = &self.rules.path_rules;
        let deepest_section = |path: &Path| {
            path_rules
                .iter()
                .rposition(|(directory, _)| spelling::starts_with(path, directory, self.rules.ignores_case))
        };
        // Without aliases, a path has one spelling. This case runs for every file, so it must not allocate.
        if self.rules.aliases.is_empty() {
            return deepest_section(path).into_iter().chain(Vec::new());
        }

        let sections: Vec<usize> = self.path_and_aliases(path).filter_map(|path| deepest_section(&path)).collect();
        let directory = |section: usize| &path_rules[section].0;
        let is_parent = |section: usize| {
            sections.iter().any(|&other| other != section && directory(other).starts_with(directory(section)))
        };
        let innermost: Vec<usize> = sections.iter().copied().filter(|&section| !is_parent(section)).collect();
        None.into_iter().chain(innermost)
    }
}
