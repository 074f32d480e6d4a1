//! The preview of a policy change together with the snapshots that expire, as every command and page receives it.

use control::policy::preview::ChangePreview;
use node_host::text;
use node_session::terminal::output::CommandOutput;
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    effects::{self, PolicyEffectJson},
    expiring::ExpiryForecast,
};

/// What a change does, or would do, to the machines and their snapshots.
#[must_use = "the admin must be shown the consequences of a change"]
pub struct PolicyConsequences {
    /// The effects on the machines.
    pub preview: ChangePreview,
    /// The snapshots that expire, unless the machines or the policies could not be read.
    pub expiring: Option<ExpiryForecast>,
    /// Whether the change is not saved.
    pub is_dry_run: bool,
}

/// The consequences of a change in JSON.
#[derive(Serialize, JsonSchema)]
pub struct ConsequencesReport {
    /// The number of affected clients, if the cluster could list them.
    pub(super) clients: Option<u64>,
    /// The most snapshots that expire by this change, if all clients could be evaluated.
    expiring: Option<u64>,
    /// The effects on the clients, if the cluster could list them.
    effects: Option<Vec<PolicyEffectJson>>,
}

impl PolicyConsequences {
    /// The effects in words.
    pub fn effects(&self) -> Vec<PolicyEffectJson> {
        effects::describe_effects(&self.preview, self.is_dry_run)
    }

    /// The form for scripts.
    pub fn report(&self) -> ConsequencesReport {
        let affected = self.preview.affected.as_ref();
        ConsequencesReport {
            clients: affected.map(|machines| machines.len() as u64),
            expiring: self
                .expiring
                .as_ref()
                .filter(|expiring| expiring.clients_unchecked == 0)
                .map(ExpiryForecast::expiring_at_most),
            effects: affected.map(|_| self.effects()),
        }
    }

    /// The lines that follow a command's summary.
    pub(super) fn text(&self) -> String {
        let expiring = self.expiring.as_ref().map(|expiring| expiring.text(self.is_dry_run)).unwrap_or_default();
        expiring + &effects::terminal_text(&self.effects())
    }

    /// Prints everything as notes, for a command whose result is about something else.
    pub fn print_as_notes(&self, output: CommandOutput) {
        let text = self.text();
        if !text.is_empty() {
            output.note(text.trim_start());
        }
        print_warnings(&self.preview.warnings, output);
    }
}

pub(super) fn print_warnings(warnings: &[String], output: CommandOutput) {
    for warning in warnings {
        output.note(&format!("Warning: {}", text::escape_controls(warning)));
    }
}
