//! Source paths with wildcards. Each component is matched by itself, as in a shell, but `*` also matches hidden names.

use std::io;

use env::Files;
use globset::GlobMatcher;
use patterns::{Pattern, PatternDialect, candidate};
use protocol::{
    path::{OsString, Path, PathBuf},
    system::System,
};

use crate::spelling;

/// The most paths that one source may match. A snapshot lists each of them in its manifest.
const MATCHES_MAX: usize = 10_000;

/// An absolute path in which some components contain `*`, `?` or `[...]`.
pub struct SourceWildcard {
    /// The directory above the first such component.
    base: PathBuf,
    components: Vec<WildcardComponent>,
    ignores_case: bool,
}

enum WildcardComponent {
    Literal(OsString),
    Glob(GlobMatcher),
}

/// The result of matching a wildcard against the file system.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct WildcardExpansion {
    /// The paths that match, sorted.
    pub paths: Vec<PathBuf>,
    /// A clause for each reason why matches may be missing.
    pub errors: Vec<String>,
}

impl SourceWildcard {
    /// Parses an absolute path. Returns `None` if it has no wildcard. A malformed component is taken literally.
    pub fn parse(text: &str) -> Option<Self> {
        Self::parse_on(text, System::Linux)
    }

    /// As [`Self::parse`], for a system that may ignore letter case.
    pub fn parse_on(text: &str, system: System) -> Option<Self> {
        let ignores_case = system.ignores_case();
        let mut base = PathBuf::from("/");
        let mut components = Vec::new();
        for name in text.split('/').filter(|name| !name.is_empty()) {
            let pattern = name
                .contains(['*', '?', '['])
                .then(|| Pattern::parse_cased(&format!("/{name}"), PatternDialect::Option, ignores_case));
            match pattern {
                Some(Ok(Some(pattern))) => components.push(WildcardComponent::Glob(pattern.glob().compile_matcher())),
                _ if components.is_empty() => base.push(name),
                _ => components.push(WildcardComponent::Literal(name.into())),
            }
        }
        (!components.is_empty()).then_some(Self { base, components, ignores_case })
    }

    /// The directory above the first component with a wildcard.
    pub fn base(&self) -> &Path {
        &self.base
    }

    /// Whether an absolute path is a match, or lies below one.
    pub fn covers(&self, path: &Path) -> bool {
        if !spelling::starts_with(path, &self.base, self.ignores_case) {
            return false;
        }
        let mut names = path.iter().skip(self.base.iter().count());
        self.components.iter().all(|component| {
            names.next().is_some_and(|name| match component {
                WildcardComponent::Literal(literal) => {
                    spelling::starts_with(Path::new(name), Path::new(literal), self.ignores_case)
                }
                WildcardComponent::Glob(glob) => glob.is_match_candidate(&candidate(name)),
            })
        })
    }

    /// Finds the paths that match. Blocks.
    pub fn expand(&self, files: &dyn Files) -> WildcardExpansion {
        let is_absent =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
        let mut paths = vec![self.base.clone()];
        let mut errors = Vec::new();
        for component in &self.components {
            for parent in std::mem::take(&mut paths) {
                match component {
                    WildcardComponent::Literal(name) => paths.push(parent.join(name)),
                    WildcardComponent::Glob(glob) => {
                        match files.directory(&parent).and_then(|directory| directory.names()) {
                            Ok(names) => {
                                paths.extend(
                                    names
                                        .iter()
                                        .filter(|name| glob.is_match_candidate(&candidate(name)))
                                        .map(|name| parent.join(name)),
                                );
                            }
                            Err(error) if is_absent(&error) => {}
                            Err(error) => errors.push(format!("cannot list {}: {error}", parent.display())),
                        }
                    }
                }
                if paths.len() > MATCHES_MAX {
                    let error = format!("more than {MATCHES_MAX} paths match; name the directory above them instead");
                    return WildcardExpansion { paths: Vec::new(), errors: vec![error] };
                }
            }
        }
        // A path that cannot be examined stays, so that the backup reports it.
        paths.retain(|path| !files.stat(path).is_err_and(|error| is_absent(&error)));
        paths.sort();
        // A directory that changes while it is read may list a name twice.
        paths.dedup();
        WildcardExpansion { paths, errors }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_covers_its_matches_and_their_contents() {
        assert!(SourceWildcard::parse("/home/ann").is_none());
        let wildcard = SourceWildcard::parse("/home/*/Doc[su]").unwrap();
        assert_eq!(wildcard.base(), Path::new("/home"));
        for (path, expected) in
            [("/home/ann/Docs", true), ("/home/.x/Docu/a", true), ("/home/ann", false), ("/home/a/b/Docs", false)]
        {
            assert_eq!(wildcard.covers(path.as_ref()), expected, "{path}");
        }
    }
}
