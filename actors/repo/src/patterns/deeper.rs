//! Finds patterns such as `a/b` that match nothing, and would match if they applied at any depth as they do in restic.

use protocol::path::{Path, PathBuf};

use super::{IsDirectory, Pattern, Patterns};

/// The patterns of a list that only an inner slash anchors, each in its form for any depth.
pub struct DeeperMatches {
    /// `None` if there is no such pattern.
    unanchored: Option<Patterns>,
    /// For each of them, the index of the original, and the first path that it has matched.
    examples: Vec<(usize, Option<PathBuf>)>,
}

impl DeeperMatches {
    pub fn new(patterns: &Patterns) -> Self {
        let numbered = patterns.list.iter().enumerate();
        let (examples, list): (Vec<_>, Vec<Pattern>) =
            numbered.filter_map(|(index, pattern)| Some(((index, None), pattern.at_any_depth()?))).unzip();
        let unanchored = if list.is_empty() { None } else { Patterns::new(list).ok() };
        Self { unanchored, examples }
    }

    /// Tests a path that is backed up. `relative` is its part below the source.
    pub fn test(&mut self, path: &Path, relative: &Path, is_dir: IsDirectory<'_>) {
        for index in self.unanchored.iter().flat_map(|patterns| patterns.matches(relative, is_dir)) {
            self.examples[index].1.get_or_insert_with(|| path.into());
        }
    }

    /// A warning for each of the original `patterns` that has matched nothing, although it would match deeper.
    pub fn warnings<'a>(&'a self, patterns: &'a Patterns) -> impl Iterator<Item = String> + 'a {
        let unused = self.examples.iter().filter(|(index, _)| !patterns.has_matched(*index));
        unused.filter_map(|(index, example)| {
            let text = &patterns.list[*index].text;
            Some(format!(
                "The pattern '{text}' matches nothing, because a pattern with a slash starts at the source. To exclude \
                 {}, write '**/{text}'.",
                example.as_ref()?.display()
            ))
        })
    }
}
