//! Converts the rules of a backup to and from the form in which its manifest records them.

use protocol::{
    codec::{self, blob::Blob, extensions::Extensions},
    format::manifest::{ExclusionRules, Exclusions, Manifest},
    path::{OsString, PathBuf},
};

use super::BackupRules;
use crate::{error::RepoError, paths};

/// Longer rules are not recorded, because all extensions of a manifest must fit in 64 KiB.
const RECORD_BYTES_MAX: usize = 48 << 10;

impl BackupRules {
    /// The extensions of the manifest of a backup with these rules.
    pub(crate) fn manifest_extensions(&self) -> Extensions {
        let blob = |path: &PathBuf| paths::to_blob(path.as_os_str());
        let record = Exclusions {
            rules: self.to_record(),
            path_rules: self.path_rules.iter().map(|(path, rules)| (blob(path), rules.to_record())).collect(),
            aliases: self.aliases.iter().map(|(source, alias)| (blob(source), blob(alias))).collect(),
        };
        let mut extensions = self.series_extensions.clone();
        if codec::encode(&record).len() + codec::encode(&extensions).len() <= RECORD_BYTES_MAX {
            extensions.set(Exclusions::TAG, &record);
        }
        extensions
    }

    /// The rules that a manifest records, if it records any.
    pub(crate) fn from_manifest(manifest: &Manifest) -> Result<Option<Self>, RepoError> {
        let record = manifest.more.read::<Exclusions>("exclusions", Exclusions::TAG);
        let record = record.map_err(|error| RepoError::decoding("the snapshot's exclusion rules", error))?;
        let path = |path: &Blob| PathBuf::from(paths::to_os_string(path));
        Ok(record.map(|Exclusions { rules, path_rules, aliases }| Self {
            path_rules: path_rules
                .into_iter()
                .map(|(directory, rules)| (path(&directory), Self::from_record(rules)))
                .collect(),
            aliases: aliases.iter().map(|(source, alias)| (path(source), path(alias))).collect(),
            ignores_case: manifest.system().ignores_case(),
            ..Self::from_record(rules)
        }))
    }

    /// Whether an earlier backup had the same rules. A description omits what a section takes out of its parent's
    /// rules.
    pub(in crate::backup) fn match_manifest(&self, manifest: &Manifest) -> bool {
        let sections = |rules: &Self| {
            Vec::from_iter(rules.path_rules.iter().map(|(path, section)| (path.clone(), section.to_record())))
        };
        let recorded = Self::from_manifest(manifest).ok().flatten();
        manifest.excludes == self.describe() && recorded.is_none_or(|recorded| sections(&recorded) == sections(self))
    }

    fn to_record(&self) -> ExclusionRules {
        let blobs = |names: &[OsString]| names.iter().map(|name| paths::to_blob(name)).collect();
        ExclusionRules {
            patterns: self.patterns.clone(),
            caseless_patterns: self.caseless_patterns.clone(),
            overriding: self.overriding_patterns.clone(),
            one_file_system: self.one_file_system,
            caches: self.excludes_caches,
            if_present: blobs(&self.marker_files),
            no_ignore_files: self.no_ignore_files,
            ignore_file_names: blobs(&self.ignore_file_names),
            largest_file: self.largest_file,
        }
    }

    fn from_record(record: ExclusionRules) -> Self {
        Self {
            patterns: record.patterns,
            caseless_patterns: record.caseless_patterns,
            overriding_patterns: record.overriding,
            one_file_system: record.one_file_system,
            excludes_caches: record.caches,
            marker_files: record.if_present.iter().map(paths::to_os_string).collect(),
            no_ignore_files: record.no_ignore_files,
            ignore_file_names: record.ignore_file_names.iter().map(paths::to_os_string).collect(),
            largest_file: record.largest_file,
            ..Self::default()
        }
    }
}
