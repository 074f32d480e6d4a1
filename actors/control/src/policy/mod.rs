//! Policies: selects the layers that apply to a client, and resolves them to values.
//!
//! A policy is stored as a `protocol::record::Layer`, edited by a [`FieldChange`], and merged into [`ResolvedSettings`] (typed as
//! [`Values`]). Layers apply in this order: cluster, domain, tags by name, client, the same for a job, paths.
//!
//! Invariant: resolution fails unless every policy that the index lists for the client is present (I1).

mod change;
mod discovery;
mod exclusions;
mod fields;
mod history;
mod jobs;
pub(crate) mod keep_rules;
pub mod lost;
pub mod preview;
mod resolved;
mod review;
mod rollout;
mod source_text;
mod spelling;
mod systems;
#[cfg(test)]
mod tests;
mod values;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::tz::TimeZone;
pub use patterns::unexpanded_variable;
use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, Hash},
    record::{Layer, Payload, PolicyIndex, Record, Selector, Setting, SignedRecord, Storage, Subject},
    replicated::Enrollment,
    system::System,
    wire::ClientStatus,
};

pub use self::{
    change::{FieldChange, apply_preset},
    discovery::{OTHER_LOCAL_DATA, SourceDiscovery, searches_for_sources},
    exclusions::KeptDirectory,
    fields::{FIELDS, FieldScope, PolicyField, Values},
    history::{excluding_revision_in_force, excluding_revisions},
    jobs::{
        JobKey, PolicyJob, check_job_limits, check_job_names, job_section, keep_inherited_rules,
        keep_new_exclusions_to_main, set_job_section, split_preset_for_job,
    },
    resolved::{PolicyLayers, ResolvedItem, ResolvedSettings, SettingOrigin, UnappliedSetting},
    review::{abbreviate, normalize, normalize_path},
    rollout::UpgradeRollout,
    systems::{shown_value, windows_pattern},
    values::{BandwidthLimit, BatteryThreshold, FileErrors, FsSnapshot, OverdueRule, action, percent},
};
pub use crate::overlap::version_of;
use crate::{
    InsertOutcome, RecordSet,
    schedule::{Schedule, Timetable},
};

/// All policies of a cluster, as a person changes them.
pub type Policies = BTreeMap<Selector, Layer>;

/// The attributes of a client that selectors match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientAttributes {
    /// Its id.
    pub client: ClientId,
    /// Its domain.
    pub domain: DomainId,
    /// Its tags: those of its token, as its own layer changes them.
    pub tags: Vec<String>,
}

impl ClientAttributes {
    /// Reads a client's attributes from its enrollment, and applies the `tags` setting of its `own` policy.
    fn new(enrollment: &Enrollment, own: Option<&Layer>) -> Self {
        let client = enrollment.client;
        let domain = enrollment.domain;
        let mut tags = enrollment.tags.clone();
        if let Some(setting) = own.and_then(|layer| layer.settings.get("tags")) {
            let mut resolved = ResolvedSettings::new(&tags, System::Linux);
            resolved.merge("tags", setting, &SettingOrigin::Policy(Selector::Client(client), None));
            tags = resolved.texts("tags");
        }
        tags.sort();
        tags.dedup();
        Self { client, domain, tags }
    }

    /// The selectors that match this client, least specific first.
    pub fn selectors(&self) -> impl Iterator<Item = Selector> {
        let tags = self.tags.iter().cloned().map(Selector::Tag);
        [Selector::Cluster, Selector::Domain(self.domain)]
            .into_iter()
            .chain(tags)
            .chain([Selector::Client(self.client)])
    }

    /// Whether the selector matches this client.
    pub fn matches(&self, selector: &Selector) -> bool {
        match selector {
            Selector::Cluster => true,
            Selector::Domain(domain) => *domain == self.domain,
            Selector::Tag(tag) => self.tags.contains(tag),
            Selector::Client(client) => *client == self.client,
        }
    }
}

/// The policies of one client in a set of records.
#[derive(Debug)]
pub struct SelectedPolicies<'a> {
    /// The client.
    pub attributes: ClientAttributes,
    token_tags: &'a [String],
    /// The number of the index; 0 if there is none.
    pub revision: u64,
    /// The matching policies, each with its record.
    pub policies: Vec<(Selector, &'a Record, &'a Layer)>,
}

impl<'a> SelectedPolicies<'a> {
    /// Fails if the index names a policy for the client that is not there, or cannot be read by this program.
    pub fn of(records: &'a RecordSet, enrollment: &'a Enrollment) -> Result<Self, Failure> {
        Self::in_index(records, enrollment, records.policy_index()?)
    }

    /// Selects a client's policies from a given index, such as an earlier one.
    pub fn in_index(
        records: &'a RecordSet,
        enrollment: &'a Enrollment,
        index: Option<&PolicyIndex>,
    ) -> Result<Self, Failure> {
        let find = |selector: &Selector| {
            let hash = index.and_then(|index| index.policies.get(selector));
            hash.map(|hash| records.policy(hash)).transpose()
        };
        let own_policy = find(&Selector::Client(enrollment.client))?;
        let member = ClientAttributes::new(enrollment, own_policy.map(|(_, layer)| layer));
        let mut policies = Vec::new();
        for selector in member.selectors() {
            if let Some((record, layer)) = find(&selector)? {
                policies.push((selector, record, layer));
            }
        }
        Ok(Self {
            attributes: member,
            token_tags: &enrollment.tags,
            revision: index.map_or(0, |index| index.number),
            policies,
        })
    }

    /// The layers of the matching policies.
    pub fn layers(&self) -> PolicyLayers {
        let layers = self.policies.iter().map(|(selector, _, layer)| (selector.clone(), (*layer).clone()));
        PolicyLayers { token_tags: self.token_tags.to_vec(), layers: layers.collect(), system: System::Linux }
    }

    /// Resolves only one field, which is cheaper. The others stay empty, as does this one if no layer sets it.
    pub fn resolve_field(&self, name: &str) -> Values {
        let mut values = Values::default();
        let mut resolved = None;
        for (selector, _, layer) in &self.policies {
            let Some(setting) = layer.settings.get(name) else { continue };
            let origin = SettingOrigin::Policy(selector.clone(), None);
            resolved.get_or_insert_with(|| ResolvedSettings::new(&[], System::Linux)).merge(name, setting, &origin);
        }
        if let Some(resolved) = resolved
            && let Some(field) = PolicyField::named(name)
        {
            resolved.write_field(field, &mut values);
        }
        values
    }

    /// Returns the storage that the client backs up to.
    pub fn storage(&self, records: &'a RecordSet) -> Result<&'a Storage, Failure> {
        records.storage_for(self.resolve_field("storage").storage.as_deref(), &self.attributes.domain)
    }

    /// Returns the storages that the client's policy may mean. There are several if they share a name.
    pub fn storage_candidates(&self, records: &'a RecordSet) -> Result<Vec<&'a Storage>, Failure> {
        records.storage_candidates(self.resolve_field("storage").storage.as_deref(), &self.attributes.domain)
    }
}

impl PolicyLayers {
    /// Those of these policies that select a client.
    pub fn of(policies: &Policies, enrollment: &Enrollment) -> Self {
        let member = ClientAttributes::new(enrollment, policies.get(&Selector::Client(enrollment.client)));
        let layers =
            member.selectors().filter_map(|selector| policies.get(&selector).map(|layer| (selector, layer.clone())));
        Self { token_tags: enrollment.tags.clone(), layers: layers.collect(), system: System::Linux }
    }

    /// Those of these policies that apply to every machine of a selector, whichever tags it has.
    pub fn shared_by(policies: &Policies, selector: &Selector) -> Self {
        let selectors = BTreeSet::from([&Selector::Cluster, selector]);
        let layers = selectors.into_iter().filter_map(|shared| Some((shared.clone(), policies.get(shared)?.clone())));
        Self { layers: layers.collect(), ..Self::default() }
    }

    /// The layers that select a client, as read on the system that it has reported, or else on Linux.
    pub fn as_read_by(policies: &Policies, client: &ClientStatus) -> Self {
        Self { system: reported_system(client).unwrap_or(System::Linux), ..Self::of(policies, &client.enrollment) }
    }
}

/// The operating system in a client's last report.
pub fn reported_system(client: &ClientStatus) -> Option<System> {
    client.health.as_ref()?.report.as_ref()?.1.system()
}

impl RecordSet {
    /// The storage that a policy names, or else the domain's. Of several with one name it is the one with the lowest
    /// id, because refusing would stop backups that work. `cluster status` warns of the shared name.
    fn storage_for(&self, name_in_policy: Option<&str>, domain: &DomainId) -> Result<&Storage, Failure> {
        let lowest =
            self.storage_candidates(name_in_policy, domain)?.into_iter().min_by_key(|storage| storage.repository);
        lowest.ok_or_else(|| Failure::internal("the policy of this client names no storage"))
    }

    /// All storages that match the name in a policy, or else the domain's storage. Fails if there is none.
    fn storage_candidates(&self, name_in_policy: Option<&str>, domain: &DomainId) -> Result<Vec<&Storage>, Failure> {
        match name_in_policy {
            Some(name) => Some(self.storages_called(name)).filter(|storages| !storages.is_empty()).ok_or_else(|| {
                Failure::retry(format!(
                    "the policy of this client names the storage {name:?}, but no storage of that name is known"
                ))
            }),
            None => {
                let storage = self.domain(domain).and_then(|domain| self.storage(&domain.repository));
                let missing = || Failure::retry("the storage of this client's domain is not known");
                Ok(vec![storage.ok_or_else(missing)?])
            }
        }
    }

    /// The index of policies, if there is one.
    pub fn policy_index(&self) -> Result<Option<&PolicyIndex>, Failure> {
        match self.winner(&Subject::Policies).map(Record::payload) {
            Some(Payload::Policies(index)) => Ok(Some(index)),
            Some(_) => Err(newer_version_failure()),
            None => Ok(None),
        }
    }

    /// Returns a policy index from the ledger if it is new to this set. It is verified like any record, because a
    /// leader can put anything into a Raft snapshot.
    pub fn verified_new_index(&self, signed: SignedRecord) -> Option<Record> {
        let is_news = |record: &Record| {
            record.subject() == Subject::Policies && self.insert_outcome(record) == InsertOutcome::New
        };
        self.open(signed).ok().filter(is_news)
    }

    /// The policy of this hash.
    pub fn policy(&self, hash: &Hash) -> Result<(&Record, &Layer), Failure> {
        let record = self.winner(&Subject::Policy(*hash));
        let record = record.ok_or_else(|| {
            Failure::retry(format!("a policy listed in the policy index is missing ({})", hash.short()))
        })?;
        match record.payload() {
            Payload::Policy(policy) => Ok((record, &policy.layer)),
            _ => Err(newer_version_failure()),
        }
    }
}

fn newer_version_failure() -> Failure {
    Failure::invalid("the policies were written by a newer version: upgrade nuthatch")
}

impl Values {
    /// The backup timetable of a client in the time zone `local`.
    pub fn backup_timetable(&self, client: &ClientId, local: TimeZone) -> Timetable {
        self.timetable(&self.schedule, client, local)
    }

    /// The verification timetable of a client in the time zone `local`.
    pub fn check_timetable(&self, client: &ClientId, local: TimeZone) -> Timetable {
        self.timetable(&self.verify, client, local)
    }

    fn timetable(&self, schedule: &Schedule, client: &ClientId, local: TimeZone) -> Timetable {
        Timetable::new(
            schedule.clone(),
            self.time_zone.clone().unwrap_or(local),
            self.windows.clone(),
            self.jitter,
            client,
        )
    }

    /// The age of the newest snapshot at which a client is late. Returns `None` if it is never late.
    pub fn overdue_after(&self) -> Option<Duration> {
        match self.overdue {
            OverdueRule::Never => None,
            OverdueRule::After(limit) => Some(limit),
            OverdueRule::Auto if self.schedule.is_manual() => None,
            OverdueRule::Auto => {
                let in_utc = Self { time_zone: None, ..self.clone() };
                let gap = in_utc.backup_timetable(&ClientId([0; 16]), TimeZone::UTC).longest_gap();
                // A schedule that ends, for example through a mistyped year, must still make the client late.
                let gap = gap.unwrap_or(Duration::from_secs(24 * 3600));
                // Allow for the backup's duration and for the end of daylight saving time.
                Some(gap + (gap / 2).max(Duration::from_secs(2 * 3600)))
            }
        }
    }

    /// The maximum age of the last passed check, if checks recur. One check may be missed.
    pub fn check_overdue_after(&self) -> Option<Duration> {
        let in_utc = Self { time_zone: None, ..self.clone() };
        let gap = in_utc.check_timetable(&ClientId([0; 16]), TimeZone::UTC).longest_gap()?;
        // A laptop may be on battery power or on a metered network for days.
        Some(gap + gap.max(Duration::from_secs(7 * 24 * 3600)))
    }

    /// Refuses a client whose version is unknown or below the policy's minimum.
    pub fn check_version(&self, agent: Option<&str>) -> Result<(), Failure> {
        match self.least_version.as_ref().filter(|least| is_older(agent, least)) {
            None => Ok(()),
            Some(least) => Err(Failure::denied(format!(
                "this machine runs {}, but its policy requires {least} or later for backups: upgrade nuthatch on this \
                 machine. Restores still work",
                agent.unwrap_or("an unknown version of nuthatch")
            ))),
        }
    }
}

/// Whether the version in an agent string is unknown or older than `than`.
pub fn is_older(agent: Option<&str>, than: &semver::Version) -> bool {
    agent.and_then(version_of).is_none_or(|version| version < *than)
}

/// The field of this name.
pub fn field(name: &str) -> Result<&'static PolicyField, String> {
    PolicyField::named(name)
        .ok_or_else(|| abbreviate(format!("there is no field {name:?}: `nuthatch policy fields` lists them")))
}

/// Parses a percentage as people write it, such as `30%` or `30 %`.
pub fn written_percent(text: &str) -> Result<u8, String> {
    percent(&spelling::percent(text.trim())?)
}

/// Sets one field of resolved values to another value, for a preview.
pub fn override_value(values: &mut Values, name: &str, text: &str) -> Result<(), String> {
    (field(name)?.set)(values, &[text]).map_err(|why| format!("{name} cannot be {text:?}: {why}"))
}

/// Validates a layer. Settings unchanged from `before` are accepted, because a newer release may have written them.
pub fn check_layer(selector: &Selector, layer: &Layer, before: Option<&Layer>) -> Result<(), String> {
    review::check_size(layer)?;
    jobs::check_job_count(layer, before)?;
    check_section(
        &layer.settings,
        before.map(|before| &before.settings),
        &SettingOrigin::Policy(selector.clone(), None),
    )?;
    for (path, settings) in &layer.paths {
        values::path(path).map_err(|why| abbreviate(format!("{path:?}: {why}")))?;
        let origin = SettingOrigin::Policy(selector.clone(), Some(path.clone()));
        check_section(settings, before.and_then(|before| before.paths.get(path)), &origin)?;
    }
    Ok(())
}

/// Validates the new and changed settings of one section of a layer.
fn check_section(
    settings: &BTreeMap<String, Setting>,
    before: Option<&BTreeMap<String, Setting>>,
    origin: &SettingOrigin,
) -> Result<(), String> {
    for (name, setting) in settings {
        let is_unchanged = before.and_then(|before| before.get(name)) == Some(setting);
        if !is_unchanged {
            resolved::check_setting(name, setting, origin).map_err(|why| abbreviate(JobKey::label(name)) + &why)?;
        }
    }
    Ok(())
}
