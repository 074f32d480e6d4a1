//! What a person changes of one layer.

use std::collections::BTreeMap;

use protocol::record::{Layer, Setting, Value};

/// One change of one field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    field: String,
    edit: Edit,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Edit {
    /// It is this; a list has this alone, or nothing if this is empty.
    Set(String),
    Add(String),
    Remove(String),
    /// The layer says nothing of it.
    Unset,
}

impl Change {
    /// `field=value`, `field+=item` or `field-=item`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (field, value) =
            text.split_once('=').ok_or("write FIELD=VALUE; for lists also FIELD+=ITEM or FIELD-=ITEM")?;
        let (field, edit) = match (field.strip_suffix('+'), field.strip_suffix('-')) {
            (Some(field), _) => (field, Edit::Add(value.into())),
            (_, Some(field)) => (field, Edit::Remove(value.into())),
            _ => (field, Edit::Set(value.into())),
        };
        match super::field(field)?.is_list || matches!(edit, Edit::Set(_)) {
            true => Ok(Self { field: field.into(), edit }),
            false => Err(format!("{field} is no list: write {field}=VALUE")),
        }
    }

    /// The layer is to say nothing of a field, which may be one that this program does not know.
    pub fn unset(field: &str) -> Self {
        Self { field: field.into(), edit: Edit::Unset }
    }

    /// Makes changes to a layer, or to what that says of a path. What they set is `fixed` or not, if that is said.
    pub fn apply_all(changes: &[Self], layer: &mut Layer, path: Option<&str>, fixed: Option<bool>) {
        let settings = match path {
            Some(path) => layer.paths.entry(path.into()).or_default(),
            None => &mut layer.settings,
        };
        for (place, change) in changes.iter().enumerate() {
            let is_set = |earlier: &Self| earlier.field == change.field && matches!(earlier.edit, Edit::Set(_));
            change.apply(settings, changes[..place].iter().any(is_set), fixed);
        }
        layer.paths.retain(|_, settings| !settings.is_empty());
    }

    /// A list that is set `again` by the same command has both.
    fn apply(&self, settings: &mut BTreeMap<String, Setting>, again: bool, fixed: Option<bool>) {
        let before = settings.remove(&self.field);
        let fixed = fixed.or(before.as_ref().map(|before| before.fixed)).unwrap_or(false);
        let (mut replace, mut remove, mut add) = match before.map(|before| before.value) {
            Some(Value::List { replace, remove, add }) => (replace, remove, add),
            _ => Default::default(),
        };
        let is_list = super::field(&self.field).is_ok_and(|field| field.is_list);
        let (item, is_in) = match &self.edit {
            Edit::Unset => return,
            Edit::Set(text) if !is_list => {
                settings.insert(self.field.clone(), Setting { value: Value::One(text.clone()), fixed });
                return;
            }
            Edit::Set(item) => {
                (replace, remove) = (true, Vec::new());
                add.retain(|_| again);
                (item, !item.is_empty())
            }
            Edit::Add(item) => (item, true),
            Edit::Remove(item) => (item, false),
        };
        [&mut add, &mut remove].into_iter().for_each(|items| items.retain(|other| other != item));
        match is_in {
            true => add.push(item.clone()),
            false => remove.extend((!replace).then(|| item.clone())),
        }
        settings.insert(self.field.clone(), Setting { value: Value::List { replace, remove, add }, fixed });
    }
}
