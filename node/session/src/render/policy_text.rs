//! The text forms of a policy: TOML, and one `FIELD=VALUE` line for each setting.
//!
//! Invariant: what is written is read as the same. A list says whether it adds or replaces: a plain one would be taken for
//! either, and what is backed up depends on that.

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

type Settings = BTreeMap<String, Setting>;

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

fn read_layer(mut table: Table) -> Result<Layer, String> {
    let mut paths = BTreeMap::new();
    for (path, settings) in table.remove("path").map(|paths| section("path", paths)).transpose()?.unwrap_or_default() {
        paths.insert(path.clone(), read_settings(section(&path, settings)?)?);
    }
    paths.retain(|_, settings: &mut Settings| !settings.is_empty());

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
fn read_jobs(jobs: Toml) -> Result<Settings, String> {
    const FORM: &str = "each job needs a section with its name, such as [job.db]";
    let Toml::Table(jobs) = jobs else { return Err(FORM.into()) };
    let mut settings = Settings::new();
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

fn section(name: &str, value: Toml) -> Result<Table, String> {
    value.try_into().map_err(|_| format!("{name} must be a section such as [path.\"/srv\"]"))
}

fn is_same_field(one: &str, other: &str) -> bool {
    policy::Field::stored_name(one) == policy::Field::stored_name(other)
}

/// Whether a table groups fields, as `[retention]` would, instead of changing a list.
fn is_unknown_section(name: &str, table: &Table) -> bool {
    policy::Field::spelled(name).is_none() && !["only", "add", "remove"].iter().any(|key| table.contains_key(*key))
}

fn read_settings(mut table: Table) -> Result<Settings, String> {
    let texts = |name: &str, value: Option<Toml>| -> Result<Vec<String>, String> {
        value.map_or(Ok(Vec::new()), |value| value.try_into().map_err(|_| format!("{name} must be a list of strings")))
    };
    let fixed = BTreeSet::from_iter(texts("fixed", table.remove("fixed"))?);
    if let Some(name) = fixed.iter().find(|name| !table.keys().any(|key| is_same_field(key, name))) {
        return Err(format!("{name} is listed in `fixed`, but is not set"));
    }
    let setting = |(name, value): (String, Toml)| {
        let value = match value {
            Toml::String(text) => Value::One(text),
            Toml::Array(_) | Toml::Table(_) if policy::Field::spelled(&name).is_some_and(|field| !field.is_list) => {
                return Err(format!("{name} takes one value, not a list or a section: write {name} = \"VALUE\""));
            }
            Toml::Table(_) if name == "jobs" => return Err("write the section of a job as [job.NAME]".into()),
            Toml::Table(parts) if is_unknown_section(&name, &parts) => {
                return Err(format!(
                    "a policy has no [{name}] section: write its fields at the top of the file, as in keep_daily = 14. \
                     `nuthatch policy fields` lists them"
                ));
            }
            Toml::Array(_) => {
                return Err(format!(
                    "write {name}.add = [..] to extend the inherited list, or {name}.only = [..] to replace it"
                ));
            }
            Toml::Table(mut parts) => {
                let only = parts.remove("only");
                let replace = only.is_some();
                let add = texts(&name, only.or_else(|| parts.remove("add")))?;
                let remove = texts(&name, if replace { None } else { parts.remove("remove") })?;
                if !parts.is_empty() {
                    return Err(format!("{name} accepts either `only`, or `add` and `remove`"));
                }
                Value::List { replace, remove, add }
            }
            other => Value::One(other.to_string()),
        };
        let fixed = fixed.iter().any(|fixed| is_same_field(fixed, &name));
        Ok((name, Setting { value, fixed }))
    };
    table.into_iter().map(setting).collect()
}

/// Writes TOML.
pub fn write(layer: &Layer) -> String {
    let (plain, jobs) = divide(layer);
    let mut text = write_settings(&plain);
    for (job, settings) in &jobs {
        // Writing into a string does not fail.
        let _ = write!(text, "\n[job.{job}]\n{}", write_settings(settings));
    }
    for (path, settings) in &layer.paths {
        let _ = write!(text, "\n[path.{}]\n{}", quoted(path), write_settings(settings));
    }
    text.trim_start().into()
}

/// Returns the plain settings of a layer, and those of each named job.
fn divide(layer: &Layer) -> (Settings, BTreeMap<JobName, Settings>) {
    let mut jobs = BTreeMap::<JobName, Settings>::new();
    for (key, setting) in &layer.settings {
        // A key that this release cannot read stays as it is.
        let JobKey { field, job } = JobKey::parse(key).unwrap_or(JobKey { field: key, job: JobName::main() });
        jobs.entry(job).or_default().insert(field.into(), setting.clone());
    }
    (jobs.remove(&JobName::main()).unwrap_or_default(), jobs)
}

fn quoted(text: &str) -> String {
    // JSON's strings are TOML's, and stay on one line.
    serde_json::Value::from(text).to_string().replace('\u{7f}', "\\u007f")
}

fn write_settings(settings: &Settings) -> String {
    let list = |texts: &[String]| match texts.iter().map(|text| quoted(text)).collect::<Vec<_>>() {
        few if few.len() <= 2 => format!("[{}]", few.join(", ")),
        many => format!("[\n    {},\n]", many.join(",\n    ")),
    };
    let mut lines = Vec::new();
    for (name, Setting { value, .. }) in settings {
        let name = if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            name.clone()
        } else {
            quoted(name)
        };
        match value {
            Value::One(text)
                if text == "true"
                    || text == "false"
                    || text.parse::<u8>().is_ok_and(|number| number.to_string() == *text) =>
            {
                lines.push(format!("{name} = {text}\n"));
            }
            Value::One(text) => lines.push(format!("{name} = {}\n", quoted(text))),
            Value::List { replace: true, add, .. } => lines.push(format!("{name}.only = {}\n", list(add))),
            Value::List { remove, add, .. } => {
                lines.extend((!remove.is_empty()).then(|| format!("{name}.remove = {}\n", list(remove))));
                lines.extend((!add.is_empty() || remove.is_empty()).then(|| format!("{name}.add = {}\n", list(add))));
            }
        }
    }
    let fixed: Vec<String> =
        settings.iter().filter(|(_, setting)| setting.fixed).map(|(name, _)| name.clone()).collect();
    lines.extend((!fixed.is_empty()).then(|| format!("fixed = {}\n", list(&fixed))));
    lines.concat()
}

/// A line for each value and item, as `policy set` would take it.
pub fn lines(layer: &Layer) -> Vec<String> {
    let mut lines = Vec::new();
    let (plain, jobs) = divide(layer);
    let jobs = jobs.iter().map(|(job, settings)| (format!("job {job}: "), settings));
    let paths = layer.paths.iter().map(|(path, settings)| (format!("{path}: "), settings));
    for (at, settings) in [(String::new(), &plain)].into_iter().chain(jobs).chain(paths) {
        for (name, Setting { value, fixed }) in settings {
            let mut say = |sign: &str, text: &str| {
                lines.push(format!("{at}{name}{sign}={text}{}", if *fixed { " (fixed)" } else { "" }))
            };
            match value {
                Value::One(text) => say("", text),
                Value::List { replace: true, add, .. } if add.is_empty() => say("", ""),
                Value::List { replace, remove, add } => {
                    remove.iter().for_each(|item| say("-", item));
                    add.iter().for_each(|item| say(if *replace { "" } else { "+" }, item));
                }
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

        // Release 0.5.0 exports the keys as they are stored.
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
            policy::check(&Selector::Cluster, &layer, None).unwrap();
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
