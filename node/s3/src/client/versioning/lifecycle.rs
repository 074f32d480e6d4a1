//! A bucket's lifecycle rules, as far as they delete objects of the repository.
//!
//! The credential may not be allowed to read the rules. The header `x-amz-expiration` needs no permission, but shows
//! only the rules that delete live objects. Ceph also sends it for a rule that deletes only old versions.

use ::env::store::StoreError;
use hyper::Method;
use protocol::names::MARKER;
use serde::{Deserialize, de::IgnoredAny};

use crate::client::{
    PROBE_DIRECTORY, ProbeResult,
    built_in::RETENTION_DAYS,
    probe::bucket::read_bucket_setting,
    stores::object_store::S3ObjectStore,
    transport::response::{failure_in, is_transient, sanitize},
};

/// The header with which a storage announces that it will delete an object.
pub const EXPIRATION_HEADER: &str = "x-amz-expiration";
const CHECK_NAME: &str = "lifecycle";
/// Follows the description of a rule that is known from the header alone.
const UNCONFIRMED_CAVEAT: &str = " Ceph also announces this for a rule that expires only old versions. Allow the credential \
    s3:GetLifecycleConfiguration, so that the rule itself is read.";

/// The enabled rules that can match objects of the repository.
#[derive(Default, Deserialize)]
pub struct LifecycleRules {
    #[serde(rename = "Rule", default)]
    rules: Vec<LifecycleRule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LifecycleRule {
    #[serde(rename = "ID", default)]
    id: String,
    /// It is required, so that rules in another format count as unreadable and not as harmless.
    status: String,
    prefix: Option<String>,
    #[serde(default)]
    filter: RuleFilter,
    #[serde(default)]
    expiration: RuleExpiration,
    #[serde(default)]
    noncurrent_version_expiration: RuleExpiration,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RuleFilter {
    prefix: Option<String>,
    tag: Vec<RuleTag>,
    and: Option<Box<RuleFilter>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RuleTag {
    key: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RuleExpiration {
    days: u64,
    date: Option<String>,
    noncurrent_days: Option<u64>,
    newer_noncurrent_versions: u64,
}

impl LifecycleRule {
    /// Whether the rule is enabled and can match objects of the repository below `key_prefix`. A rule that needs a tag,
    /// or that matches only probe objects, does not count.
    fn applies_to(&self, key_prefix: &str) -> bool {
        let filter = self.filter.and.as_deref().unwrap_or(&self.filter);
        let prefix = filter.prefix.as_deref().or(self.prefix.as_deref()).unwrap_or_default();
        let overlaps = |directory: &str| {
            let start = format!("{key_prefix}{directory}");
            start.starts_with(prefix) || directory.ends_with('/') && prefix.starts_with(&start)
        };
        // The repository's objects have no tags.
        let needs_tag = filter.tag.iter().any(|tag| tag.key.is_some());
        let matches_repository = [MARKER, "domain/", "client/", "cluster/"].into_iter().any(overlaps);
        let matches_only_probes = prefix.starts_with(&format!("{key_prefix}{PROBE_DIRECTORY}"));
        self.status == "Enabled" && !needs_tag && matches_repository && !matches_only_probes
    }

    fn describe_deletion(&self, objects: &str, when: &str) -> String {
        format!("The lifecycle rule {:?} deletes {objects} {}.", sanitize(&self.id), sanitize(when))
    }
}

fn after_days(days: u64) -> String {
    format!("after {days} {}", if days == 1 { "day" } else { "days" })
}

impl LifecycleRules {
    /// Reads the rules. Returns None if the storage does not show them.
    pub async fn read(store: &S3ObjectStore) -> Result<Option<Self>, StoreError> {
        match read_bucket_setting(store, "lifecycle").await? {
            (200, _, document) => Ok(Self::parse(&document, &store.connection.location.key_prefix)),
            (404, _, document) if document.contains("NoSuchLifecycle") => Ok(Some(Self::default())),
            (status, _, document) if is_transient(status) => {
                Err(failure_in("the bucket's lifecycle", status, document.as_bytes()))
            }
            _ => Ok(None),
        }
    }

    /// Keeps the rules that apply to the repository. Returns `None` if the document is no lifecycle configuration.
    fn parse(document: &str, key_prefix: &str) -> Option<Self> {
        let mut parsed: Self = quick_xml::de::from_str(document).ok()?;
        parsed.rules.retain(|rule| rule.applies_to(key_prefix));
        // A server that does not know the request may answer with a listing.
        document.contains("LifecycleConfiguration").then_some(parsed)
    }

    /// Describes a rule that deletes live objects.
    fn describe_live_expiry(&self) -> Option<String> {
        self.rules.iter().find_map(|rule| {
            let RuleExpiration { days, date, .. } = &rule.expiration;
            let when = if *days > 0 { after_days(*days) } else { format!("from {} on", date.as_ref()?) };
            Some(rule.describe_deletion("live objects", &when))
        })
    }

    /// Whether an expiration header names a rule that expires old versions and no live objects.
    fn is_about_old_versions(&self, header: &str) -> bool {
        let id = header.split_once("rule-id=\"").and_then(|(_, rest)| rest.strip_suffix('"'));
        let mut named = self.rules.iter().filter(|rule| Some(rule.id.as_str()) == id);
        self.describe_live_expiry().is_none()
            && named.any(|rule| rule.noncurrent_version_expiration.noncurrent_days.is_some())
    }

    /// The shortest time in days for which old versions are kept, and a description of its rule.
    fn undo_period(&self) -> Option<(u64, String)> {
        let period = |rule: &LifecycleRule| {
            let expiration = &rule.noncurrent_version_expiration;
            // A deleted object has one version, which a rule that spares the newest versions never removes.
            if expiration.newer_noncurrent_versions > 0 {
                return None;
            }
            let days = expiration.noncurrent_days?;
            Some((days, rule.describe_deletion("old versions", &after_days(days))))
        };
        self.rules.iter().filter_map(period).min()
    }

    /// Describes a rule that removes old versions too soon for deletion to count as delayed.
    pub fn describe_short_undo(&self) -> Option<String> {
        self.undo_period().filter(|(days, _)| *days < RETENTION_DAYS).map(|(_, rule)| rule)
    }
}

/// Describes a lifecycle rule that deletes live objects, if there is one. A failure to read the rules is an error only
/// if no expiration header shows such a rule. See `ObjectStore::expiry`.
pub async fn expiry(store: &S3ObjectStore) -> Result<Option<String>, StoreError> {
    let mut rules = LifecycleRules::read(store).await;
    if rules.is_err() {
        // Without the rules, the header decides, and it is not always right.
        rules = LifecycleRules::read(store).await;
    }
    match find_expiry(store, rules.as_ref().ok().and_then(Option::as_ref)).await? {
        None => rules.map(|_| None),
        description => Ok(description),
    }
}

/// Looks for an expiry in the rules, then on the marker, and then on the last object that was seen to have one.
async fn find_expiry(store: &S3ObjectStore, rules: Option<&LifecycleRules>) -> Result<Option<String>, StoreError> {
    if let Some(rule) = rules.and_then(LifecycleRules::describe_live_expiry) {
        return Ok(Some(rule));
    }
    // A test object stands in for the others only if the rules are unknown.
    let expiring_path =
        store.connection.expiring_path().filter(|path| rules.is_none() || !path.starts_with(PROBE_DIRECTORY));
    for path in [Some(MARKER), expiring_path.as_deref()].into_iter().flatten() {
        let response = store.request(path, Method::HEAD, &store.connection.location.key_of(path)?, &[], 0).await?;
        if let Some(value) = response.headers().get(EXPIRATION_HEADER) {
            let value = String::from_utf8_lossy(value.as_bytes());
            if !rules.is_some_and(|rules| rules.is_about_old_versions(&value)) {
                let caveat = if rules.is_none() { UNCONFIRMED_CAVEAT } else { "" };
                return Ok(Some(format!("A lifecycle rule deletes live objects ({}).{caveat}", sanitize(&value))));
            }
        }
        if is_transient(response.status().as_u16()) {
            store.require_success(path, response).await?;
        }
    }
    Ok(None)
}

/// The result of `storage check` for the lifecycle rules.
pub async fn finding(store: &S3ObjectStore, keeps_versions: bool, has_trash: bool) -> Result<ProbeResult, StoreError> {
    let rules = LifecycleRules::read(store).await?;
    Ok(match (find_expiry(store, rules.as_ref()).await?, rules) {
        (Some(rule), _) => ProbeResult::bad(
            CHECK_NAME,
            rule,
            "This destroys backups, even the newest, because they reuse old objects. Remove that expiration from the \
             bucket, and let retention and pruning delete old snapshots.",
        ),
        (None, _) if has_trash => ProbeResult::good(CHECK_NAME, "The built-in storage needs no lifecycle rules."),
        (None, Some(rules)) if keeps_versions => old_versions_finding(&rules),
        (None, Some(_)) => ProbeResult::good(CHECK_NAME, "No lifecycle rule deletes live objects."),
        (None, None) => ProbeResult::note(
            CHECK_NAME,
            "The lifecycle rules cannot be read.",
            "Allow s3:GetLifecycleConfiguration, or check them yourself: none may expire live objects, and a versioned \
             bucket needs one that expires old versions after at least 14 days.",
        ),
    })
}

fn old_versions_finding(rules: &LifecycleRules) -> ProbeResult {
    match rules.undo_period() {
        Some((RETENTION_DAYS.., rule)) => ProbeResult::good(CHECK_NAME, rule),
        Some((_, rule)) => ProbeResult::warning(
            CHECK_NAME,
            rule,
            "That is too soon to notice and undo a delete. Keep them for at least 14 days.",
        ),
        None => ProbeResult::warning(
            CHECK_NAME,
            "No lifecycle rule expires old versions, so pruning frees no space.",
            "Add a rule that expires old (noncurrent) versions after at least 14 days.",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::ProbeVerdict;

    fn parse(rule: &str, key_prefix: &str) -> LifecycleRules {
        let disabled = "<Rule><Status>Disabled</Status><Expiration><Days>1</Days></Expiration></Rule>";
        let rules = format!("{disabled}<Rule><ID>r</ID><Status>Enabled</Status>{rule}</Rule>");
        LifecycleRules::parse(&format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>"), key_prefix).unwrap()
    }

    #[test]
    fn a_rule_counts_if_it_can_match_an_object_of_the_repository() {
        for (filter, key_prefix, applies) in [
            ("<Filter/>", "home/", true),
            ("<Prefix>ho</Prefix>", "home/", true),
            ("<Filter><Prefix>home/domain/1/pack/</Prefix></Filter>", "home/", true),
            ("<Filter><ObjectSizeGreaterThan>9</ObjectSizeGreaterThan></Filter>", "", true),
            ("<Filter><And><Prefix>home2/</Prefix></And></Filter>", "home/", false),
            ("<Filter><Tag><Key>a</Key><Value>b</Value></Tag></Filter>", "", false),
            ("<Prefix>logs/</Prefix>", "", false),
            ("<Prefix>cluster/probe/</Prefix>", "", false),
        ] {
            for when in ["<Days>30</Days>", "<Date>2030-01-01T00:00:00Z</Date>"] {
                let rules = parse(&format!("{filter}<Expiration>{when}</Expiration>"), key_prefix);
                assert_eq!(rules.describe_live_expiry().is_some(), applies, "{filter} {when}");
            }
        }
    }

    #[test]
    fn old_versions_must_expire_but_not_too_soon() {
        let markers = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        for (days, spared, verdict, words) in [
            (14, 0, ProbeVerdict::Good, "after 14 days"),
            (1, 0, ProbeVerdict::Warning, "after 1 day."),
            (14, 1, ProbeVerdict::Warning, "frees no space"),
        ] {
            let rule = format!(
                "{markers}<NoncurrentVersionExpiration><NoncurrentDays>{days}</NoncurrentDays>\
                 <NewerNoncurrentVersions>{spared}</NewerNoncurrentVersions></NoncurrentVersionExpiration>"
            );
            let rules = parse(&rule, "");
            let finding = old_versions_finding(&rules);
            assert!(finding.verdict == verdict && finding.observation.contains(words), "{finding:?}");
            assert_eq!(rules.describe_live_expiry(), None);
        }
    }

    #[test]
    fn other_documents_are_not_taken_for_an_absence_of_rules() {
        let foreign = "<LifecycleConfiguration><Rule><Action><Delete/></Action></Rule></LifecycleConfiguration>";
        assert!(
            ["", "<ListBucketResult/>", foreign].iter().all(|document| LifecycleRules::parse(document, "").is_none())
        );
    }
}
