//! Decides which policy each file of `policy apply` stands for.
//!
//! Invariant: a machine keeps its policy while some file may have been written for it. A file names a machine, but
//! names are changed, reused and shared, and the loss of a policy can make snapshots expire.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use control::policy::{self, Policies};
use node_host::text;
use node_session::{
    command,
    error::{CliError, ErrorCode},
    lookup::selectors::SelectorNames,
    render::policy_text,
    terminal::{input, output::CommandOutput},
};
use protocol::{
    ids::ClientId,
    record::{Layer, Selector},
    wire::ClientStatus,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::directory::policy_file_path;

/// The parts of a directory that are not applied, as selectors.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct UnappliedFiles {
    /// The files that were skipped, because no machine has their name.
    not_enrolled: Vec<String>,
    /// The files that were skipped, because several machines have their name.
    ambiguous: Vec<String>,
    /// The policies of machines that stay although no file has their settings.
    kept: Vec<String>,
}

/// Reads the policy files, each with its selector. Returns the policies that are to replace those from `before`.
pub(super) async fn plan_policies(
    files: Vec<(PathBuf, String)>,
    names: &SelectorNames<'_>,
    before: &Policies,
) -> Result<(Policies, UnappliedFiles), CliError> {
    let mut policies = Policies::new();
    let mut unapplied = UnappliedFiles::default();
    let mut client_files = BTreeMap::new();
    let mut shared_names = Vec::new();
    for (path, who) in files {
        let invalid_file = |why: String| CliError::invalid(format!("{}: {why}", path.display()));
        let layer = policy_text::read(&input::read_pattern_file(&path)?).map_err(invalid_file)?;
        let machine = who.strip_prefix("client:");
        if let Some(name) = machine {
            client_files.insert(name.to_owned(), layer.clone());
        }
        let selector = match (names.parse(&who).await, machine) {
            (Ok(selector), _) => selector,
            // No machine has this name, or several do.
            (Err(error), Some(name)) if matches!(error.code, ErrorCode::NotFound | ErrorCode::Invalid) => {
                // A mistake in the file must not wait for the day on which it finds its machine.
                policy::check_layer(&Selector::Client(ClientId([0; 16])), &layer, None).map_err(invalid_file)?;
                if error.code == ErrorCode::NotFound {
                    unapplied.not_enrolled.push(who.clone());
                } else {
                    shared_names.push((name.to_owned(), layer));
                }
                continue;
            }
            (Err(error), _) => return Err(invalid_file(error.message)),
        };
        policy::check_layer(&selector, &layer, before.get(&selector)).map_err(invalid_file)?;
        if policies.insert(selector, layer).is_some() {
            return Err(invalid_file("another file defines the same policy".into()));
        }
    }

    let had_client_policies = before.keys().any(|selector| matches!(selector, Selector::Client(_)));
    if !client_files.is_empty() || had_client_policies {
        let clients = names.clients().await?;
        for (name, layer) in shared_names {
            if let Some(selector) = only_namesake_with_policy(&name, clients, before, &policies) {
                policies.insert(selector, layer);
            } else {
                unapplied.ambiguous.push(format!("client:{name}"));
            }
        }
        // The file of a machine that was renamed looks like that of a future one.
        let keeps_all = !unapplied.not_enrolled.is_empty();
        for selector in keep_policies(&mut policies, before, clients, &client_files, keeps_all) {
            unapplied.kept.push(names.format(&selector).await);
        }
    }
    Ok((policies, unapplied))
}

/// The one machine of this name that has a policy, and no file under its id. A newcomer does not get its namesake's file.
fn only_namesake_with_policy(
    name: &str,
    clients: &[ClientStatus],
    before: &Policies,
    planned: &Policies,
) -> Option<Selector> {
    let mut namesakes: Vec<&ClientStatus> = clients.iter().filter(|client| client.enrollment.name == name).collect();
    if namesakes.iter().any(|client| !client.is_permanently_revoked()) {
        namesakes.retain(|client| !client.is_permanently_revoked());
    }
    let selectors = namesakes.iter().map(|client| Selector::Client(client.enrollment.client));
    let mut holders = selectors.filter(|selector| before.contains_key(selector) && !planned.contains_key(selector));
    let holder = holders.next()?;
    holders.next().is_none().then_some(holder)
}

/// Keeps the policy of each machine that got no file, if a file has its name or if `keeps_all` is set. Returns the kept
/// policies that differ from such a file.
fn keep_policies(
    planned: &mut Policies,
    before: &Policies,
    clients: &[ClientStatus],
    client_files: &BTreeMap<String, Layer>,
    keeps_all: bool,
) -> Vec<Selector> {
    let mut differing = Vec::new();
    for client in clients {
        let selector = Selector::Client(client.enrollment.client);
        let Some(layer) = before.get(&selector) else { continue };
        let file = client_files.get(&client.enrollment.name);
        let is_kept = file.is_some() || keeps_all || is_predecessor_with_data(client, clients);
        if planned.contains_key(&selector) || !is_kept {
            continue;
        }
        planned.insert(selector.clone(), layer.clone());
        if file != Some(layer) {
            differing.push(selector);
        }
    }
    differing
}

/// Whether a revoked machine with snapshots has a namesake. Deleting the namesake's file must not end its legal hold.
fn is_predecessor_with_data(client: &ClientStatus, clients: &[ClientStatus]) -> bool {
    let is_successor =
        |other: &ClientStatus| !other.is_permanently_revoked() && other.enrollment.name == client.enrollment.name;
    client.is_permanently_revoked() && client.snapshots > 0 && clients.iter().any(is_successor)
}

impl UnappliedFiles {
    /// Whether an enrolled machine's policy will still differ from the files.
    pub(super) fn leaves_drift(&self) -> bool {
        !self.kept.is_empty() || !self.ambiguous.is_empty()
    }

    pub(super) fn print_warnings(&self, dir: &Path, output: CommandOutput) {
        output.attach("not_enrolled", self.not_enrolled.clone().into());
        output.attach("ambiguous", self.ambiguous.clone().into());
        output.attach("kept", self.kept.clone().into());
        for who in &self.not_enrolled {
            output.note_verbatim(&format!(
                "Warning: {} was skipped, because no machine has that name. Apply the directory again once the \
                 machine has enrolled.",
                text::safe_path(&dir.join(policy_file_path(who)))
            ));
        }
        for who in &self.ambiguous {
            output.note_verbatim(&format!(
                "Warning: {} was skipped, because several machines have that name. Name the file after the id of one \
                 of them.",
                text::safe_path(&dir.join(policy_file_path(who)))
            ));
        }
        for who in &self.kept {
            output.note(&format!(
                "Warning: {} has no file, but its policy stays, because another file may have been written for that \
                 machine. {} writes its file, and {} removes the policy.",
                text::escape_controls(who),
                command!("nuthatch policy export"),
                command!("nuthatch policy set {} --clear", who)
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{client, layer, policies_of, revoked_client, selector};

    #[test]
    fn a_file_with_a_shared_name_goes_only_to_the_one_current_machine_with_a_policy() {
        let clients = [client(1, "desk"), client(2, "desk"), revoked_client(3, "desk"), client(4, "other")];
        let policy = layer("keep_last=5", false);
        let holder = |clients: &[ClientStatus], before: &[u8], planned: &[u8]| {
            only_namesake_with_policy("desk", clients, &policies_of(before, &policy), &policies_of(planned, &policy))
        };
        assert_eq!(holder(&clients, &[2, 3, 4], &[]), Some(selector(2)));
        assert_eq!(holder(&clients, &[1, 2], &[1]), Some(selector(2)));
        assert_eq!(holder(&clients, &[1, 2], &[]), None);
        assert_eq!(holder(&clients, &[3, 4], &[]), None);
        assert_eq!(holder(&[revoked_client(1, "desk"), revoked_client(2, "desk")], &[2], &[]), Some(selector(2)));
    }

    #[test]
    fn a_policy_stays_while_a_file_may_be_meant_for_it_or_it_holds_a_predecessors_snapshots() {
        let clients = [
            client(1, "no policy"),
            client(2, "planned"),
            client(3, "no file"),
            client(4, "same file"),
            client(5, "other file"),
            revoked_client(6, "no file"),
            ClientStatus { snapshots: 0, ..revoked_client(7, "no file") },
            revoked_client(8, "no successor"),
        ];
        let old = layer("keep_last=5", false);
        let new = layer("keep_last=1", false);
        let before = policies_of(&[2, 3, 4, 5, 6, 7, 8], &old);
        let files = [("planned", &new), ("same file", &old), ("other file", &new)];
        let files = BTreeMap::from(files.map(|(name, layer)| (name.to_owned(), layer.clone())));

        for (keeps_all, kept) in [(false, vec![4, 5, 6]), (true, vec![3, 4, 5, 6, 7, 8])] {
            let mut planned = policies_of(&[2], &new);
            let differing = keep_policies(&mut planned, &before, &clients, &files, keeps_all);

            let mut expected = policies_of(&kept, &old);
            expected.insert(selector(2), new.clone());
            assert_eq!(planned, expected);
            assert_eq!(differing, Vec::from_iter(kept.into_iter().filter(|number| *number != 4).map(selector)));
        }
    }

    #[test]
    fn only_enrolled_machines_can_drift() {
        let one = || vec!["client:desk".to_owned()];
        assert!(UnappliedFiles { kept: one(), ..Default::default() }.leaves_drift());
        assert!(UnappliedFiles { ambiguous: one(), ..Default::default() }.leaves_drift());
        assert!(!UnappliedFiles { not_enrolled: one(), ..Default::default() }.leaves_drift());
    }
}
