//! The text forms of a policy: TOML, and one `FIELD=VALUE` line for each setting.
//!
//! Invariant: written text parses back to the same policy. A list says whether it adds or replaces: a plain one
//! would be taken for either, and what is backed up depends on that.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use control::policy::{self, JobKey};
use node_host::text_file::parse_toml;
use protocol::{
    job::JobName,
    record::{Layer, Setting, Value},
};
use toml::{Table, Value as Toml};

use crate::command;

type FieldSettings = BTreeMap<String, Setting>;

/// The ready-made policies.
pub const PRESETS: [(&str, &str); 7] = [
    ("retention", include_str!("../../../../deploy/policies/retention.toml")),
    ("laptop", include_str!("../../../../deploy/policies/laptop.toml")),
    ("server", include_str!("../../../../deploy/policies/server.toml")),
    ("database", include_str!("../../../../deploy/policies/database.toml")),
    ("containers", include_str!("../../../../deploy/policies/containers.toml")),
    ("nas", include_str!("../../../../deploy/policies/nas.toml")),
    ("system", include_str!("../../../../deploy/policies/system.toml")),
];

/// Reads TOML, and converts everyday spellings to their stored form. It does not check fields and values.
pub fn read(text: &str) -> Result<Layer, String> {
    read_layer(parse_toml(text)?).map_err(policy::abbreviate)
}

/// Converts a TOML document into a layer: its `[path.PATH]` sections, its `[job.NAME]` sections and its plain settings.
fn read_layer(mut table: Table) -> Result<Layer, String> {
    let mut paths = BTreeMap::new();
    for (path, settings) in table.remove("path").map(|paths| as_section("path", paths)).transpose()?.unwrap_or_default()
    {
        paths.insert(path.clone(), read_settings(as_section(&path, settings)?)?);
    }
    paths.retain(|_, settings: &mut FieldSettings| !settings.is_empty());

    let jobs = table.remove("job");
    let mut settings = read_settings(table)?;
    for (key, setting) in jobs.map(read_jobs).transpose()?.unwrap_or_default() {
        if settings.insert(key.clone(), setting).is_some() {
            return Err(format!("{}{} is set twice", JobKey::label(&key), JobKey::field_of(&key)));
        }
    }
    policy::normalize(Layer { settings, paths })
}

/// Reads the `[job.NAME]` sections, and returns their settings under the keys that a layer has for them.
fn read_jobs(jobs: Toml) -> Result<FieldSettings, String> {
    const FORM: &str = "each job needs a section with its name, such as [job.db]";
    let Toml::Table(jobs) = jobs else { return Err(FORM.into()) };
    let mut settings = FieldSettings::new();
    for (name, section) in jobs {
        let Toml::Table(section) = section else { return Err(FORM.into()) };
        let job: JobName = name.parse().map_err(|why| format!("{name:?} cannot be a job: {why}"))?;
        if section.contains_key("path") {
            return Err(format!("job {job}: the settings of a path apply to all jobs: write [path.\"/srv\"]"));
        }
        let own = read_settings(section).map_err(|why| format!("job {job}: {why}"))?;
        settings.extend(own.into_iter().map(|(field, setting)| (JobKey::of(&field, &job), setting)));
    }
    Ok(settings)
}

fn as_section(name: &str, value: Toml) -> Result<Table, String> {
    value.try_into().map_err(|_| format!("{name} must be a section such as [path.\"/srv\"]"))
}

fn is_same_field(one: &str, other: &str) -> bool {
    policy::PolicyField::stored_name(one) == policy::PolicyField::stored_name(other)
}

/// Whether a table groups fields, as `[retention]` would, instead of changing a list.
fn is_unknown_section(name: &str, table: &Table) -> bool {
    policy::PolicyField::by_any_spelling(name).is_none()
        && !["only", "add", "remove"].iter().any(|key| table.contains_key(*key))
}

/// Reads the settings of one section. The key `fixed` is not a setting: it lists the fields to mark as fixed.
fn read_settings(mut table: Table) -> Result<FieldSettings, String> {
    let fixed_names = BTreeSet::from_iter(read_strings("fixed", table.remove("fixed"))?);
    for name in &fixed_names {
        if !table.keys().any(|key| is_same_field(key, name)) {
            return Err(format!("{name} is listed in `fixed`, but is not set"));
        }
    }

    let mut settings = FieldSettings::new();
    for (name, value) in table {
        let value = read_value(&name, value)?;
        let fixed = fixed_names.iter().any(|fixed_name| is_same_field(fixed_name, &name));
        settings.insert(name, Setting { value, fixed });
    }
    Ok(settings)
}

/// Reads the value of the field `name`. A bare array is refused, because it does not say whether it adds or replaces.
fn read_value(name: &str, value: Toml) -> Result<Value, String> {
    let takes_one_value = policy::PolicyField::by_any_spelling(name).is_some_and(|field| !field.is_list);
    match value {
        Toml::String(text) => Ok(Value::One(text)),
        Toml::Array(_) | Toml::Table(_) if takes_one_value => {
            Err(format!("{name} takes one value, not a list or a section: write {name} = \"VALUE\""))
        }
        Toml::Table(_) if name == "jobs" => Err("write the section of a job as [job.NAME]".into()),
        Toml::Table(parts) if is_unknown_section(name, &parts) => Err(format!(
            "a policy has no [{name}] section: write its fields at the top of the file, as in keep_daily = 14. {} \
             lists them",
            command!("nuthatch policy fields").as_written()
        )),
        Toml::Table(parts) => read_list(name, parts),
        Toml::Array(_) => {
            Err(format!("write {name}.add = [..] to extend the inherited list, or {name}.only = [..] to replace it"))
        }
        other => Ok(Value::One(other.to_string())),
    }
}

/// Reads `NAME.only`, or `NAME.add` and `NAME.remove`.
fn read_list(name: &str, mut parts: Table) -> Result<Value, String> {
    let list = if let Some(only) = parts.remove("only") {
        Value::List { replace: true, remove: Vec::new(), add: read_strings(name, Some(only))? }
    } else {
        let add = read_strings(name, parts.remove("add"))?;
        let remove = read_strings(name, parts.remove("remove"))?;
        Value::List { replace: false, remove, add }
    };
    if !parts.is_empty() {
        return Err(format!("{name} accepts either `only`, or `add` and `remove`"));
    }
    Ok(list)
}

fn read_strings(name: &str, value: Option<Toml>) -> Result<Vec<String>, String> {
    let Some(value) = value else { return Ok(Vec::new()) };
    value.try_into().map_err(|_| format!("{name} must be a list of strings"))
}

/// Writes TOML.
pub fn write(layer: &Layer) -> String {
    let (plain, jobs) = split_by_job(layer);
    let mut text = write_settings(&plain);
    for (job, settings) in &jobs {
        // Writing into a string does not fail.
        let _ = write!(text, "\n[job.{job}]\n{}", write_settings(settings));
    }
    for (path, settings) in &layer.paths {
        let _ = write!(text, "\n[path.{}]\n{}", toml_string(path), write_settings(settings));
    }
    text.trim_start().into()
}

/// Returns the plain settings of a layer, and those of each named job.
fn split_by_job(layer: &Layer) -> (FieldSettings, BTreeMap<JobName, FieldSettings>) {
    let mut jobs = BTreeMap::<JobName, FieldSettings>::new();
    for (key, setting) in &layer.settings {
        // A key that this release cannot read stays as it is.
        let JobKey { field, job } = JobKey::parse(key).unwrap_or(JobKey { field: key, job: JobName::main() });
        jobs.entry(job).or_default().insert(field.into(), setting.clone());
    }
    (jobs.remove(&JobName::main()).unwrap_or_default(), jobs)
}

fn toml_string(text: &str) -> String {
    // JSON's strings are TOML's, and stay on one line.
    serde_json::Value::from(text).to_string().replace('\u{7f}', "\\u007f")
}

fn write_settings(settings: &FieldSettings) -> String {
    let mut text = String::new();
    let mut fixed_names = Vec::new();
    for (name, setting) in settings {
        text += &write_value(&toml_key(name), &setting.value);
        if setting.fixed {
            fixed_names.push(name.clone());
        }
    }
    if !fixed_names.is_empty() {
        text += &format!("fixed = {}\n", toml_list(&fixed_names));
    }
    text
}

fn write_value(key: &str, value: &Value) -> String {
    match value {
        Value::One(text) => format!("{key} = {}\n", toml_scalar(text)),
        Value::List { replace: true, add, .. } => format!("{key}.only = {}\n", toml_list(add)),
        Value::List { remove, add, .. } if remove.is_empty() => format!("{key}.add = {}\n", toml_list(add)),
        Value::List { remove, add, .. } if add.is_empty() => format!("{key}.remove = {}\n", toml_list(remove)),
        Value::List { remove, add, .. } => {
            format!("{key}.remove = {}\n{key}.add = {}\n", toml_list(remove), toml_list(add))
        }
    }
}

fn toml_key(name: &str) -> String {
    let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_bare { name.to_owned() } else { toml_string(name) }
}

/// Booleans and small numbers need no quotes, because they are read back as the same text.
fn toml_scalar(text: &str) -> String {
    let is_boolean = text == "true" || text == "false";
    let is_small_number = text.parse::<u8>().is_ok_and(|number| number.to_string() == text);
    if is_boolean || is_small_number { text.to_owned() } else { toml_string(text) }
}

fn toml_list(texts: &[String]) -> String {
    let items: Vec<String> = texts.iter().map(|text| toml_string(text)).collect();
    if items.len() <= 2 { format!("[{}]", items.join(", ")) } else { format!("[\n    {},\n]", items.join(",\n    ")) }
}

/// A line for each value and item, as `policy set` would take it.
pub fn lines(layer: &Layer) -> Vec<String> {
    let (plain, jobs) = split_by_job(layer);
    let mut lines = setting_lines("", &plain);
    for (job, settings) in &jobs {
        lines.extend(setting_lines(&format!("job {job}: "), settings));
    }
    for (path, settings) in &layer.paths {
        lines.extend(setting_lines(&format!("{path}: "), settings));
    }
    lines
}

fn setting_lines(prefix: &str, settings: &FieldSettings) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, setting) in settings {
        let suffix = if setting.fixed { " (fixed)" } else { "" };
        let line = |operator: &str, text: &str| format!("{prefix}{name}{operator}{text}{suffix}");
        match &setting.value {
            Value::One(text) => lines.push(line("=", text)),
            Value::List { replace: true, add, .. } if add.is_empty() => lines.push(line("=", "")),
            Value::List { replace, remove, add } => {
                let add_operator = if *replace { "=" } else { "+=" };
                lines.extend(remove.iter().map(|item| line("-=", item)));
                lines.extend(add.iter().map(|item| line(add_operator, item)));
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use protocol::record::Selector;

    use super::*;

    #[test]
    fn everyday_spellings_are_converted_when_a_file_is_read() {
        let written = "Min-Version = 'v1.2'\nfixed = ['Min-Version']\nsources.remove = ['/opt/']\n\
                       [path.'/srv/']\nlargest_file = '1.5 GB'";
        let stored = ["least_version=1.2.0 (fixed)", "sources-=/opt", "/srv: largest_file=1500MB"];
        assert_eq!(lines(&read(written).unwrap()), stored);
        assert!(read("nice = 1\nNice = 2").unwrap_err().contains("set twice"));
        assert!(read("path.'/a'.nice = 1\npath.'/a/'.nice = 2").unwrap_err().contains("two sections"));
    }

    #[test]
    fn jobs_have_sections_and_everyday_spellings() {
        let written = "nice = 1\n[job.db]\nLate-After = '2 days'\nsources.only = ['/dumps/']\nfixed = ['late_after']\n\
                       [job.main]\ntransfers = 2\n[path.'/srv']\nlargest_file = '1GB'";
        let layer = read(written).unwrap();
        let stored = ["job db: overdue=2d (fixed)", "job db: sources=/dumps"];
        assert_eq!(lines(&layer), ["nice=1", "transfers=2", stored[0], stored[1], "/srv: largest_file=1GB"]);
        assert!(write(&layer).contains("\n[job.db]\noverdue = "), "{}", write(&layer));
        assert_eq!(read(&write(&layer)), Ok(layer));

        // An old export has the keys as they are stored.
        let exported = "'overdue@db' = '2d'\n'sources@db'.only = ['/dumps']\nfixed = ['overdue@db']";
        assert_eq!(lines(&read(exported).unwrap()), stored);
        let unreadable = read("'nice@A B' = 1").unwrap();
        assert_eq!(read(&write(&unreadable)), Ok(unreadable));

        for (text, cause) in [
            ("[job.DB]\nnice = 1", "lower-case letters"),
            ("[job]\nname = 'db'", "such as [job.db]"),
            ("[[job]]\nname = 'db'", "such as [job.db]"),
            ("[jobs.db]\nnice = 1", "as [job.NAME]"),
            ("[job.db]\nsources = ['/a']", "job db: write sources.add"),
            ("[job.db.path.'/a']\nnice = 1", "apply to all jobs"),
            ("nice = 1\n[job.main]\nnice = 2", "nice is set twice"),
            ("[job.db]\nnice = 1\nNice = 2", "job db: nice is set twice"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn only_a_list_gets_advice_about_lists() {
        for (text, advice) in [
            ("[retention]\nkeep_daily = 7", "no [retention] section: write its fields at the top"),
            ("[nice]\nlevel = 7", "nice takes one value"),
            ("keep_daily = [7]", "keep_daily takes one value"),
            ("[exclude]\npatterns = ['a']", "`add` and `remove`"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(advice), "{error}");
        }
    }

    #[test]
    fn policy_text_round_trips() {
        let odd = "nice = 5\nwindows.only = []\nfixed = ['nice']\n[path.'/a \"b\"']\nexclude = { add = ['\\#x'], remove = ['y'] }";
        for text in PRESETS.map(|(_, text)| text).into_iter().chain([odd]) {
            let layer = read(text).unwrap();
            policy::check_layer(&Selector::Cluster, &layer, None).unwrap();
            assert_eq!(read(&write(&layer)).as_ref(), Ok(&layer), "{}", write(&layer));
        }
        assert_eq!(
            lines(&read(odd).unwrap()),
            ["nice=5 (fixed)", "windows=", "/a \"b\": exclude-=y", "/a \"b\": exclude+=\\#x"]
        );
        for wrong in [
            "exclude = ['a']",
            "exclude.ad = ['a']",
            "a = { only = [], add = [] }",
            "fixed = ['nice']",
            "path = 1",
            "a.add = [1]",
        ] {
            read(wrong).unwrap_err();
        }
    }
}
