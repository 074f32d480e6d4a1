//! Generates `docs/reference/policy-fields.md` from the table of policy fields.

use control::policy::{FIELDS, FieldScope, PolicyField};

use super::reference::{assert_current, sentence};

const HEAD: &str = "\
# Policy fields

<!-- Generated from the field table in actors/control; do not edit. CONTRIBUTING.md says how to regenerate it. -->

[Policies](../backup/policies.md) shows how to set these fields, and the [policy reference](policy-reference.md#values) how to write
their values. The defaults are those of Linux; `nuthatch policy fields` also prints those of Windows and macOS.

| Field | Can be set for | Default | Meaning |
|---|---|---|---|
";

fn code_list(items: &[&str]) -> String {
    let spans: Vec<String> = items.iter().map(|item| format!("`{item}`")).collect();
    spans.join(", ")
}

fn default_value(field: &PolicyField) -> String {
    if field.name == "exclude" {
        // The patterns are too long for a cell.
        "[Caches and the trash](../backup/policies.md#default-exclusions)".to_owned()
    } else if field.default.is_empty() {
        "Empty".to_owned()
    } else {
        code_list(field.default)
    }
}

fn field_row(field: &PolicyField) -> String {
    let shape = if field.is_list { " (list)" } else { "" };
    let scope = match field.scope {
        FieldScope::Machine => "Machine",
        FieldScope::Job => "Machine, job",
        FieldScope::Path => "Machine, job, path",
        FieldScope::Client => "One client",
    };

    let mut meaning = sentence(field.about());
    let aliases = field.aliases();
    if !aliases.is_empty() {
        meaning += &format!(" Also accepted as {}.", code_list(&aliases));
    }
    format!("| `{}`{shape} | {scope} | {} | {meaning} |\n", field.name, default_value(field))
}

#[test]
fn the_table_of_policy_fields_is_current() {
    let rows: String = FIELDS.iter().map(field_row).collect();
    assert_current("docs/reference/policy-fields.md", &format!("{HEAD}{rows}"));
}
