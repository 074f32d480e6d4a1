//! Reads the items of a Borg archive from `borg debug dump-archive`, the only output of Borg 1 that has their ACLs and
//! extended attributes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fmt,
    io::{self, BufRead},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use node_formats::tar_reader::PaxRecord;
use serde::{
    Deserialize, Deserializer,
    de::{Error as _, IgnoredAny, SeqAccess, Visitor},
};

/// An archive with more sources was made from a list of files. Their common parent is recorded instead.
const SOURCES_MAX: usize = 64;

/// The facts about an archive that its export does not have, or has too late.
#[derive(Debug, Default)]
pub struct BorgArchiveSurvey {
    /// The items that lie below no other. Borg does not record its sources, and they determine the series before the
    /// export is read.
    pub sources: BTreeSet<PathBuf>,
    /// Files with lost data.
    pub broken_files: Vec<PathBuf>,
    /// The least number of entries in the export.
    pub item_count: u64,
    /// The ACLs and extended attributes, as a tar archive would have them.
    pub records: BTreeMap<PathBuf, Vec<PaxRecord>>,
    /// The names of files with hard links. An archive can have one twice, which some releases export once.
    linked_names: BTreeSet<PathBuf>,
}

#[derive(Deserialize)]
struct BorgDump {
    #[serde(rename = "_items", deserialize_with = "survey_items")]
    survey: BorgArchiveSurvey,
}

#[derive(Deserialize)]
struct BorgItem {
    path: BorgBytes,
    /// Set for a piece of a file that a checkpoint has stored. The export has only the whole file.
    part: Option<IgnoredAny>,
    /// Set if a repair has replaced lost chunks.
    chunks_healthy: Option<IgnoredAny>,
    /// The target of a link.
    source: Option<IgnoredAny>,
    #[serde(default)]
    hardlink_master: bool,
    acl_access: Option<BorgBytes>,
    acl_default: Option<BorgBytes>,
    /// The ACL of FreeBSD or macOS.
    #[serde(alias = "acl_extended")]
    acl_nfs4: Option<BorgBytes>,
    #[serde(default)]
    xattrs: BTreeMap<String, Option<BorgBytes>>,
}

/// Bytes, which Borg writes as text if it can, and otherwise in hexadecimal after the character DEL.
struct BorgBytes(Vec<u8>);

impl<'de> Deserialize<'de> for BorgBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        match text.strip_prefix('\x7f') {
            Some(hex) => data_encoding::HEXLOWER.decode(hex.as_bytes()).map(Self).map_err(D::Error::custom),
            None => Ok(Self(text.into_bytes())),
        }
    }
}

/// Surveys the items one by one, because an archive can have millions.
fn survey_items<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BorgArchiveSurvey, D::Error> {
    deserializer.deserialize_seq(BorgArchiveSurvey::default())
}

impl<'de> Visitor<'de> for BorgArchiveSurvey {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of items")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while let Some(item) = items.next_element::<BorgItem>()? {
            if item.part.is_none() {
                self.add(item);
            }
        }
        Ok(self)
    }
}

impl BorgArchiveSurvey {
    /// Reads the dump of an archive.
    pub fn read(dump: impl BufRead) -> io::Result<Self> {
        Ok(serde_json::from_reader::<_, BorgDump>(dump)?.survey)
    }

    fn add(&mut self, item: BorgItem) {
        let path: PathBuf = Path::new("/").join(OsStr::from_bytes(&item.path.0)).components().collect();
        let is_linked = item.hardlink_master || item.source.is_some();
        if !is_linked || self.linked_names.insert(path.clone()) {
            self.item_count += 1;
        }
        if item.chunks_healthy.is_some() {
            self.broken_files.push(path.clone());
        }
        self.add_source(&path);

        // Only an entry that denies access matters if it is lost, and macOS forbids deleting every standard folder.
        let denies_access = |acl: &BorgBytes| {
            String::from_utf8_lossy(&acl.0)
                .lines()
                .any(|line| line.contains(":deny") && !line.ends_with(":deny:delete"))
        };
        let acls =
            [("access", item.acl_access), ("default", item.acl_default), ("ace", item.acl_nfs4.filter(denies_access))];
        let mut records = Vec::new();
        for (kind, acl) in acls {
            records.extend(acl.map(|acl| (format!("SCHILY.acl.{kind}").into_bytes(), acl.0)));
        }
        for (name, value) in item.xattrs {
            let key = format!("SCHILY.xattr.{}", name.replace('%', "%25"));
            records.push((key.into_bytes(), value.map(|value| value.0).unwrap_or_default()));
        }
        if !records.is_empty() {
            self.records.insert(path, records);
        }
    }

    /// Adds a path unless it lies below a source. More than `SOURCES_MAX` sources are replaced by their common parent.
    fn add_source(&mut self, path: &Path) {
        if path.ancestors().any(|parent| self.sources.contains(parent)) {
            return;
        }
        self.sources.retain(|source| !source.starts_with(path));
        self.sources.insert(path.into());
        if self.sources.len() > SOURCES_MAX {
            let common = path.ancestors().find(|parent| self.sources.iter().all(|source| source.starts_with(parent)));
            self.sources = common.map(Path::to_owned).into_iter().collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn survey(items: Value) -> BorgArchiveSurvey {
        BorgArchiveSurvey::read(json!({"_name": "monday", "_items": items}).to_string().as_bytes()).unwrap()
    }

    #[test]
    fn sources_are_the_outermost_items() {
        let broken = json!({"path": "etc/a", "chunks_healthy": []});
        let found = survey(json!([{"path": "etc"}, broken, {"path": "srv/www"}, {"path": "srv/www/b"}]));
        assert_eq!(Vec::from_iter(found.sources), ["/etc", "/srv/www"].map(PathBuf::from));
        assert_eq!(found.broken_files, [Path::new("/etc/a")]);
        assert_eq!(Vec::from_iter(survey(json!([{"path": "."}, {"path": "a"}])).sources), [Path::new("/")]);
        let files = (0..200).map(|number| json!({"path": format!("srv/{number}")})).collect();
        assert_eq!(Vec::from_iter(survey(files).sources), [Path::new("/srv")]);
    }

    #[test]
    fn parts_and_repeated_hard_links_are_not_expected_in_the_export() {
        let first = json!({"path": "a", "hardlink_master": true});
        let part = json!({"path": "b.borg_part_1", "part": 1});
        assert_eq!(survey(json!([first, {"path": "a", "source": "a"}, part, {"path": "b"}])).item_count, 2);
    }
}
