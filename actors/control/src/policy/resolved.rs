//! Resolved policy: a client's effective values, and the origin of each.
//!
//! Invariant: there is one `merge`. The most specific value wins; lists add up, unless a layer takes out or replaces;
//! and whatever a layer says, a more specific one can undo, unless it was fixed.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use protocol::{
    path::{Path, PathBuf},
    record::{Layer, Selector, Setting, Value},
    system::System,
};

use super::{
    exclusions::{self, KeptDirectory},
    fields::{FIELDS, FieldScope, PolicyField, Values},
    jobs::JobKey,
    systems,
};

/// The source of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SettingOrigin {
    /// The built-in default.
    Default,
    /// The token by which the client has joined.
    Token,
    /// A policy, perhaps of a path.
    Policy(Selector, Option<String>),
}

/// The value of a field, or one item of its list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedItem {
    /// As it was written.
    pub text: String,
    /// Its source.
    pub origin: SettingOrigin,
    /// Whether more specific layers cannot undo it.
    pub fixed: bool,
}

/// A setting that was ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnappliedSetting {
    /// The field's name.
    pub field: String,
    /// The layer that contains the setting.
    pub origin: SettingOrigin,
    /// The layer that fixed the field. `None` if this release does not understand the setting.
    pub fixed_by: Option<SettingOrigin>,
}

/// The merged layers for a machine or one of its paths.
#[derive(Debug, Clone)]
pub struct ResolvedSettings {
    items: BTreeMap<&'static str, Vec<ResolvedItem>>,
    /// Fields that later layers cannot change, with the layer that fixed each.
    fixed_by: BTreeMap<&'static str, SettingOrigin>,
    /// The last layer that set each field.
    set_by: BTreeMap<&'static str, SettingOrigin>,
    /// The settings that were ignored.
    pub unapplied: Vec<UnappliedSetting>,
    /// The sources that were ignored because they are for another system.
    pub foreign_sources: Vec<ResolvedItem>,
    /// The paths that layers have removed from `sources`. `None` once a layer has replaced the list.
    removed_sources: Option<BTreeSet<String>>,
    system: System,
}

/// The layers that select a client, the least specific first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyLayers {
    /// The tags that it has from its token.
    pub token_tags: Vec<String>,
    /// The layers.
    pub layers: Vec<(Selector, Layer)>,
    /// The system on which they are read.
    pub system: System,
}

impl PolicyLayers {
    /// Resolves the machine-wide settings.
    pub fn resolve(&self) -> ResolvedSettings {
        let mut resolved = ResolvedSettings::new(&self.token_tags, self.system);
        for (selector, layer) in &self.layers {
            resolved.merge_section(&layer.settings, &SettingOrigin::Policy(selector.clone(), None));
        }
        if self.system == System::Linux {
            resolved.spare_hooks_from_default_snapshots();
        }
        resolved
    }

    /// Resolves the settings at a path: the machine's, then those of each directory from the root down.
    pub fn resolve_at(&self, path: &Path) -> ResolvedSettings {
        let mut resolved = self.resolve();
        let path: PathBuf = path.components().collect();
        let ancestors: Vec<&str> = path.ancestors().filter_map(Path::to_str).collect();
        for ancestor in ancestors.into_iter().rev() {
            for (selector, layer) in &self.layers {
                let sections: Vec<_> = if self.system.ignores_case() {
                    layer.paths.iter().filter(|(name, _)| systems::is_same_ignoring_case(name, ancestor)).collect()
                } else {
                    layer.paths.get_key_value(ancestor).into_iter().collect()
                };
                for (name, settings) in sections {
                    resolved.merge_section(settings, &SettingOrigin::Policy(selector.clone(), Some(name.clone())));
                }
            }
        }
        resolved
    }

    /// The paths that have settings, parents first.
    pub fn paths(&self) -> BTreeSet<PathBuf> {
        self.layers.iter().flat_map(|(_, layer)| layer.paths.keys()).map(PathBuf::from).collect()
    }
}

impl ResolvedSettings {
    /// The defaults and the token's tags.
    pub(super) fn new(token_tags: &[String], system: System) -> Self {
        let item = |text: &str, origin| ResolvedItem { text: text.into(), origin, fixed: false };
        let defaults = |field: &PolicyField| {
            field.default_on(system).iter().map(|text| item(text, SettingOrigin::Default)).collect()
        };
        let mut items: BTreeMap<_, Vec<ResolvedItem>> =
            FIELDS.iter().map(|field| (field.name, defaults(field))).collect();
        items.insert("tags", token_tags.iter().map(|tag| item(tag, SettingOrigin::Token)).collect());
        Self {
            items,
            fixed_by: BTreeMap::new(),
            set_by: BTreeMap::new(),
            unapplied: Vec::new(),
            foreign_sources: Vec::new(),
            removed_sources: Some(BTreeSet::new()),
            system,
        }
    }

    /// The value of a field, or the items of its list.
    pub fn items(&self, field: &str) -> &[ResolvedItem] {
        self.items.get(field).map_or(&[], Vec::as_slice)
    }

    /// The last layer that set a field, which for an empty list is the one that emptied it.
    pub fn last_set_by(&self, field: &str) -> &SettingOrigin {
        self.set_by.get(field).unwrap_or(&SettingOrigin::Default)
    }

    /// The items as text.
    pub fn texts(&self, field: &str) -> Vec<String> {
        self.items(field).iter().map(|item| item.text.clone()).collect()
    }

    /// All fields, typed.
    pub fn values(&self) -> Values {
        let mut values = Values::default();
        for field in FIELDS.iter() {
            self.write_field(field, &mut values);
        }
        values.tags = self.texts("tags");
        values
    }

    pub(super) fn write_field(&self, field: &PolicyField, values: &mut Values) {
        let texts: Vec<&str> = self.items(field.name).iter().map(|item| item.text.as_str()).collect();
        // `merge` has validated every item.
        let _ = (field.set)(values, &texts);
    }

    /// Turns off file system snapshots that no policy has asked for, if there are `after` hooks. These may detach the
    /// disk, which a snapshot would let them do too early, or thaw it, which a snapshot would wait for.
    pub(super) fn spare_hooks_from_default_snapshots(&mut self) {
        if self.items("after").is_empty() {
            return;
        }
        let mode = self.items.entry("fs_snapshot").or_default().iter_mut();
        for item in mode.filter(|item| item.origin == SettingOrigin::Default) {
            item.text = "off".into();
        }
    }

    /// Drops the default exclusions, for paths that a user names explicitly.
    pub fn without_default_exclusions(mut self) -> Self {
        self.items.entry("exclude").or_default().retain(|item| item.origin != SettingOrigin::Default);
        let caches = self.items.entry("exclude_caches").or_default().iter_mut();
        for item in caches.filter(|item| item.origin == SettingOrigin::Default) {
            item.text = "false".into();
        }
        self
    }

    /// The exclusions that are defaults, or have the text of one.
    pub fn default_exclusions(&self) -> impl Iterator<Item = &str> {
        self.items("exclude").iter().map(|item| item.text.as_str()).filter(|text| exclusions::is_default(text))
    }

    /// The directories that are stored although their contents are excluded. If an admin has written the pattern, no
    /// file below it is stored.
    pub fn kept_directories(&self) -> impl Iterator<Item = KeptDirectory> {
        exclusions::KEPT_DIRECTORIES.iter().filter_map(|kept| {
            let item = self.items("exclude").iter().find(|item| item.text == kept.pattern)?;
            let whole = if item.origin == SettingOrigin::Default { kept.whole } else { &[] };
            Some(KeptDirectory { whole, ..*kept })
        })
    }

    /// Whether the layers of Docker and containerd are excluded outside their usual directories too.
    pub fn excludes_docker_layers(&self) -> bool {
        self.has_defaults(exclusions::DOCKER_LAYERS)
    }

    /// Whether the layers of Podman are excluded outside their usual directories too.
    pub fn excludes_podman_layers(&self) -> bool {
        self.has_defaults(exclusions::PODMAN_LAYERS)
    }

    fn has_defaults(&self, patterns: &[&str]) -> bool {
        patterns.iter().all(|pattern| self.default_exclusions().any(|text| text == *pattern))
    }

    /// The number of settings that this release does not understand.
    pub fn not_understood_count(&self) -> usize {
        self.unapplied.iter().filter(|setting| setting.fixed_by.is_none()).count()
    }

    /// Whether the default sources apply although the policy names some, because those are for another system.
    pub fn falls_back_to_default_sources(&self) -> bool {
        let sources = self.items("sources");
        !self.foreign_sources.is_empty()
            && !sources.is_empty()
            && sources.iter().all(|source| source.origin == SettingOrigin::Default)
    }

    /// Whether the sources build on the defaults, and so include the machine's other local folders and disks.
    pub fn keeps_default_sources(&self) -> bool {
        self.removed_from_default_sources().is_some()
    }

    /// The paths that layers have removed from `sources`. `None` unless the list still builds on the defaults.
    pub(super) fn removed_from_default_sources(&self) -> Option<&BTreeSet<String>> {
        let defaults = super::field("sources").ok()?.default_on(self.system);
        let has_default = self.items("sources").iter().any(|source| defaults.contains(&source.text.as_str()));
        self.removed_sources.as_ref().filter(|_| has_default)
    }

    /// Merges one section of a layer. The settings of named jobs are not applied here, but only validated, so that the
    /// invalid ones are listed as ignored.
    fn merge_section(&mut self, settings: &BTreeMap<String, Setting>, origin: &SettingOrigin) {
        for (name, setting) in settings {
            if !JobKey::is_of_named_job(name) {
                self.merge(name, setting, origin);
            } else if check_setting(name, setting, origin).is_err() {
                self.unapplied.push(UnappliedSetting { field: name.clone(), origin: origin.clone(), fixed_by: None });
            }
        }
    }

    /// Applies a setting from a more specific layer.
    pub(super) fn merge(&mut self, name: &str, setting: &Setting, origin: &SettingOrigin) {
        let unapplied =
            |fixed_by: Option<SettingOrigin>| UnappliedSetting { field: name.into(), origin: origin.clone(), fixed_by };
        let Ok(field) = check_setting(name, setting, origin) else {
            self.unapplied.push(unapplied(None));
            return;
        };
        if let Some(fixed_by) = self.fixed_by.get(field.name) {
            self.unapplied.push(unapplied(Some(fixed_by.clone())));
            return;
        }

        let new_item = |text: String| ResolvedItem { text, origin: origin.clone(), fixed: setting.fixed };
        let mut edit = ListEdit::of(name, &setting.value);
        if name == "sources" && !edit.add.is_empty() {
            let (own, foreign) = systems::partition_sources(&edit.add, self.system);
            self.foreign_sources.extend(foreign.into_iter().map(new_item));
            if own.is_empty() && edit.remove.is_empty() {
                return;
            }
            // A list for other systems does not replace the sources of this one.
            edit.replace &= !own.is_empty();
            edit.add = own.into();
        }
        if name == "sources" && edit.replace {
            self.removed_sources = None;
        } else if name == "sources"
            && let Some(removed) = &mut self.removed_sources
        {
            removed.extend(edit.remove.iter().cloned());
            removed.retain(|path| !edit.add.contains(path));
        }

        let ignores_case = self.system.ignores_case() && (name == "sources" || PolicyField::has_patterns(name));
        let items = self.items.entry(field.name).or_default();
        if let Some(fixed_by) = edit.apply(items, ignores_case, new_item) {
            self.unapplied.push(unapplied(Some(fixed_by)));
        }
        // The last match wins in these lists, so fixed items go last to prevent overrides.
        if PolicyField::has_rates(name) || PolicyField::has_patterns(name) {
            items.sort_by_key(|item| item.fixed);
        }

        self.set_by.insert(field.name, origin.clone());
        if setting.fixed && edit.replace {
            self.fixed_by.insert(field.name, origin.clone());
        }
    }
}

/// The change that a setting makes to the items of its field. A single value replaces them.
struct ListEdit<'a> {
    replace: bool,
    remove: Cow<'a, [String]>,
    add: Cow<'a, [String]>,
}

impl<'a> ListEdit<'a> {
    fn of(name: &str, value: &'a Value) -> Self {
        let (replace, remove, add) = match value {
            Value::One(text) => (true, &[][..], std::slice::from_ref(text)),
            Value::List { replace, remove, add } => (*replace, &remove[..], &add[..]),
        };
        if name == "exclude" {
            Self {
                replace,
                remove: exclusions::removed_patterns(remove, add).into(),
                add: exclusions::update_copied_defaults(add),
            }
        } else {
            Self { replace, remove: remove.into(), add: add.into() }
        }
    }

    /// Changes the items, except for the fixed ones. Returns the origin of a fixed item that it was meant to remove.
    fn apply(
        &self,
        items: &mut Vec<ResolvedItem>,
        ignores_case: bool,
        new_item: impl Fn(String) -> ResolvedItem,
    ) -> Option<SettingOrigin> {
        let removed: BTreeSet<_> = self.remove.iter().map(|text| comparison_key(text, ignores_case)).collect();
        let added: BTreeSet<_> = self.add.iter().map(|text| comparison_key(text, ignores_case)).collect();
        let is_in = |keys: &BTreeSet<Cow<'_, str>>, item: &ResolvedItem| {
            keys.contains(&*comparison_key(&item.text, ignores_case))
        };
        let fixed_by = items.iter().find(|item| item.fixed && is_in(&removed, item)).map(|item| item.origin.clone());

        // An item that is added again moves to the end.
        items.retain(|item| item.fixed || !(self.replace || is_in(&removed, item) || is_in(&added, item)));
        let mut to_append = added;
        for item in items.iter() {
            to_append.remove(&*comparison_key(&item.text, ignores_case));
        }
        for text in self.add.iter() {
            if to_append.remove(&*comparison_key(text, ignores_case)) {
                items.push(new_item(text.clone()));
            }
        }
        fixed_by
    }
}

/// The text by which the items of a list are compared.
fn comparison_key(text: &str, ignores_case: bool) -> Cow<'_, str> {
    if ignores_case { text.to_lowercase().into() } else { text.into() }
}

/// Validates a setting's scope and value, and returns its field. The name may be the key of a job's setting.
pub fn check_setting(name: &str, setting: &Setting, origin: &SettingOrigin) -> Result<&'static PolicyField, String> {
    let of_job = JobKey::is_of_named_job(name).then(|| JobKey::parse(name)).transpose()?;
    let name = of_job.as_ref().map_or(name, |key| key.field);
    let field = super::field(name)?;
    match (field.scope, origin) {
        (FieldScope::Machine | FieldScope::Client, _) if of_job.is_some() => {
            return Err(format!(
                "{name} applies to the whole machine and cannot be set for a job: set it outside the job"
            ));
        }
        (_, SettingOrigin::Policy(_, Some(_))) if of_job.is_some() => {
            return Err("the settings of a path apply to all jobs, and cannot be set for one".into());
        }
        (FieldScope::Machine | FieldScope::Job | FieldScope::Client, SettingOrigin::Policy(_, Some(_))) => {
            return Err(format!("{name} applies to the whole machine and cannot be set for a path"));
        }
        (FieldScope::Client, SettingOrigin::Policy(Selector::Cluster | Selector::Domain(_) | Selector::Tag(_), _)) => {
            return Err(format!("{name} can be set only for a single client"));
        }
        _ => {}
    }
    let texts = match &setting.value {
        Value::One(text) if !field.is_list => std::slice::from_ref(text),
        Value::List { add, .. } if field.is_list => add,
        Value::One(_) => return Err(format!("{name} is a list")),
        Value::List { .. } => return Err(format!("{name} takes one value, not a list")),
    };
    for text in texts {
        field.check(text).map_err(|why| super::abbreviate(format!("{name} cannot be {text:?}: {why}")))?;
    }
    Ok(field)
}
