//! Adds a converted policy to the one that the cluster has, because `policy apply` replaces whole policies.

use protocol::record::{Layer, Value};

use super::convert::{ConvertedPolicy, SettingsByField};

impl ConvertedPolicy {
    /// Takes over the present settings. A converted value wins unless the present one is fixed, and lists are joined.
    pub fn keep_present(&mut self, present: Layer) {
        merge(&mut self.layer.settings, present.settings);
        for (path, settings) in present.paths {
            merge(self.layer.paths.entry(path).or_default(), settings);
        }
    }
}

fn merge(converted: &mut SettingsByField, present: SettingsByField) {
    for (name, mut setting) in present {
        match (&mut setting.value, converted.remove(&name).map(|converted_setting| converted_setting.value)) {
            (
                Value::List { replace, remove, add },
                Some(Value::List { replace: clears, remove: also_remove, add: also_add }),
            ) => {
                *replace |= clears;
                append(remove, also_remove);
                append(add, also_add);
            }
            (value, Some(new_value)) if !setting.fixed => *value = new_value,
            _ => {}
        }
        converted.insert(name, setting);
    }
}

/// Appends items in their order, which matters for patterns, and without repetitions.
fn append(list: &mut Vec<String>, items: Vec<String>) {
    list.retain(|item| !items.contains(item));
    list.extend(items);
}
