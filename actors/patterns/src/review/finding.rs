//! The findings of a review, and their wording.

use std::fmt;

use protocol::path::PathBuf;

use super::{Misspelling, PatternUsage};

/// The number of patterns that a sentence names, unless they are a correction. The rest are counted.
const NAMED_MAX: usize = 10;

/// A pattern that does not do what its author probably meant. It is displayed as complete sentences.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PatternFinding {
    /// It is written in the syntax of a shell or of another program.
    Misspelled {
        /// The pattern.
        pattern: String,
        /// The foreign spelling.
        misspelling: Misspelling,
    },
    /// Exceptions include nothing.
    DeadExceptions(DeadExceptions),
    /// It has matched nothing, and would match if it applied at any depth, as it does in restic.
    OnlyDeeper {
        /// The pattern.
        pattern: String,
        /// A path that it would match.
        example: PathBuf,
    },
    /// These patterns name places, and have matched nothing.
    Unmatched {
        /// The patterns.
        patterns: Vec<String>,
        /// The command that was given them.
        usage: PatternUsage,
    },
    /// It names a directory of the system, and has excluded one of the same name in a source.
    HitsSource {
        /// The pattern.
        pattern: String,
        /// The directory in the source.
        directory: PathBuf,
        /// The exception that keeps the directory.
        exception: String,
    },
    /// It was dropped, because it is read as a comment.
    Comment {
        /// The pattern.
        pattern: String,
    },
    /// A pattern of an ignore file was dropped in favour of a stronger one.
    Overruled {
        /// The pattern.
        pattern: String,
        /// The stronger pattern.
        by: String,
    },
    /// Inherited patterns were dropped, because a policy replaces the list.
    Displaced {
        /// The inherited patterns.
        patterns: Vec<String>,
    },
    /// It excludes all of a source, or all that a restore would write.
    LeavesNothing {
        /// The pattern.
        pattern: String,
        /// The source or the restored directory.
        directory: String,
    },
}

/// The exceptions that one exclusion keeps from working.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeadExceptions {
    /// The exceptions.
    pub exceptions: Vec<String>,
    /// The exclusion.
    pub exclusion: String,
    /// Whether it excludes a directory above them. Otherwise it follows them, and excludes the same paths.
    pub(super) is_below: bool,
    /// Whether the correction removes it from the list.
    pub is_replaced: bool,
    /// The patterns that lead a walk to the exceptions.
    pub(super) openings: Vec<String>,
}

impl DeadExceptions {
    /// The patterns with which the list must end for the exceptions to work.
    pub fn correction(&self) -> Vec<String> {
        [&self.openings[..], &self.exceptions[..]].concat()
    }

    /// The sentence that names the exceptions and the cause.
    pub fn problem(&self) -> String {
        let Self { exceptions, exclusion, .. } = self;
        let (noun, verb, them) =
            if exceptions.len() == 1 { ("exception", "has", "it") } else { ("exceptions", "have", "them") };
        let cause = if self.is_below {
            format!("'{exclusion}' excludes a directory above {them}")
        } else {
            format!("the later pattern '{exclusion}' overrides {them}")
        };
        format!("The {noun} {} {verb} no effect, because {cause}.", quoted_list(exceptions))
    }

    pub(super) fn has_same_cause(&self, other: &Self) -> bool {
        self.exclusion == other.exclusion && self.is_below == other.is_below
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.is_replaced |= other.is_replaced;
        self.exceptions.extend(other.exceptions);
        for opening in other.openings {
            if !self.openings.contains(&opening) {
                self.openings.push(opening);
            }
        }
    }
}

impl fmt::Display for DeadExceptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let correction: Vec<String> = self.correction().iter().map(|pattern| format!("'{pattern}'")).collect();
        let verb = if self.is_replaced { format!("Remove '{}', and end", self.exclusion) } else { "End".into() };
        write!(f, "{} {verb} the list with {}.", self.problem(), correction.join(", "))
    }
}

impl fmt::Display for PatternFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Misspelled { pattern, misspelling } => {
                write!(f, "The pattern '{pattern}' is taken literally: {}", misspelling.advice())
            }
            Self::DeadExceptions(dead) => dead.fmt(f),
            Self::OnlyDeeper { pattern, example } => write!(
                f,
                "The pattern '{pattern}' matches nothing, because a pattern with a slash starts at the source. To \
                 exclude {}, write '**/{pattern}'.",
                example.display()
            ),
            Self::Unmatched { patterns, usage: PatternUsage::Restore } => {
                write!(f, "Nothing in the restored part of the snapshot matches --exclude {}.", quoted_list(patterns))
            }
            Self::Unmatched { patterns, .. } => {
                write!(f, "Nothing in the sources matches the exclude pattern {}.", quoted_list(patterns))
            }
            Self::HitsSource { pattern, directory, exception } => write!(
                f,
                "The pattern '{pattern}' leaves the files in {} out of the backup, because a leading / also stands \
                 for each source. To keep them, remove the pattern or add '{exception}' after it.",
                directory.display()
            ),
            Self::Comment { pattern } => {
                write!(f, "The pattern '{pattern}' is dropped as a comment. For a name, write '\\{pattern}'.")
            }
            Self::Overruled { pattern, by } => {
                write!(f, "The pattern '{pattern}' is overruled by '{by}' from the command line or a fixed policy.")
            }
            Self::Displaced { patterns } => write!(
                f,
                "exclude=PATTERN replaces the inherited list, which drops {}. To keep that list, unset exclude, and \
                 then write exclude+=PATTERN.",
                quoted_list(patterns)
            ),
            Self::LeavesNothing { pattern, directory } => {
                write!(f, "The pattern '{pattern}' leaves nothing of {directory}.")
            }
        }
    }
}

/// The first of some patterns in quotes, and the number of the rest.
pub fn quoted_list(patterns: &[String]) -> String {
    let named: Vec<String> = patterns.iter().take(NAMED_MAX).map(|pattern| format!("'{pattern}'")).collect();
    match patterns.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
