//! Edits to one policy layer, such as `FIELD=VALUE` and `FIELD+=ITEM`.

use std::collections::{BTreeMap, BTreeSet};

use protocol::record::{Layer, Setting, Value};

use super::{JobKey, PolicyField, exclusions, jobs::update_main_only};

/// One change of one field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldChange {
    field: String,
    edits: Vec<FieldEdit>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum FieldEdit {
    /// Sets the value. A list is replaced by this item, or emptied if the text is empty.
    Set(String),
    Add(String),
    Remove(String),
    /// Removes the field from the layer.
    Unset,
}

impl FieldEdit {
    fn added_item(&self) -> Option<&String> {
        match self {
            Self::Set(item) | Self::Add(item) => Some(item),
            Self::Remove(_) | Self::Unset => None,
        }
    }
}

impl FieldChange {
    /// Parses `field=value`, `field+=item` or `field-=item`, and converts name and value to their stored form.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, value) =
            text.split_once('=').ok_or("write FIELD=VALUE, or for a list also FIELD+=ITEM or FIELD-=ITEM")?;
        let (name, edit): (_, fn(String) -> FieldEdit) = match (name.strip_suffix('+'), name.strip_suffix('-')) {
            (Some(name), _) => (name, FieldEdit::Add),
            (_, Some(name)) => (name, FieldEdit::Remove),
            _ => (name, FieldEdit::Set),
        };
        let field = PolicyField::by_any_spelling(name).map_or_else(|| super::field(name), Ok)?;
        // In `exclude += *.iso` the second space belongs to the operator, and not to the pattern.
        let value = if name.ends_with(' ') { value.trim_start() } else { value };
        let items = if PolicyField::has_keywords(field.name) { value.split(',').collect() } else { vec![value] };
        let edits: Vec<FieldEdit> = items.into_iter().map(|item| edit(field.normalize(item))).collect();
        if !field.is_list && matches!(edits[..], [FieldEdit::Add(_) | FieldEdit::Remove(_)]) {
            return Err(format!("{0} is not a list: write {0}=VALUE", field.name));
        }
        Ok(Self { field: field.name.into(), edits })
    }

    /// A change that removes a field from the layer. The field may be one that this program does not know.
    pub fn unset(field: &str) -> Self {
        Self { field: PolicyField::stored_name(field).into(), edits: vec![FieldEdit::Unset] }
    }

    /// Applies changes to a layer, or to its section for `path`. The changed settings get the flag `fixed` if it is
    /// given, and otherwise keep theirs. Unsetting a field discards its old value and all earlier edits of it.
    pub fn apply_all(changes: &[Self], layer: &mut Layer, path: Option<&str>, fixed: Option<bool>) {
        let settings = match path {
            Some(path) => layer.paths.entry(path.into()).or_default(),
            None => &mut layer.settings,
        };
        let mut by_field = BTreeMap::<&str, Vec<&FieldEdit>>::new();
        for change in changes.iter() {
            by_field.entry(&change.field).or_default().extend(&change.edits);
        }
        for (name, edits) in by_field {
            let mut before = settings.remove(name);
            let mut since_unset = edits.rsplit(|edit| **edit == FieldEdit::Unset);
            let edits = since_unset.next().unwrap_or_default();
            let is_rewritten = since_unset.next().is_some();
            if is_rewritten {
                before = None;
            }
            let fixed = fixed.or(before.as_ref().map(|before| before.fixed)).unwrap_or(false);
            let value = match edits.last() {
                None => None,
                Some(FieldEdit::Set(text)) if !PolicyField::named(name).is_some_and(|field| field.is_list) => {
                    Some(Value::One(text.clone()))
                }
                Some(_) => Some(edit_list(before.map(|before| before.value), edits)),
            };
            if let Some(value) = value {
                settings.insert(name.into(), Setting { value, fixed });
            }
            if name == "exclude" {
                // The editor rewrites the whole list to change its order, which must not give a pattern to other jobs.
                let added_for_all_jobs =
                    if is_rewritten { Vec::new() } else { edits.iter().filter_map(|edit| edit.added_item()).collect() };
                update_main_only(settings, &added_for_all_jobs);
            }
        }
        layer.paths.retain(|_, settings| !settings.is_empty());
    }
}

/// Applies a preset to a layer. The layer's lists keep their items, and its fixed settings stay fixed.
pub fn apply_preset(preset: &Layer, layer: &mut Layer) {
    merge_preset(&preset.settings, &mut layer.settings);
    for (path, settings) in &preset.paths {
        merge_preset(settings, layer.paths.entry(path.clone()).or_default());
    }
}

/// Merges one section of a preset into the same section of a layer.
fn merge_preset(preset: &BTreeMap<String, Setting>, settings: &mut BTreeMap<String, Setting>) {
    for (name, preset_setting) in preset {
        let setting = settings.entry(name.clone()).or_insert_with(|| preset_setting.clone());
        setting.fixed |= preset_setting.fixed;
        let Value::List { replace: preset_replaces, remove: preset_removes, add: preset_adds } = &preset_setting.value
        else {
            setting.value.clone_from(&preset_setting.value);
            continue;
        };
        let Value::List { replace, remove, add } = &mut setting.value else {
            setting.value.clone_from(&preset_setting.value);
            continue;
        };

        if JobKey::field_of(name) == "exclude" {
            *add = exclusions::update_copied_defaults(add).into_owned();
        }
        let is_new = |item: &&String| !add.contains(item) && !remove.contains(item);
        let new_additions: Vec<String> = preset_adds.iter().filter(is_new).cloned().collect();
        let new_removals: Vec<String> = preset_removes.iter().filter(is_new).cloned().collect();
        add.extend(new_additions);
        remove.extend(new_removals);
        *replace |= preset_replaces;
        // A list that inherits nothing has nothing to remove.
        if *replace {
            remove.clear();
        }
    }
}

/// Applies the edits of one command to a list. A list that the command sets several times gets all those items.
fn edit_list(before: Option<Value>, edits: &[&FieldEdit]) -> Value {
    let (mut replace, mut remove, mut add) = match before {
        Some(Value::List { replace, remove, add }) => (replace, remove, add),
        _ => Default::default(),
    };
    let first_set = edits.iter().position(|edit| matches!(edit, FieldEdit::Set(_)));
    if first_set.is_some() {
        replace = true;
        remove = Vec::new();
        add = Vec::new();
    }
    // The last edit of an item decides whether it is in the list, and where.
    let mut edited = BTreeSet::new();
    let mut last_edits = Vec::new();
    for edit in edits[first_set.unwrap_or(0)..].iter().rev() {
        let (item, is_in) = match edit {
            FieldEdit::Set(item) => (item, !item.is_empty()),
            FieldEdit::Add(item) => (item, true),
            FieldEdit::Remove(item) => (item, false),
            FieldEdit::Unset => continue,
        };
        if edited.insert(item) {
            last_edits.push((item, is_in));
        }
    }
    add.retain(|item| !edited.contains(item));
    remove.retain(|item| !edited.contains(item));
    for (item, is_in) in last_edits.into_iter().rev() {
        if is_in {
            add.push(item.clone());
        } else if !replace {
            remove.push(item.clone());
        }
    }
    Value::List { replace, remove, add }
}
