//! The list of JSON keys in a command's help, derived from the type that the command prints.

use std::cell::Cell;

use schemars::{JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value};

/// The width at which the list is wrapped.
const WRAP_COLUMNS: usize = 78;
/// The deepest level of nested objects whose keys are listed.
const DEPTH_MAX: usize = 2;

thread_local! {
    static IS_SKIPPED: Cell<bool> = const { Cell::new(false) };
}

/// Builds a command line whose help lacks the JSON keys. Deriving them for all commands takes longer than parsing.
pub fn without_keys<T>(build: impl FnOnce() -> T) -> T {
    IS_SKIPPED.set(true);
    let command = build();
    IS_SKIPPED.set(false);
    command
}

/// Appends the JSON keys of `T` to a command's help text. `key: {a, b}` is an object and `key: [a, b]` a list of objects.
pub fn with_keys<T: JsonSchema>(help: &str) -> String {
    with_keys_of(help, T::json_schema)
}

fn with_keys_of(help: &str, derive_schema: fn(&mut SchemaGenerator) -> Schema) -> String {
    if IS_SKIPPED.get() {
        return help.into();
    }
    let settings = SchemaSettings::default().for_serialize().with(|settings| settings.inline_subschemas = true);
    let schema = derive_schema(&mut settings.into_generator());
    let mut text = format!("{help}\n\nJSON:");
    let mut column = "JSON:".len();
    for word in list_keys(schema.as_value(), 0).split(' ') {
        if column + 1 + word.len() > WRAP_COLUMNS {
            text.push_str("\n ");
            column = 1;
        }
        text.push(' ');
        text.push_str(word);
        column += 1 + word.len();
    }
    text
}

/// Lists the keys of a schema, with those of nested objects down to `DEPTH_MAX`. The text is empty if it has no keys.
fn list_keys(schema: &Value, depth: usize) -> String {
    let mut properties = Map::new();
    collect_properties(schema, &mut properties);
    let describe = |(name, schema): (&String, &Value)| {
        if depth == DEPTH_MAX {
            return name.clone();
        }
        match (list_keys(schema, depth + 1), list_keys(&schema["items"], depth + 1)) {
            (object, _) if !object.is_empty() => format!("{name}: {{{object}}}"),
            (_, items) if !items.is_empty() => format!("{name}: [{items}]"),
            _ => name.clone(),
        }
    };
    properties.iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// Collects the properties of an object, including those of all variants of an enum.
fn collect_properties(schema: &Value, properties: &mut Map<String, Value>) {
    properties.extend(schema["properties"].as_object().cloned().unwrap_or_default());
    for variants in ["anyOf", "oneOf", "allOf"].iter().filter_map(|kind| schema[kind].as_array()) {
        for variant in variants {
            collect_properties(variant, properties);
        }
    }
}

#[cfg(test)]
#[allow(dead_code, reason = "only the schemas of these types are used")]
mod tests {
    use super::*;

    #[derive(JsonSchema)]
    struct Item {
        name: String,
    }

    #[derive(JsonSchema)]
    #[serde(untagged)]
    enum Either {
        Preview { would: Vec<String> },
        Done { done: bool },
    }

    #[derive(JsonSchema)]
    struct Report {
        items: Vec<Item>,
        newest: Option<Item>,
        #[serde(flatten)]
        either: Either,
    }

    #[test]
    fn lists_nested_and_flattened_keys() {
        assert_eq!(with_keys::<Report>("Example"), "Example\n\nJSON: done, items: [name], newest: {name}, would");
    }
}
