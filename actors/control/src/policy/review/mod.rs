//! Prepares a layer that a person wrote for signing: converts its spellings, bounds its size, and finds the settings
//! that deserve a warning.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use patterns::{Misspelling, unexpanded_variable};
use protocol::{
    codec, limits,
    record::{Layer, Setting, Value},
};

use super::{JobKey, PolicyField, spelling, systems, values};

type SectionSettings = BTreeMap<String, Setting>;

/// Characters of a message that quotes input: enough for the cause, and a few lines at most.
const MESSAGE_CHARS_MAX: usize = 400;

/// Refuses a layer that is too large to be signed. This runs before any work that grows with its size.
pub fn check_size(layer: &Layer) -> Result<(), String> {
    let bytes = codec::encode(layer).len();
    let limit = limits::RECORD_BYTES_MAX;
    if bytes <= limit {
        Ok(())
    } else {
        Err(format!("a policy is too long ({bytes} bytes; the limit is {limit}): divide it among tags"))
    }
}

/// Converts field names, paths and values to their stored form. Invalid ones are left for [`super::check_layer`] to
/// refuse.
pub fn normalize(layer: Layer) -> Result<Layer, String> {
    check_size(&layer)?;
    let mut paths = BTreeMap::new();
    for (path, settings) in layer.paths {
        if paths.insert(normalize_path(&path), normalize_settings(settings)?).is_some() {
            return Err(abbreviate(format!("the path {:?} has two sections", normalize_path(&path))));
        }
    }
    Ok(Layer { settings: normalize_settings(layer.settings)?, paths })
}

/// Returns the stored form of the path of a section, or the text itself if it has none.
pub fn normalize_path(text: &str) -> String {
    if values::path(text).is_ok() {
        return text.into();
    }
    spelling::path(text).unwrap_or_else(|_| text.into())
}

fn normalize_settings(settings: SectionSettings) -> Result<SectionSettings, String> {
    let mut normalized = SectionSettings::new();
    for (name, mut setting) in settings {
        let parsed =
            JobKey::parse(&name).ok().and_then(|key| Some((PolicyField::by_any_spelling(key.field)?, key.job)));
        let Some((field, job)) = parsed else {
            normalized.insert(name, setting);
            continue;
        };
        match &mut setting.value {
            Value::One(text) => *text = field.normalize(text),
            Value::List { remove, add, .. } => {
                for text in remove.iter_mut().chain(add) {
                    *text = field.normalize(text);
                }
            }
        }
        if normalized.insert(JobKey::of(field.name, &job), setting).is_some() {
            return Err(format!("{}{} is set twice, in different spellings", JobKey::label(&name), field.name));
        }
    }
    Ok(normalized)
}

/// Shortens a message that quotes long input. Its beginning and its end name the place and the cause.
pub fn abbreviate(message: String) -> String {
    let count = message.chars().count();
    let half = MESSAGE_CHARS_MAX / 2;
    if count <= MESSAGE_CHARS_MAX {
        return message;
    }
    message.chars().take(half).chain(" ... ".chars()).chain(message.chars().skip(count - half)).collect()
}

/// Returns a warning for each new value that is valid but probably does not do what its author meant.
pub fn warnings(layer: &Layer, before: Option<&Layer>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (key, setting, previous) in changed_settings(layer, before) {
        let name = JobKey::field_of(key);
        let job = JobKey::label(key);
        let previous_texts: BTreeSet<&String> = previous.into_iter().flat_map(texts).collect();
        for text in texts(setting).iter().filter(|text| !previous_texts.contains(text)) {
            if let Some(pitfall) = pitfall(name, text) {
                warnings.push(abbreviate(format!("{job}{name}={text}: {pitfall}")));
            }
        }
        if key == "sources" {
            warnings.extend(previous.and_then(|previous| displaced_sources(setting, previous)));
        }
    }
    warnings
}

/// Warns if a list that replaces the inherited sources gains its first path for another system. The machines of that
/// system ignored the list until now, so what looks like an addition takes sources away from them.
fn displaced_sources(setting: &Setting, previous: &Setting) -> Option<String> {
    let kinds = |setting: &Setting| BTreeSet::from_iter(texts(setting).iter().map(|text| systems::is_windows(text)));
    let before = kinds(previous);
    let after = kinds(setting);
    let (machines, example) = if before.contains(&true) { ("Linux", "/home") } else { ("Windows", r"C:\Users") };
    let replaces_inherited = matches!(setting.value, Value::List { replace: true, .. });
    let gains_second_system = before.len() == 1 && after.len() == 2;
    (replaces_inherited && gains_second_system).then(|| {
        format!(
            "sources: this list now replaces the inherited sources of {machines} machines too. It must name \
             all that they back up, such as {example}."
        )
    })
}

/// Explains why a valid value probably does not do what its author meant. Returns `None` if it looks right.
fn pitfall(field: &str, text: &str) -> Option<&'static str> {
    let is_list = PolicyField::named(field).is_some_and(|field| field.is_list);
    match field {
        _ if PolicyField::has_rates(field)
            && ["Kb", "Mb", "Gb"].iter().any(|unit| text.trim_end_matches("/s").ends_with(unit)) =>
        {
            Some("this rate is read as bytes per second. For bits, write the unit as in 10Mbit.")
        }
        "schedule" | "verify" if text.split(';').any(has_times_after_day) => Some(
            "after a day, a comma separates minutes, as in systemd. For two times of day, write mon 08:00; mon 20:00.",
        ),
        _ if PolicyField::has_patterns(field) => Misspelling::of(text).map(Misspelling::advice),
        "sources" if unexpanded_variable(text).is_some() => {
            Some("a policy does not expand variables. Write the path in full, with * for the name of each user.")
        }
        "sources" if text.contains("**") => Some("in a source, ** matches one name only, as * does."),
        "sources" if systems::is_windows(text) && text.matches(':').count() > 1 => {
            Some("this is one path with two drives in it. To set several sources, give each one separately.")
        }
        // A path may contain a comma, and so may a list of days. The arm for lists must not warn of those.
        "sources" if !text.contains(",/") && !text.contains(", /") => None,
        _ if PolicyField::has_rates(field) || field == "windows" => None,
        _ if is_list && text.contains(',') && !text.contains('{') => {
            Some("this is one item with a comma in it. To set several items, give each one separately.")
        }
        _ => None,
    }
}

/// Detects `mon 08:00,20:00`, which means 08:00 and 08:20.
fn has_times_after_day(rule: &str) -> bool {
    let Some((days, time)) = rule.trim().rsplit_once(' ') else { return false };
    let is_time = |time: &str| time.split_once(':').is_some_and(|(hour, _)| hour.parse::<u8>().is_ok());
    !days.contains(':') && time.contains(',') && time.split(',').all(is_time)
}

/// Lists the settings that differ from the layer before, each with its field's name and the setting that it replaces.
fn changed_settings<'a>(
    layer: &'a Layer,
    before: Option<&'a Layer>,
) -> Vec<(&'a str, &'a Setting, Option<&'a Setting>)> {
    let mut sections = vec![(&layer.settings, before.map(|before| &before.settings))];
    for (path, settings) in &layer.paths {
        sections.push((settings, before.and_then(|before| before.paths.get(path))));
    }

    let mut changed = Vec::new();
    for (settings, previous_settings) in sections {
        for (name, setting) in settings {
            let previous = previous_settings.and_then(|settings| settings.get(name));
            if previous != Some(setting) {
                changed.push((name.as_str(), setting, previous));
            }
        }
    }
    changed
}

fn texts(setting: &Setting) -> &[String] {
    match &setting.value {
        Value::One(text) => std::slice::from_ref(text),
        Value::List { add, .. } => add,
    }
}
