//! Converts the rules of a backup to and from the form in which its manifest records them.

use protocol::{
    codec::{self, blob::Blob, extensions::Extensions},
    format::manifest::{ExclusionRules, Exclusions, Manifest},
    path::{OsString, PathBuf},
};

use super::Rules;
use crate::{error::RepoError, paths};

/// Longer rules are not recorded, because all extensions of a manifest must fit in 64 KiB.
const RECORD_BYTES_MAX: usize = 48 << 10;

impl Rules {
    /// The extensions of the manifest of a backup with these rules.
    pub(crate) fn extensions(&self) -> Extensions {
        let blob = |path: &PathBuf| paths::blob(path.as_os_str());
        let record = Exclusions {
            rules: self.record(),
            path_rules: self.path_rules.iter().map(|(path, rules)| (blob(path), rules.record())).collect(),
            aliases: self.aliases.iter().map(|(source, alias)| (blob(source), blob(alias))).collect(),
        };
        let mut extensions = self.series_note.clone();
        if codec::encode(&record).len() + codec::encode(&extensions).len() <= RECORD_BYTES_MAX {
            extensions.set(Exclusions::TAG, &record);
        }
        extensions
    }

    /// The rules that a manifest records, if it records any.
    pub(crate) fn of_manifest(manifest: &Manifest) -> Result<Option<Self>, RepoError> {
        let record = manifest.more.read::<Exclusions>("exclusions", Exclusions::TAG);
        let record = record.map_err(|error| RepoError::decoding("the snapshot's exclusion rules", error))?;
        let path = |path: &Blob| PathBuf::from(paths::os(path));
        Ok(record.map(|Exclusions { rules, path_rules, aliases }| Self {
            path_rules: path_rules
                .into_iter()
                .map(|(directory, rules)| (path(&directory), Self::of_record(rules)))
                .collect(),
            aliases: aliases.iter().map(|(source, alias)| (path(source), path(alias))).collect(),
            ignores_case: manifest.system().ignores_case(),
            ..Self::of_record(rules)
        }))
    }

    /// Whether an earlier backup had the same rules. A description omits what a section takes out of its parent's
    /// rules.
    pub(in crate::backup) fn are_those_of(&self, manifest: &Manifest) -> bool {
        let sections = |rules: &Self| {
            Vec::from_iter(rules.path_rules.iter().map(|(path, section)| (path.clone(), section.record())))
        };
        let recorded = Self::of_manifest(manifest).ok().flatten();
        manifest.excludes == self.describe() && recorded.is_none_or(|recorded| sections(&recorded) == sections(self))
    }

    fn record(&self) -> ExclusionRules {
        let blobs = |names: &[OsString]| names.iter().map(|name| paths::blob(name)).collect();
        ExclusionRules {
            patterns: self.patterns.clone(),
            caseless_patterns: self.caseless_patterns.clone(),
            overriding: self.overriding.clone(),
            one_file_system: self.one_file_system,
            caches: self.caches,
            if_present: blobs(&self.if_present),
            no_ignore_files: self.no_ignore_files,
            ignore_file_names: blobs(&self.ignore_file_names),
            largest_file: self.largest_file,
        }
    }

    fn of_record(record: ExclusionRules) -> Self {
        Self {
            patterns: record.patterns,
            caseless_patterns: record.caseless_patterns,
            overriding: record.overriding,
            one_file_system: record.one_file_system,
            caches: record.caches,
            if_present: record.if_present.iter().map(paths::os).collect(),
            no_ignore_files: record.no_ignore_files,
            ignore_file_names: record.ignore_file_names.iter().map(paths::os).collect(),
            largest_file: record.largest_file,
            ..Self::default()
        }
    }
}
