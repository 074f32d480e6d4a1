//! Finds the exceptions that include nothing, and the patterns that do what they were meant to do.
//!
//! A walk does not enter an excluded directory, so `!/video/family` does nothing after `/video`. Each exception is
//! tried on an example path, in which `*` stands for a name that only another wildcard matches.

use protocol::path::{Path, PathBuf};

use super::{DeadExceptions, PatternReview, PatternUsage};
use crate::{ANY_NAME, Pattern};

/// One name of an exception.
struct ExceptionStep {
    /// The part of the exception that ends with this name.
    pattern: String,
    /// A path that it matches. `None` from the first name on that has a class, a `?` or alternatives.
    example: Option<PathBuf>,
    /// Whether the name is `**`.
    is_any_depth: bool,
}

impl PatternReview<'_> {
    /// The dead exceptions, grouped by their cause. One correction must cover a group, because a second would undo it.
    pub(super) fn dead_exceptions(&self) -> Vec<DeadExceptions> {
        let mut groups: Vec<DeadExceptions> = Vec::new();
        for (index, exception) in self.patterns.list().iter().enumerate().filter(|(_, pattern)| pattern.is_negated) {
            let Some(dead) = self.find_defeating_exclusion(exception) else { continue };
            self.patterns.count_as_used(index);
            match groups.iter_mut().find(|group| group.has_same_cause(&dead)) {
                Some(group) => group.merge(dead),
                None => groups.push(dead),
            }
        }
        groups
    }

    /// Finds the exclusion that defeats an exception: one of a directory above it, or a later one of the same path.
    /// Returns `None` if the exception works, or if no example path can be made for it.
    fn find_defeating_exclusion(&self, exception: &Pattern) -> Option<DeadExceptions> {
        let steps = self.steps(exception)?;
        let is_source = |step: &ExceptionStep| step.example.as_deref().is_some_and(|path| self.is_entered(path));
        let below_sources = &steps[steps.iter().rposition(is_source).map_or(0, |at| at + 1)..];
        let (last, above) = below_sources.split_last()?;

        for (depth, step) in above.iter().enumerate().filter(|(_, step)| !step.is_any_depth) {
            if let Some(exclusion) = self.exclusion_of(step.example.as_deref()?) {
                return Some(self.below_excluded(exception, exclusion, step, &above[depth + 1..]));
            }
        }

        let example = last.example.as_deref()?;
        let excluding = |is_dir| self.deciding_pattern(example, is_dir).filter(|pattern| !pattern.is_negated);
        let exclusion = excluding(true).and(excluding(exception.is_directory_only))?;
        Some(DeadExceptions {
            exceptions: vec![exception.text.clone()],
            exclusion: exclusion.text.clone(),
            is_below: false,
            is_replaced: false,
            openings: Vec::new(),
        })
    }

    /// The names of an exception. `None` if it names a place outside the sources.
    fn steps(&self, exception: &Pattern) -> Option<Vec<ExceptionStep>> {
        let is_in_source = |step: &ExceptionStep| {
            step.example.iter().flat_map(|path| path.ancestors()).any(|directory| self.is_entered(directory))
        };
        let absolute = steps_from(Path::new("/"), exception);
        match self.usage {
            PatternUsage::Policy => (!exception.is_path() || absolute.iter().any(is_in_source)).then_some(absolute),
            PatternUsage::Backup | PatternUsage::Restore
                if exception.is_rooted && absolute.iter().any(is_in_source) =>
            {
                Some(absolute)
            }
            _ => Some(steps_from(self.base, exception)),
        }
    }

    fn deciding_pattern(&self, path: &Path, is_dir: bool) -> Option<&Pattern> {
        self.matches(path, is_dir).last().map(|index| &self.patterns.list()[*index])
    }

    /// The pattern of this list or a weaker one that keeps a walk out of a directory.
    fn exclusion_of(&self, directory: &Path) -> Option<String> {
        match self.deciding_pattern(directory, true) {
            Some(pattern) => (!pattern.is_negated).then(|| pattern.text.clone()),
            None => (self.inherited)(directory),
        }
    }

    /// Describes an exception below the directory `excluded`. The correction includes each directory on the `way` to
    /// the exception again, and keeps their other entries excluded.
    fn below_excluded(
        &self,
        exception: &Pattern,
        exclusion: String,
        excluded: &ExceptionStep,
        way: &[ExceptionStep],
    ) -> DeadExceptions {
        let is_replaced = self.has_only_its_own_pattern(excluded);
        let mut openings = Vec::new();
        if !is_replaced {
            openings.push(format!("!{}/", excluded.pattern));
        }
        openings.push(format!("{}/*", excluded.pattern));

        for step in way {
            // Another exception asks for all of this directory.
            if step
                .example
                .as_deref()
                .and_then(|path| self.deciding_pattern(path, true))
                .is_some_and(|it| it.is_negated)
            {
                break;
            }
            if step.is_any_depth {
                openings.extend([step.pattern.clone(), format!("!{}/", step.pattern)]);
                break;
            }
            openings.extend([format!("!{}/", step.pattern), format!("{}/*", step.pattern)]);
        }
        DeadExceptions { exceptions: vec![exception.text.clone()], exclusion, is_below: true, is_replaced, openings }
    }

    /// Whether one pattern excludes a directory, and names it as the exception does. It can then simply be replaced.
    fn has_only_its_own_pattern(&self, step: &ExceptionStep) -> bool {
        let Some(directory) = step.example.as_deref() else { return false };
        let [index] = self.matches(directory, true)[..] else { return false };
        anchored_body(&self.patterns.list()[index]) == step.pattern && (self.inherited)(directory).is_none()
    }
}

/// The body of a pattern, in a form whose leading parts are anchored as the whole is.
fn anchored_body(pattern: &Pattern) -> String {
    let body = &pattern.body;
    if !body.contains('/') {
        format!("**/{body}")
    } else if pattern.is_rooted || body.starts_with("**/") {
        body.clone()
    } else {
        format!("/{body}")
    }
}

/// Splits an exception into one step for each of its names, with example paths below `start`.
fn steps_from(start: &Path, exception: &Pattern) -> Vec<ExceptionStep> {
    let body = anchored_body(exception);
    let mut example = Some(start.to_path_buf());
    let mut steps = Vec::new();
    let mut offset = 0;
    for name in body.split('/') {
        let end = offset + name.len();
        offset = end + 1;
        if name.is_empty() {
            continue;
        }
        example = example.zip(example_name(name)).map(|(above, name)| above.join(name));
        steps.push(ExceptionStep { pattern: body[..end].into(), example: example.clone(), is_any_depth: name == "**" });
    }
    steps
}

/// A name that one component of a pattern matches.
fn example_name(component: &str) -> Option<String> {
    let mut name = String::new();
    let mut letters = component.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => name.push(letters.next()?),
            '*' => name.push_str(ANY_NAME),
            '?' | '[' | '{' => return None,
            _ => name.push(letter),
        }
    }
    Some(name)
}
