//! The policy field `server_grant`, by which a cluster remembers its server's own client and the page's folders.
//!
//! Invariant: the field grants nothing. Any admin can change it, so a rebuild shows both facts to root before it acts.

use std::path::PathBuf;

use control::policy::Policies;
use node_session::{error::CliError, session::OperatorSession};
use protocol::{
    ids::ClientId,
    record::{Layer, Selector, Setting, Value},
};

use super::amendment::PendingAmendment;

const FIELD: &str = "server_grant";

/// The server's client with the recorded folders, if exactly one client has the field.
pub fn find(policies: &Policies) -> Option<(ClientId, Vec<PathBuf>)> {
    let mut marked = policies.iter().filter_map(|(selector, layer)| {
        let Selector::Client(client) = selector else { return None };
        let Value::List { add, .. } = &layer.settings.get(FIELD)?.value else { return None };
        Some((*client, add.iter().map(PathBuf::from).collect()))
    });
    marked.next().filter(|_| marked.next().is_none())
}

/// Sets the field in the layer of the server's client.
pub fn set(layer: &mut Layer, folders: &[PathBuf]) {
    let mut add: Vec<String> = folders.iter().map(|folder| folder.display().to_string()).collect();
    add.sort();
    add.dedup();
    let value = Value::List { replace: true, remove: Vec::new(), add };
    layer.settings.insert(FIELD.into(), Setting { value, fixed: false });
}

/// Records that `server`, and no other client, is the server's.
#[env::boxed]
pub async fn record(session: &OperatorSession, server: ClientId, folders: &[PathBuf]) -> Result<(), CliError> {
    let change = |before: &Policies| {
        let mut after = before.clone();
        after.retain(|_, layer| layer.settings.remove(FIELD).is_none() || *layer != Layer::default());
        set(after.entry(Selector::Client(server)).or_default(), folders);
        Ok(after)
    };
    let amendment = PendingAmendment::new(session, "the server's own folders", false).await?;
    // No machine acts on the field, so the change has no consequences to show.
    Ok(amendment.apply(&change).await.map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_grant_marks_the_server_and_two_marks_name_none() {
        let [nas, desk] = [ClientId([1; 16]), ClientId([2; 16])];
        let mut policies = Policies::from([(Selector::Client(desk), Layer::default())]);
        assert_eq!(find(&policies), None);
        set(policies.entry(Selector::Client(nas)).or_default(), &[]);
        assert_eq!(find(&policies), Some((nas, Vec::new())));
        set(policies.entry(Selector::Client(desk)).or_default(), &["/home".into()]);
        assert_eq!(find(&policies), None);
    }
}
