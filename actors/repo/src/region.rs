//! A set of absolute paths that consists of subtrees, with exceptions that may nest to any depth.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use protocol::path::{Path, PathBuf};

/// A set of paths. The default is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathRegion {
    /// The paths at which the set begins (true) or ends (false). The nearest one at or above a path decides.
    borders: BTreeMap<PathBuf, bool>,
}

impl PathRegion {
    /// The subtrees at these paths.
    pub fn of(roots: impl IntoIterator<Item = PathBuf>) -> Self {
        Self::of_borders(roots.into_iter().map(|root| (root, true)).collect())
    }

    /// The set that begins at the paths with true and ends at those with false.
    pub(crate) fn of_borders(borders: BTreeMap<PathBuf, bool>) -> Self {
        let mut region = Self::default();
        // Parents come first, so each border is compared with those that decide above it.
        for (path, is_inside) in borders {
            if region.contains(&path) != is_inside {
                region.borders.insert(path, is_inside);
            }
        }
        region
    }

    /// Whether the set has no path.
    pub fn is_empty(&self) -> bool {
        self.borders.is_empty()
    }

    /// Whether the set has this path.
    pub fn contains(&self, path: &Path) -> bool {
        path.ancestors().find_map(|ancestor| self.borders.get(ancestor)).is_some_and(|is_inside| *is_inside)
    }

    /// Whether the set begins or ends somewhere below this path.
    pub fn has_border_below(&self, path: &Path) -> bool {
        let mut later = self.borders.range::<Path, _>((Bound::Excluded(path), Bound::Unbounded));
        later.next().is_some_and(|(border, _)| border.starts_with(path))
    }

    /// Whether the set has this path or one below it.
    pub fn overlaps(&self, path: &Path) -> bool {
        self.contains(path) || self.has_border_below(path)
    }

    /// Whether a layer with this region answers for a path, because it has it, or because no layer has `supplied` it.
    pub fn answers_for(&self, path: &Path, supplied: &Self) -> bool {
        self.contains(path) || !supplied.contains(path)
    }

    /// The paths at which the set begins.
    pub fn roots(&self) -> impl Iterator<Item = &Path> {
        self.borders.iter().filter(|(_, is_inside)| **is_inside).map(|(path, _)| path.as_path())
    }

    /// The paths that either region has.
    pub fn union(&self, other: &Self) -> Self {
        self.combine(other, |in_self, in_other| in_self || in_other)
    }

    /// The paths that both regions have.
    pub fn intersection(&self, other: &Self) -> Self {
        self.combine(other, |in_self, in_other| in_self && in_other)
    }

    /// The paths of this region that are not in the other.
    pub fn minus(&self, other: &Self) -> Self {
        self.combine(other, |in_self, in_other| in_self && !in_other)
    }

    fn combine(&self, other: &Self, rule: impl Fn(bool, bool) -> bool) -> Self {
        let paths: BTreeSet<&PathBuf> = self.borders.keys().chain(other.borders.keys()).collect();
        let combined_border = |path: &PathBuf| (path.clone(), rule(self.contains(path), other.contains(path)));
        Self::of_borders(paths.into_iter().map(combined_border).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(roots: &[&str]) -> PathRegion {
        PathRegion::of(roots.iter().map(PathBuf::from))
    }

    #[test]
    fn exceptions_nest() {
        let region = of(&["/a"]).minus(&of(&["/a/b"]).minus(&of(&["/a/b/c"])));
        let contained = ["/", "/a", "/a/b", "/a/b/x", "/a/b/c/d", "/a/b.c"].map(|path| region.contains(path.as_ref()));
        assert_eq!(contained, [false, true, false, false, true, true]);
        assert_eq!(["/", "/a/b", "/a/b/x"].map(|path| region.overlaps(path.as_ref())), [true, true, false]);
        assert_eq!(region.union(&of(&["/a/b"])), of(&["/a", "/a/x"]));
        assert!(region.minus(&of(&["/"])).is_empty());
    }
}
