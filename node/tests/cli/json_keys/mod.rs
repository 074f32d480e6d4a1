//! The JSON keys, value types and exit codes of release 0.8.0, on which scripts rely.
//!
//! A command may print more keys than `json_keys/0.8.0.txt` lists. It may not drop a key or change its type.
//! After adding a command to the tour, record the file again from the released program:
//!
//! ```sh
//! NUTHATCH_TEST_PROGRAM=/path/to/nuthatch-0.8.0 NUTHATCH_TEST_RECORD=1 cargo test --test cli json_keys -- --ignored
//! ```

mod tour;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
};

use serde_json::{Value, json};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/json_keys/0.8.0.txt");

/// Commands that report on background work. Their values are null until that work has run.
const ASYNCHRONOUS: [&str; 4] = ["cluster status", "client list", "client show", "schedule status"];

/// The types found at each path of a command's output, such as `$.clients[].name`. The path `exit` holds the exit code.
type Shape = BTreeMap<String, BTreeSet<String>>;

fn add_value(shape: &mut Shape, path: &str, value: &Value) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "float",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(items) => {
            for item in items.iter() {
                add_value(shape, &format!("{path}[]"), item);
            }
            "array"
        }
        Value::Object(object) => {
            for (key, item) in object.iter() {
                add_value(shape, &format!("{path}.{key}"), item);
            }
            "object"
        }
    };
    shape.entry(path.into()).or_default().insert(kind.into());
}

/// The ways in which `current` breaks a script that was written against `released`.
fn breaks(released: &Shape, current: &Shape, may_be_null: bool) -> Vec<String> {
    let mut found = Vec::new();
    for (path, types) in released {
        let Some(now) = current.get(path) else {
            // An empty array has no items, and a parent that is null or missing is judged at its own path.
            let parent = path.rsplit_once('.').and_then(|(parent, _)| current.get(parent));
            if !path.ends_with("[]") && (path == "$" || parent.is_some_and(|types| types.contains("object"))) {
                found.push(format!("{path} is missing"));
            }
            continue;
        };
        // A value that was only ever null has no recorded type.
        let is_untyped = types.iter().eq(["null"]);
        if !is_untyped && !now.iter().all(|kind| types.contains(kind) || may_be_null && kind == "null") {
            found.push(format!("{path} was {types:?} and is {now:?}"));
        }
    }
    found
}

fn write_shapes(shapes: &BTreeMap<String, Shape>) -> String {
    let mut text = String::new();
    for (command, shape) in shapes {
        writeln!(text, "# {command}").unwrap();
        for (path, types) in shape {
            writeln!(text, "{path} {}", Vec::from_iter(types.iter().cloned()).join("|")).unwrap();
        }
        text.push('\n');
    }
    text.trim_end().to_owned() + "\n"
}

fn read_shapes(text: &str) -> BTreeMap<String, Shape> {
    let section = |section: &str| {
        let mut lines = section.lines();
        let command = lines.next().unwrap().strip_prefix("# ").unwrap().to_owned();
        let entries = lines.map(|line| line.rsplit_once(' ').unwrap());
        (command, entries.map(|(path, types)| (path.into(), types.split('|').map(String::from).collect())).collect())
    };
    text.split("\n\n").map(section).collect()
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn commands_keep_the_json_keys_and_types_of_the_previous_release() {
    let current = tour::run_all();
    if std::env::var_os("NUTHATCH_TEST_RECORD").is_some() {
        fs::write(RECORDED, write_shapes(&current)).unwrap();
    }
    let released = read_shapes(&fs::read_to_string(RECORDED).unwrap());
    assert_eq!(Vec::from_iter(released.keys()), Vec::from_iter(current.keys()), "the tour differs from the recording");
    let mut all = Vec::new();
    for (command, shape) in &released {
        let may_be_null = ASYNCHRONOUS.iter().any(|start| command.starts_with(start));
        all.extend(breaks(shape, &current[command], may_be_null).iter().map(|found| format!("{command}: {found}")));
    }
    assert!(all.is_empty(), "{}", all.join("\n"));
}

#[test]
fn removed_and_retyped_keys_are_breaks_and_new_keys_are_not() {
    let shape = |value: Value| {
        let mut shape = Shape::new();
        add_value(&mut shape, "$", &value);
        shape
    };
    let released = shape(json!({ "count": 1, "error": null, "list": [{ "name": "a" }] }));
    let count = |value: Value| breaks(&released, &shape(value), false).len();
    assert_eq!(count(json!({ "count": 2, "error": "text", "list": [], "new": true })), 0);
    assert_eq!(count(json!({ "count": 2, "list": [] })), 1);
    assert_eq!(count(json!({ "count": 2.5, "error": null, "list": [] })), 1);
    assert_eq!(count(json!({ "count": null, "error": null, "list": [] })), 1);
    assert_eq!(count(json!({ "count": 2, "error": null, "list": [{ "title": "a" }] })), 1);
    assert_eq!(count(json!({ "count": 2, "error": null, "list": ["a"] })), 1);
}
