//! The admin keys that a rebuild removes, because a thief of the lost server would have them.
//!
//! The cluster does not know on which machine a key is, so all go that the person does not name.

use actors_net::identity::NodeIdentity;
use actors_operator::RecoveredCluster;
use env::Env;
use node_host::text::escape_controls;
use node_session::{command, error::CliError, home::OperatorHome};
use protocol::record::Admin;

/// The admins other than the `kept` ones. There are none if this directory has an admin's key, and so was not lost.
pub fn admins_to_remove(env: &Env, remains: &RecoveredCluster, kept: &[String]) -> Result<Vec<Admin>, CliError> {
    let admins = &remains.keyset.1.admins;
    if let Some(unknown) = kept.iter().find(|name| admins.iter().all(|admin| admin.name != **name)) {
        return Err(CliError::not_found(format!("the cluster has no admin {unknown:?}"))
            .hint(format!("Its admins are {}.", names(admins))));
    }
    let own_key =
        OperatorHome::of(env).admin_key_and_cluster().ok().map(|(seed, _)| NodeIdentity::of_operator(*seed).key());
    if admins.iter().any(|admin| Some(admin.key) == own_key) {
        return Ok(Vec::new());
    }
    Ok(admins.iter().filter(|admin| !kept.contains(&admin.name)).cloned().collect())
}

/// The step for the preview.
pub fn preview_line(remains: &RecoveredCluster) -> Option<String> {
    let names = names(&remains.removed_admins);
    (!names.is_empty()).then(|| {
        format!("remove the keys of the pages, and of the admins {names}; --keep-admin spares one that was on another machine")
    })
}

/// Says whose keys are gone, and what a thief of the lost server still has.
pub fn closing_note(remains: &RecoveredCluster) -> String {
    let mut note = "Note:".to_owned();
    if !remains.removed_admins.is_empty() {
        let add = command!("nuthatch admin add");
        note += &format!(" The admins {} are removed; {add} lets one back in.", names(&remains.removed_admins));
    }
    let mut kept = remains.keyset.1.admins.clone();
    kept.retain(|admin| !remains.removed_admins.contains(admin));
    if !kept.is_empty() {
        let remove = command!("nuthatch admin remove");
        note += &format!(
            " The keys of {} still work. If one was on a stolen machine, end that with {remove}.",
            names(&kept)
        );
    }
    format!(
        "{note} If the lost server may be in other hands, run {} for each domain, and replace the credential of each \
         bucket with {}.",
        command!("nuthatch domain rotate DOMAIN --yes"),
        command!("nuthatch storage add --adopt")
    )
}

fn names(admins: &[Admin]) -> String {
    admins.iter().map(|admin| escape_controls(&admin.name)).collect::<Vec<_>>().join(", ")
}
