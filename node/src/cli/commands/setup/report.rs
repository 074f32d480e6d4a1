//! The result of a setup. Its text has only the parts that apply to this server.

use std::path::Path;

use node_admin::missing::{ClusterSafeguard, MissingSafeguard};
use node_host::human;
use node_session::{command, create::tokens::LOOPBACK_ONLY, keys::kit::RecoveryKey, terminal::output::CommandOutput};
use node_web::service::PreparedService;
use protocol::time::UnixMillis;
use schemars::JsonSchema;
use serde::Serialize;

use super::{cluster::SetupOutcome, rebuild::own_folders, recovery_key, state::SetupState, tcp, this_machine, web};

#[derive(Serialize, JsonSchema)]
pub struct SetupReport<'a> {
    name: &'a str,
    address: String,
    home: &'a Path,
    storage: &'a str,
    pruning: bool,
    service: bool,
    config: &'a Path,
    token: Option<&'a str>,
    token_uses: Option<u32>,
    token_expires_ms: Option<u64>,
    web: Option<&'a PreparedService>,
    recovery_key: Option<Vec<&'static str>>,
    rebuilt: bool,
    /// The names of the safeguards that the cluster still lacks.
    missing: Vec<&'static str>,
}

/// Everything that the result mentions.
pub struct SetupSummary<'a> {
    pub state: &'a SetupState,
    pub home: &'a Path,
    pub outcome: &'a SetupOutcome,
    pub page: Option<&'a PreparedService>,
    /// The recovery key, if no terminal has shown its words.
    pub unshown_key: Option<&'a RecoveryKey>,
    pub is_rebuilt: bool,
}

impl SetupSummary<'_> {
    /// Prints it. `ending` says whether the server keeps running.
    pub fn print(&self, ending: Option<String>, output: CommandOutput) {
        let Self { state, home, outcome, .. } = self;
        let token = outcome.token.as_ref();
        let report = SetupReport {
            name: &outcome.name,
            address: state.host_port(state.port),
            home,
            storage: &outcome.location,
            pruning: outcome.has_pruning,
            service: state.is_service,
            config: &state.config_path(home),
            token: token.map(|token| token.text.as_str()),
            token_uses: token.map(|token| token.uses),
            token_expires_ms: token.map(|token| token.expires_ms),
            web: self.page,
            recovery_key: self.unshown_key.map(|key| key.words.words()),
            rebuilt: self.is_rebuilt,
            missing: outcome.missing_safeguards.iter().map(|missing| missing.safeguard.name()).collect(),
        };
        output.result_with_advice(report, || {
            if self.is_rebuilt && state.is_rebuilt_in_place() {
                return self.for_rolled_back_server(ending).join("\n\n");
            }
            if state.is_household && !self.is_rebuilt {
                return self.for_household(ending).join("\n\n");
            }
            let mut parts = if state.is_alone { self.for_one_machine() } else { self.for_several_machines() };
            parts.extend(ending);
            parts.join("\n\n")
        });
    }

    /// The page lists what is still missing, so the text only leads there.
    fn for_household(&self, ending: Option<String>) -> Vec<String> {
        let Self { state, outcome, .. } = self;
        let mut parts = vec![format!("The server is ready, and stores the backups in {}.", outcome.location)];
        parts.extend(ending);
        if state.is_on_loopback() {
            parts.push(LOOPBACK_ONLY.into());
        } else {
            parts.push(format!("If this machine has a firewall, open {}, and the page's port.", self.ports_text(true)));
        }
        if state.has_page {
            parts.extend(self.page.map(PreparedService::text));
            let url = web::url(state, self.home).unwrap_or_default();
            parts
                .push(format!("Keep the password and the sheet. Next, sign in and choose \"Add a machine\":\n  {url}"));
        } else {
            parts.push(format!("To finish the page, run {} again.", command!("nuthatch setup")));
        }
        parts
    }

    fn for_rolled_back_server(&self, ending: Option<String>) -> Vec<String> {
        let mut parts = vec![
            "The server is rebuilt from its storage.".to_owned(),
            format!(
                "Pruning is off. Check that no recent pin is missing, and then run {}.",
                command!("nuthatch storage prune --enable")
            ),
        ];
        parts.extend(ending);
        parts
    }

    fn for_one_machine(&self) -> Vec<String> {
        let mut parts = vec![format!("Backups are stored in {}.", self.outcome.location)];
        parts.extend(missing_safeguards_text(&self.outcome.missing_safeguards, true));
        parts.extend(self.unshown_key.map(RecoveryKey::text));
        parts.extend(self.page.map(PreparedService::text));
        parts
    }

    fn for_several_machines(&self) -> Vec<String> {
        let Self { state, outcome, .. } = self;
        let remote_access_advice = tcp::forwarding_advice(&state.config_path(self.home));
        let verb = if self.is_rebuilt { "is rebuilt" } else { "is ready" };
        let mut parts =
            vec![format!("The cluster {:?} {verb}.", outcome.name), self.facts_text(remote_access_advice.is_some())];
        parts.extend(missing_safeguards_text(&outcome.missing_safeguards, false));
        if self.is_rebuilt {
            parts.extend(self.page.map(PreparedService::text));
            parts.push(if state.is_household {
                "To bring a lost machine back, choose \"Replace this machine\" on the page.".into()
            } else { format!(
                "To bring a lost machine back, run {recover} on its replacement. With the recovery key instead of its \
                 kit,\nfirst run {token_create} here.",
                recover = command!("nuthatch recover").as_written(),
                token_create = command!("nuthatch token create --recover NAME").as_written()
            )});
            parts.extend(own_folders::result_text(state));
            return parts;
        }
        if state.is_on_loopback() {
            parts.push(LOOPBACK_ONLY.into());
        } else {
            parts.extend(remote_access_advice);
        }
        parts.push(format!(
            "Away from this machine, keep the recovery sheet, its passphrase, and {}",
            recovery_key::keys_to_keep_text(state)
        ));
        parts.extend(self.unshown_key.map(RecoveryKey::text));
        parts.push(web::text(self.page, state, self.home));
        parts.push(match &outcome.token {
            Some(token) => format!(
                "On each machine to back up, run {enroll} as root, and paste this token.\n\
                 It admits {} until {}. Treat it like a password.\n\n\
                 {}",
                human::counted(token.uses.into(), "machine"),
                human::time(UnixMillis(token.expires_ms)),
                token.text,
                enroll = command!("nuthatch enroll").as_written()
            ),
            None => format!(
                "To add a machine, run {token_create} here, and {enroll} there.",
                token_create = command!("nuthatch token create").as_written(),
                enroll = command!("nuthatch enroll").as_written()
            ),
        });
        parts
    }

    fn ports_text(&self, has_tcp: bool) -> String {
        let kinds = if has_tcp { "UDP and TCP" } else { "UDP" };
        let storage = self.state.directory.as_ref().map(|_| format!(" and TCP port {}", self.state.storage_port));
        format!("{kinds} port {}{}", self.state.port, storage.unwrap_or_default())
    }

    fn facts_text(&self, has_tcp: bool) -> String {
        let Self { state, outcome, .. } = self;
        let mut lines = vec![format!("Storage    {}", outcome.location)];
        // Only the first run knows that nobody has changed the policy.
        if outcome.token.is_some() {
            let chosen = &state.choices.sources;
            let sources = this_machine::sources_text(chosen);
            lines.push(match state.own_sources.as_ref().filter(|own| !own.is_empty()) {
                Some(own) => format!("Folders    {} here; {sources} on other Linux machines", own.join(", ")),
                None if chosen.is_empty() => format!("Folders    {sources} on each Linux machine"),
                None => format!("Folders    {sources}"),
            });
        }
        if !outcome.copies.is_empty() {
            lines.push(format!("Copies     {}", outcome.copies.join(", ")));
        }
        let ports = self.ports_text(has_tcp);
        let firewall = if state.is_on_loopback() { "" } else { "; open them in the firewall" };
        lines.push(format!("Server     {}, {ports}{firewall}", state.address));
        let pruning = if outcome.has_pruning { "weekly" } else { "off" };
        let policy = command!("nuthatch policy get cluster").as_written();
        lines.push(format!("Pruning    {pruning}; {policy} shows the retention"));
        lines.join("\n")
    }
}

/// Lists the missing safeguards that need a person's action, each with its command, or returns `None` if there are
/// none. With several machines, the recovery kit's line shows its own step instead, because kits are saved on those
/// machines.
fn missing_safeguards_text(all: &[MissingSafeguard], is_alone: bool) -> Option<String> {
    let line = |missing: &MissingSafeguard| {
        let step = match missing.safeguard {
            ClusterSafeguard::Kit if !is_alone => missing.step.clone(),
            safeguard => command!("nuthatch").words(safeguard.command()?).line(),
        };
        Some(format!("\n  {:<26}{step}", missing.safeguard.name()))
    };
    let lines: String = all.iter().filter_map(line).collect();
    (!lines.is_empty()).then(|| format!("Still missing:{lines}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_kit_names_its_machine_unless_there_is_only_one() {
        let all =
            [MissingSafeguard { safeguard: ClusterSafeguard::Kit, step: "On desk, run `nuthatch key export`.".into() }];
        assert!(missing_safeguards_text(&all, false).unwrap().ends_with("  On desk, run `nuthatch key export`."));
        assert!(missing_safeguards_text(&all, true).unwrap().ends_with("  nuthatch key export"));
    }
}
