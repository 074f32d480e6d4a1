//! `policy fields`, which lists the fields that a policy can set.

use control::policy::{FIELDS, FieldScope, PolicyField, shown_value};
use node_session::terminal::{json_help, output::CommandOutput};
use protocol::system::System;
use schemars::JsonSchema;
use serde::Serialize;

/// List the fields that a policy can set, with their defaults.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PolicyFieldsReport>("\
Example:
  nuthatch policy fields"))]
pub struct PolicyFieldsArgs {}

#[derive(Serialize, JsonSchema)]
struct PolicyFieldsReport {
    fields: Vec<PolicyFieldJson>,
}

#[derive(Serialize, JsonSchema)]
struct PolicyFieldJson {
    name: &'static str,
    list: bool,
    for_paths: bool,
    for_jobs: bool,
    default: &'static [&'static str],
    default_windows: &'static [&'static str],
    default_macos: &'static [&'static str],
    about: &'static str,
}

pub fn run(output: CommandOutput) {
    let fields = FIELDS.iter().map(|field| PolicyFieldJson {
        name: field.name,
        list: field.is_list,
        for_paths: field.scope == FieldScope::Path,
        for_jobs: field.scope.allows_jobs(),
        default: field.default,
        default_windows: field.default_on(System::Windows),
        default_macos: field.default_on(System::MacOs),
        about: field.about(),
    });
    output.result(PolicyFieldsReport { fields: fields.collect() }, || FIELDS.iter().map(describe_field).collect());
}

fn describe_field(field: &PolicyField) -> String {
    let scope = match field.scope {
        FieldScope::Path => Some("can be set per path or per job"),
        FieldScope::Job => Some("can be set per job"),
        FieldScope::Machine | FieldScope::Client => None,
    };
    let traits = Vec::from_iter(field.is_list.then_some("list").into_iter().chain(scope)).join("; ");
    let traits = if traits.is_empty() { traits } else { format!(" ({traits})") };
    let mut text = format!("{}{traits}\n    {}\n", field.name, field.about());
    let aliases = field.aliases();
    if !aliases.is_empty() {
        text += &format!("    Also accepted as: {}\n", aliases.join(", "));
    }
    if !field.default.is_empty() {
        text += &format!("    Default: {}\n", field.default.join(" "));
    }
    for system in
        [System::Windows, System::MacOs].into_iter().filter(|system| field.default_on(*system) != field.default)
    {
        let values: Vec<String> = field.default_on(system).iter().map(|value| shown_value(value)).collect();
        text += &format!("    Default on {}: {}\n", system.name(), values.join(", "));
    }
    text
}
