//! A job's section of a layer: its settings under the names of their fields, as commands, files and pages show them.

use protocol::{job::JobName, record::Layer};

use super::JobKey;
use crate::policy::PolicyField;

/// Returns the settings that a layer has for a job. For `main`, that is the layer itself.
pub fn job_section(layer: &Layer, job: &JobName) -> Layer {
    if job.is_main() {
        return layer.clone();
    }
    let mut section = Layer::default();
    for (key, setting) in &layer.settings {
        if let Some(field) = field_in(key, job) {
            section.settings.insert(field.into(), setting.clone());
        }
    }
    section
}

/// Replaces what [`job_section`] returns. The section of a named job has no paths.
pub fn set_job_section(layer: &mut Layer, job: &JobName, section: Layer) {
    if job.is_main() {
        *layer = section;
        return;
    }
    layer.settings.retain(|key, _| field_in(key, job).is_none());
    for (field, setting) in section.settings {
        layer.settings.insert(JobKey::of(&field, job), setting);
    }
}

/// Divides a preset into the settings that a named job can have, and the rest.
pub fn split_preset_for_job(mut preset: Layer) -> (Layer, Layer) {
    let allows_jobs = |name: &str| PolicyField::named(name).is_some_and(|field| field.scope.allows_jobs());
    let settings = preset.settings.extract_if(.., |name, _| allows_jobs(name)).collect();
    (Layer { settings, ..Layer::default() }, preset)
}

/// The field in a key of this job.
fn field_in<'a>(key: &'a str, job: &JobName) -> Option<&'a str> {
    let key = JobKey::parse(key).ok()?;
    (key.job == *job).then_some(key.field)
}
