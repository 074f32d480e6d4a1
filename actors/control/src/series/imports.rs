//! Sorts the snapshots of another backup program into series, so that each backup set up there has one.
//!
//! Tags keep series apart as they do for backups. So does a date in a path, because each dated folder may have other
//! data. A random part does not. In doubt two snapshots get different series, because retention then keeps both.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{Timestamp, civil::Date, tz::TimeZone};
use protocol::time::UnixMillis;

use super::{
    BackupTraits, dates,
    traits::{TraitDigests, add_returning_traits, replace_tokens},
};

/// Snapshots that are closer than this, in milliseconds, may come from one loop over several things.
const BATCH_GAP_MAX: u64 = 30 * 60_000;
/// A gap of this length, in milliseconds, lies between two runs of such a loop.
const RUN_GAP_MIN: u64 = 50 * 60_000;
/// The shortest random part, which is that of `mktemp NAME.XXXXXX`.
const RANDOM_LEN_MIN: usize = 6;
/// The shortest number that counts as a process id.
const PID_LEN_MIN: usize = 4;
/// The lengths of the groups of a UUID.
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];

/// A snapshot of the other program.
#[derive(Debug, Clone, Default)]
pub struct ForeignSnapshot {
    /// The time at which it was taken.
    pub at: UnixMillis,
    /// The machine.
    pub host: String,
    /// The name that the other program gives its history, if any.
    pub name: String,
    /// Its sources, if the list of snapshots has them.
    pub paths: Vec<String>,
    /// Its tags.
    pub tags: Vec<String>,
}

/// The things that the snapshots of one series have in common, besides their host.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImportGroup {
    /// The name of the history without its random parts, followed by the labels.
    pub name: String,
    /// The sources in their order, without their random parts.
    pub paths: Vec<String>,
    /// Whether several such snapshots were taken in each run, so that a random part may be all that tells them apart.
    is_batched: bool,
}

impl ImportGroup {
    /// Removes the random parts from a source that the list of snapshots did not have.
    pub fn mask_unlisted(&self, path: &str, at: UnixMillis) -> String {
        if self.is_batched || !is_temporary(path) { path.into() } else { without_random_parts(path, at, looks_random) }
    }
}

/// The group of each of these snapshots, which have the oldest first.
pub fn group_snapshots(originals: &[ForeignSnapshot]) -> Vec<ImportGroup> {
    let traits: Vec<BackupTraits> = originals.iter().map(|original| BackupTraits::of(&original.tags, None)).collect();
    let usage = TokenCounts::of(originals);
    let mut groups: Vec<ImportGroup> = originals.iter().map(|original| usage.mask(original)).collect();

    let similar_sets = positions_by(originals, |index| (groups[index].clone(), traits[index].digests()));
    for positions in similar_sets {
        let run: Vec<&ForeignSnapshot> = positions.iter().map(|index| &originals[*index]).collect();
        if is_batched(&run) {
            for index in positions {
                let ForeignSnapshot { name, paths, .. } = originals[index].clone();
                groups[index] = ImportGroup { name, paths, is_batched: true };
            }
        }
    }

    for positions in positions_by(originals, |index| (groups[index].name.clone(), groups[index].paths.clone())) {
        let history: Vec<&BackupTraits> = positions.iter().map(|index| &traits[*index]).collect();
        let is_stream = positions.iter().all(|index| originals[*index].paths == ["/stdin"]);
        let labels = distinguishing_labels(&history, is_stream);
        for index in positions {
            groups[index].name.extend(traits[index].among(&labels).iter().map(|label| format!("\0{label:016x}")));
        }
    }
    groups
}

/// The positions of the snapshots that have the same host and the same key.
fn positions_by<K: Ord>(originals: &[ForeignSnapshot], key: impl Fn(usize) -> K) -> Vec<Vec<usize>> {
    let mut positions = BTreeMap::<_, Vec<usize>>::new();
    for (index, original) in originals.iter().enumerate() {
        positions.entry((&original.host, key(index))).or_default().push(index);
    }
    positions.into_values().collect()
}

/// The traits that tell these snapshots apart. Snapshots of one thing have none, and so keep the series of earlier
/// releases.
fn distinguishing_labels(history: &[&BackupTraits], is_stream: bool) -> TraitDigests {
    let mut labels: TraitDigests = history.windows(2).flat_map(|pair| pair[0].rival_words(pair[1])).collect();
    if is_stream {
        labels.extend(history.iter().flat_map(|traits| traits.words()));
        labels.retain(|word| history.iter().any(|traits| !traits.words().contains(word)));
    }
    add_returning_traits(&mut labels, history);
    labels
}

/// Whether snapshots whose paths differ only in their changing parts may be of different things. That is assumed if at
/// least a third of them closely follow another, as in a loop over several volumes.
fn is_batched(snapshots: &[&ForeignSnapshot]) -> bool {
    let differing = snapshots.windows(2).filter(|pair| pair[0].paths != pair[1].paths || pair[0].paths.is_empty());
    let gaps: Vec<u64> = differing.map(|pair| pair[1].at.millis_since(pair[0].at)).collect();
    let short_gaps = gaps.iter().filter(|gap| **gap < BATCH_GAP_MAX).count();
    let has_gap_between_runs = gaps.iter().any(|gap| *gap >= RUN_GAP_MIN);
    // Outside a temporary directory, even a single run may be a loop over volumes with random names.
    let is_in_temporary_directory =
        snapshots.iter().flat_map(|original| &original.paths).all(|path| is_temporary(path));
    short_gaps > 0 && short_gaps * 3 >= gaps.len() && (has_gap_between_runs || !is_in_temporary_directory)
}

/// The number of snapshots that have each component of a path or name, and each run of letters and digits in it.
struct TokenCounts<'a>(BTreeMap<&'a str, usize>);

impl<'a> TokenCounts<'a> {
    fn of(originals: &'a [ForeignSnapshot]) -> Self {
        let mut counts = BTreeMap::new();
        for original in originals {
            let mut used = BTreeSet::new();
            for text in original.paths.iter().chain([&original.name]) {
                used.extend(text.split(|letter: char| !letter.is_alphanumeric()));
                used.extend(text.split('/'));
            }
            for text in used {
                *counts.entry(text).or_default() += 1;
            }
        }
        Self(counts)
    }

    fn occurs_once(&self, text: &str) -> bool {
        self.0.get(text).is_none_or(|count| *count == 1)
    }

    /// The group of a snapshot before labels are added: its name and its paths without random parts.
    fn mask(&self, original: &ForeignSnapshot) -> ImportGroup {
        let paths = original.paths.iter().map(|path| self.mask_random(path, original.at, &['.'])).collect();
        ImportGroup { name: self.mask_random(&original.name, original.at, &['.', '-', '_']), paths, is_batched: false }
    }

    /// Masks the random parts of a name or path that occur only once. A suffix begins with one of the `separators`.
    fn mask_random(&self, text: &str, at: UnixMillis, separators: &[char]) -> String {
        let is_suffix = |part: &str| separators.iter().any(|separator| text.contains(&format!("{separator}{part}")));
        let is_of_uuid = |part: &str| find_uuid(text).is_some_and(|uuid| uuid.ends_with(part));
        let is_pid = |part: &str| part.len() >= PID_LEN_MIN && part.bytes().all(|byte| byte.is_ascii_digit());
        without_random_parts(text, at, |part| {
            let is_random = if is_temporary(text) {
                looks_random(part) || is_pid(part)
            } else {
                // Here a name such as `OldLaptop` or `iPhone` looks just as random, and belongs to other data.
                looks_random(part) && (is_suffix(part) || is_of_uuid(part))
            };
            self.occurs_once(part) && is_random
        })
    }
}

/// Replaces by `?` each UUID, each name of Python's `tempfile` and each other token that `is_random` accepts.
fn without_random_parts(text: &str, at: UnixMillis, is_random: impl Fn(&str) -> bool) -> String {
    let mask = |component: &str| {
        let without_uuid = find_uuid(component).map_or_else(|| component.into(), |uuid| component.replace(uuid, "?"));
        // A date can look like a process id or a random part.
        if dates::without_dates(without_uuid.as_str(), utc_date(at)) != without_uuid {
            return component.into();
        }
        let is_pythons = component.len() == "tmp12345678".len() && component.starts_with("tmp");
        if is_pythons && !component.contains(['.', '-']) && is_random(component) {
            return "tmp?".into();
        }
        let has_random_uuid = find_uuid(component).is_some_and(|uuid| is_random(&uuid[uuid.len() - UUID_GROUPS[4]..]));
        let component = if has_random_uuid { without_uuid.as_str() } else { component };
        replace_tokens(component, |token| is_random(token).then_some('?'))
    };
    text.split('/').map(mask).collect::<Vec<String>>().join("/")
}

fn find_uuid(text: &str) -> Option<&str> {
    let len = UUID_GROUPS.iter().sum::<usize>() + UUID_GROUPS.len() - 1;
    let is_uuid = |part: &&str| {
        part.split('-').map(str::len).eq(UUID_GROUPS)
            && part.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
    };
    (0..text.len()).filter_map(|start| text.get(start..start + len)).find(is_uuid)
}

/// Whether a token is neither a word, nor a word with a number after it, nor a number.
fn looks_random(token: &str) -> bool {
    let word = token.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let is_lower = word.chars().skip(1).all(char::is_lowercase) && word.chars().all(char::is_alphabetic);
    let is_upper = word.chars().all(char::is_uppercase);
    let has_long_number = !word.is_empty() && token.len() - word.len() > RANDOM_LEN_MIN;
    let is_ordinary_word = is_lower || is_upper;
    token.len() >= RANDOM_LEN_MIN && token.is_ascii() && (!is_ordinary_word || has_long_number)
}

fn is_temporary(path: &str) -> bool {
    let is_named_so = |name: &str| name.starts_with("tmp") || name.eq_ignore_ascii_case("temp");
    path.split('/').any(is_named_so) || ["/dev/shm/", "/var/folders/"].iter().any(|above| path.starts_with(above))
}

pub(super) fn utc_date(at: UnixMillis) -> Date {
    let at = i64::try_from(at.0).ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
    TimeZone::UTC.to_datetime(at.unwrap_or_default()).date()
}
