//! The policy editor's form, and its translation into the arguments of `policy set`.
//!
//! The editor applies those same arguments, so the command that it shows does exactly what it does.

use std::collections::BTreeMap;

use control::policy::{FieldChange, PolicyField, shown_value};
use node_session::options::value_parsers;
use protocol::record::{Layer, Setting, Value};

use crate::{command::CommandLine, error::PageError};

/// The submitted form. A field `f` has the inputs `set.f`, `remove.f`, `replace.f` and `fixed.f`. Its hidden input
/// `was.f` has the digest of the setting from which the edit started.
pub(super) type SubmittedForm = BTreeMap<String, String>;

/// The description of a change, which the preview asks for.
pub(super) fn change_message(form: &SubmittedForm) -> Result<String, PageError> {
    let message = value_parsers::reason(form.get("message").map_or("", String::as_str));
    message.map_err(|why| PageError::invalid(format!("The description is not valid: {why}")))
}

/// The inputs for one field. A list has one item on each line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Inputs {
    pub(super) value: String,
    pub(super) remove: String,
    pub(super) replace: bool,
    pub(super) fixed: bool,
}

impl Inputs {
    pub(super) fn of(setting: Option<&Setting>) -> Self {
        let Some(Setting { value, fixed }) = setting else { return Self::default() };
        match value {
            Value::One(text) => Self { value: text.clone(), fixed: *fixed, ..Self::default() },
            Value::List { replace, remove, add } => {
                let lines = |items: &[String]| Vec::from_iter(items.iter().map(|item| shown_value(item))).join("\n");
                Self { value: lines(add), remove: lines(remove), replace: *replace, fixed: *fixed }
            }
        }
    }

    /// Returns `None` if the form does not have the field.
    pub(super) fn submitted(form: &SubmittedForm, field: &PolicyField) -> Option<Self> {
        let get = |input: &str| form.get(&format!("{input}.{}", field.name)).map(|text| text.replace("\r\n", "\n"));
        Some(Self {
            value: get("set")?,
            remove: get("remove").unwrap_or_default(),
            replace: get("replace").is_some(),
            fixed: get("fixed").is_some(),
        })
    }

    pub(super) fn digest(&self) -> String {
        blake3::hash(format!("{self:?}").as_bytes()).to_hex()[..16].to_owned()
    }

    /// The `FIELD=VALUE` arguments that give an unset field this setting.
    fn set_arguments(&self, field: &PolicyField) -> Vec<String> {
        let words = |sign: &str, text: &str| -> Vec<String> {
            text.lines()
                .filter(|item| !item.trim().is_empty())
                .map(|item| format!("{}{sign}={item}", field.name))
                .collect()
        };
        match (field.is_list, self.replace) {
            (false, _) => words("", self.value.trim()),
            (true, true) if self.value.trim().is_empty() => vec![format!("{}=", field.name)],
            (true, true) => words("", &self.value),
            (true, false) => [words("-", &self.remove), words("+", &self.value)].concat(),
        }
    }
}

/// The arguments of one `policy set` command.
#[derive(Default)]
struct SetInvocation {
    unset: Vec<&'static str>,
    arguments: Vec<String>,
    fixed: bool,
}

impl SetInvocation {
    /// Returns a copy of `layer` as this command would leave it.
    fn apply(&self, layer: &Layer, path: Option<&str>) -> Result<Layer, String> {
        let unset = self.unset.iter().map(|field| Ok(FieldChange::unset(field)));
        let changes: Result<Vec<_>, String> =
            unset.chain(self.arguments.iter().map(|word| FieldChange::parse(word))).collect();
        let mut layer = layer.clone();
        FieldChange::apply_all(&changes?, &mut layer, path, self.fixed.then_some(true));
        Ok(layer)
    }
}

/// A policy's own setting of `field`, for one path or else for the whole machine. Returns `None` if it has none.
pub(super) fn own_setting<'a>(layer: &'a Layer, path: Option<&str>, field: &PolicyField) -> Option<&'a Setting> {
    path.map_or(Some(&layer.settings), |path| layer.paths.get(path))?.get(field.name)
}

/// Removes the fields that the user did not edit, so that a colleague's changes to them stay.
///
/// Returns the edited fields that a colleague has changed to something else, each with its present setting.
pub(super) fn merge_with_stored(form: &mut SubmittedForm, stored: &Layer, path: Option<&str>) -> Vec<String> {
    let mut conflicts = Vec::new();
    for field in control::policy::FIELDS {
        let (Some(typed), Some(initial_digest)) =
            (Inputs::submitted(form, field), form.get(&format!("was.{}", field.name)))
        else {
            continue;
        };
        let present = Inputs::of(own_setting(stored, path, field));
        let is_unedited = typed.digest() == *initial_digest;
        if is_unedited {
            form.retain(|input, _| input.split_once('.').is_none_or(|(_, name)| name != field.name));
        } else if present.digest() != *initial_digest && present != typed {
            let words = present.set_arguments(field).join(" ");
            conflicts.push(if words.is_empty() {
                format!("`{}` is now inherited", field.name)
            } else {
                format!("`{words}`")
            });
        }
    }
    conflicts
}

/// A policy as the form changes it.
pub(super) struct PolicyFormEdit {
    pub(super) layer: Layer,
    /// `--fixed` applies to a whole command, so fixed settings need one of their own.
    invocations: [SetInvocation; 2],
}

impl PolicyFormEdit {
    /// Applies the inputs that differ from the stored policy. All other settings stay as they are.
    pub(super) fn new(stored: &Layer, path: Option<&str>, form: &SubmittedForm) -> Result<Self, String> {
        let mut invocations = [false, true].map(|fixed| SetInvocation { fixed, ..SetInvocation::default() });
        for field in control::policy::FIELDS {
            let old = Inputs::of(own_setting(stored, path, field));
            let Some(new) = Inputs::submitted(form, field).filter(|new| *new != old) else { continue };
            let full_invocation =
                SetInvocation { unset: vec![field.name], arguments: new.set_arguments(field), fixed: new.fixed };
            let wanted_layer = full_invocation.apply(stored, path)?;
            if wanted_layer == *stored {
                continue;
            }
            // The command is shorter if the new arguments alone have the same effect.
            let old_words = old.set_arguments(field);
            let words = full_invocation.arguments.iter().filter(|word| !old_words.contains(word)).cloned().collect();
            let short_invocation = SetInvocation { unset: Vec::new(), arguments: words, fixed: new.fixed };
            let chosen =
                if short_invocation.apply(stored, path)? == wanted_layer { short_invocation } else { full_invocation };
            let invocation = &mut invocations[usize::from(new.fixed)];
            invocation.unset.extend(chosen.unset);
            invocation.arguments.extend(chosen.arguments);
        }
        let layer = invocations.iter().try_fold(stored.clone(), |layer, invocation| invocation.apply(&layer, path))?;
        Ok(Self { layer, invocations })
    }

    /// Completes `base_command`, which is `policy set` with the selector and the common options.
    pub(super) fn command(&self, base_command: &CommandLine) -> CommandLine {
        let needed = self
            .invocations
            .iter()
            .filter(|invocation| !invocation.unset.is_empty() || !invocation.arguments.is_empty());
        let commands = needed.map(|invocation| {
            let command = invocation.arguments.iter().fold(base_command.clone(), |command, word| command.arg(word));
            let command = invocation.unset.iter().fold(command, |command, field| command.option("--unset", field));
            if invocation.fixed { command.flag("--fixed") } else { command }
        });
        commands.reduce(CommandLine::then).unwrap_or_else(|| base_command.clone())
    }
}

#[cfg(test)]
mod tests {
    use node_session::render::policy_text;

    use super::*;

    fn edit(stored: &str, form: &[(&str, &str)]) -> (Vec<String>, String) {
        let form = form.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let edit = PolicyFormEdit::new(&policy_text::read(stored).unwrap(), None, &form).unwrap();
        (policy_text::lines(&edit.layer), edit.command(&CommandLine::new("policy set").arg("cluster")).text())
    }

    #[test]
    fn only_changed_fields_are_in_the_command() {
        let stored = "nice = 5\ntransfers = 2\nof_a_later_release = 1\nexclude.add = ['a']";
        let (lines, command) =
            edit(stored, &[("set.nice", "5"), ("set.transfers", ""), ("set.exclude", "a\r\n*.b\r\n")]);
        assert_eq!(lines, ["exclude+=a", "exclude+=*.b", "nice=5", "of_a_later_release=1"]);
        assert_eq!(command, "nuthatch policy set cluster 'exclude+=*.b' --unset transfers");
    }

    #[test]
    fn a_list_that_loses_an_item_is_written_anew() {
        let (lines, command) = edit("sources.only = ['/a', '/b']", &[("set.sources", "/b"), ("replace.sources", "on")]);
        assert_eq!(lines, ["sources=/b"]);
        assert_eq!(command, "nuthatch policy set cluster sources=/b --unset sources");
    }

    #[test]
    fn fixed_settings_get_their_own_command() {
        let form = [("set.nice", "5"), ("set.transfers", "2"), ("fixed.transfers", "on")];
        let (lines, command) = edit("nice = 5\nfixed = ['nice']", &form);
        assert_eq!(lines, ["nice=5", "transfers=2 (fixed)"]);
        assert_eq!(
            command,
            "nuthatch policy set cluster nice=5 --unset nice &&\nnuthatch policy set cluster transfers=2 --fixed"
        );
    }
}
