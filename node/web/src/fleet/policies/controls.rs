//! Chooses the form control for each policy field.

use control::policy::PolicyField;

use crate::fleet::widgets::to_label;

/// One radio button of a field that has only a few values.
pub(super) struct RadioChoice {
    pub(super) value: String,
    pub(super) label: String,
    pub(super) is_chosen: bool,
}

/// All values that a field can have, or none if it takes free text. A field is a switch if its default is `true` or
/// `false`.
fn allowed_values(field: &PolicyField) -> &'static [&'static str] {
    match (field.name, field.default) {
        (_, ["true" | "false"]) => &["true", "false"],
        ("file_errors", _) => &["ignore", "warn", "fail"],
        ("fs_snapshot", _) => &["off", "auto", "required"],
        _ => &[],
    }
}

/// The buttons of a field, or none if it takes free text.
pub(super) fn radio_choices(field: &PolicyField, current: &str) -> Vec<RadioChoice> {
    let mut offered: Vec<&str> = allowed_values(field).to_vec();
    if offered.is_empty() {
        return Vec::new();
    }
    offered.insert(0, "");
    // A value of a later release must survive the form.
    if !offered.contains(&current) {
        offered.push(current);
    }
    let choice = |value: &str| {
        let word = match value {
            "" => "inherit",
            "true" => "on",
            "false" => "off",
            other => other,
        };
        RadioChoice { value: value.into(), label: to_label(word), is_chosen: value == current }
    };
    offered.into_iter().map(choice).collect()
}

/// Common values of a field that takes free text.
pub(super) fn suggestions(field: &PolicyField) -> &'static [&'static str] {
    match field.name {
        "schedule" => &["daily", "02:00", "every 4h", "mon..fri 12:30", "manual"],
        "verify" => &["every 7d", "every 30d", "manual"],
        "on_battery" => &["run", "wait", "20%", "50%"],
        "overdue" => &["auto", "36h", "7d", "never"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_offered_value_is_valid() {
        for field in control::policy::FIELDS {
            for value in allowed_values(field).iter().chain(suggestions(field)) {
                assert_eq!(field.check(&field.normalize(value)), Ok(()), "{}={value}", field.name);
            }
        }
    }

    #[test]
    fn an_unknown_stored_value_stays_chosen() {
        let offered = radio_choices(PolicyField::named("on_metered").unwrap(), "ask");
        let offered: Vec<_> = offered.iter().map(|it| (it.label.as_str(), it.is_chosen)).collect();
        assert_eq!(offered, [("Inherit", false), ("On", false), ("Off", false), ("Ask", true)]);
    }
}
