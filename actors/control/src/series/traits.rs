//! The tags and exclusions of a backup, and which of them tell two backups of the same sources apart.
//!
//! A tag may name what was backed up (`shop`, `db1`), or the run (a date, a build number). A *label* is a trait of the
//! first kind. Nothing in a tag says which kind it is, so the history decides.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{codec, ids::Hash};

use super::dates;

/// A set of digests of traits.
pub type TraitDigests = BTreeSet<u64>;

/// The digests of a backup's tags and of its own exclusions. Dates are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct BackupTraits {
    /// The tags without their numbers, if a word remains: `shop` or `build-#`.
    words: TraitDigests,
    /// The tags that have a number or a random part: `db1` or `build-17`.
    numbered: TraitDigests,
    exclusions: Option<u64>,
}

impl BackupTraits {
    /// The traits of a backup. `exclusions` are those of its command line, if it does not follow the policy's.
    pub fn of<'a>(tags: impl IntoIterator<Item = &'a String>, exclusions: Option<&[String]>) -> Self {
        let mut traits = Self { exclusions: exclusions.map(|rules| digest("exclusions", &rules)), ..Self::default() };
        for tag in tags {
            let undated = dates::without_clear_dates(tag);
            let undated = replace_tokens(&undated, |token| dates::is_weekday(token).then_some('*'));
            let stem = replace_tokens(&undated, |token| (!is_word(token)).then_some('#'));
            if stem != undated {
                traits.numbered.insert(digest("tag", &undated));
            }
            if stem.contains(char::is_alphabetic) {
                traits.words.insert(digest("word", &stem));
            }
        }
        traits
    }

    /// Whether the backup had other exclusions than those of the policy.
    pub fn has_own_exclusions(&self) -> bool {
        self.exclusions.is_some()
    }

    /// Those of `labels` that the backup has.
    pub(super) fn among(&self, labels: &TraitDigests) -> TraitDigests {
        &self.digests() & labels
    }

    /// All of its traits.
    pub(super) fn digests(&self) -> TraitDigests {
        self.words.iter().copied().chain(self.changeable_digests()).collect()
    }

    pub(super) fn words(&self) -> &TraitDigests {
        &self.words
    }

    /// Whether `other` has all of these tags.
    pub(super) fn has_only_tags_of(&self, other: &Self) -> bool {
        self.words.is_subset(&other.words) && self.numbered.is_subset(&other.numbered)
    }

    /// The words in which two backups differ, if each has one that the other lacks. A tag that is only added, such as
    /// `before-upgrade`, does not show that the data is different.
    pub(super) fn rival_words(&self, other: &Self) -> TraitDigests {
        if self.words.is_subset(&other.words) || other.words.is_subset(&self.words) {
            return TraitDigests::new();
        }
        &self.words ^ &other.words
    }

    /// The traits that may change with each run.
    fn changeable_digests(&self) -> impl Iterator<Item = u64> {
        self.numbered.iter().copied().chain(self.exclusions)
    }
}

/// Adds the traits that have come back after a backup without them. `history` has the oldest backup first.
pub(super) fn add_returning_traits(labels: &mut TraitDigests, history: &[&BackupTraits]) {
    labels.extend(returning_digests(history.iter().map(|traits| traits.words.clone())));

    // A version that stays with `shop` must not seem to come back after each backup of `wiki`.
    let mut by_words = BTreeMap::<TraitDigests, Vec<TraitDigests>>::new();
    for traits in history {
        by_words.entry(&traits.words & &*labels).or_default().push(traits.changeable_digests().collect());
    }
    for group in by_words.into_values() {
        labels.extend(returning_digests(group));
    }
}

/// The digests that were absent from at least one backup between two that have them.
fn returning_digests(history: impl IntoIterator<Item = TraitDigests>) -> TraitDigests {
    let mut returned = TraitDigests::new();
    let mut last_seen = BTreeMap::new();
    for (position, digests) in history.into_iter().enumerate() {
        for digest in digests {
            if last_seen.insert(digest, position).is_some_and(|last| last + 1 < position) {
                returned.insert(digest);
            }
        }
    }
    returned
}

/// Replaces the runs of letters and digits for which `mask` returns a character.
pub(super) fn replace_tokens(text: &str, mask: impl Fn(&str) -> Option<char>) -> String {
    let is_separator = |letter: char| !letter.is_alphanumeric();
    let mut replaced = String::new();
    for piece in text.split_inclusive(is_separator) {
        let token = piece.trim_end_matches(is_separator);
        match mask(token) {
            Some(mask) if !token.is_empty() => replaced.push(mask),
            _ => replaced.push_str(token),
        }
        replaced.push_str(&piece[token.len()..]);
    }
    replaced
}

/// Whether a token has no digit, no capital letter after a small one, and is not a month.
fn is_word(token: &str) -> bool {
    let has_inner_capital = token.chars().skip_while(|letter| !letter.is_lowercase()).any(char::is_uppercase);
    !token.contains(char::is_numeric) && !has_inner_capital && !dates::is_month(token)
}

fn digest(kind: &str, value: &impl serde::Serialize) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = Hash::of(&codec::encode(&(kind, value))).0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}
