//! Gives a service its admin key, or confirms the one that it has.
//!
//! Invariant: only a key that was just created becomes an admin. A compromised service could have put any key into its
//! directory, so the cluster says which key it has.

use std::path::Path;

use node_host::passphrase::Passphrase;
use node_session::{
    advice::Command,
    command,
    error::CliError,
    home::{Home, KeyKind},
    session::{OperatorSession, again},
};
use protocol::{
    crypto::sign::Signer,
    record::{Admin, Keyset},
};

use super::login_file::new_secret;

/// The secrets that the role admin needs.
pub struct AdminGrant {
    /// The passphrase of the root key, which signs the list of admins.
    pub root: Passphrase,
    /// The passphrase that unlocks the service. `None` keeps the key that it has.
    pub unlock: Option<Passphrase>,
}

/// Reads a new unlock passphrase from a file, or asks for it twice. `flag` is the option that names the file.
pub fn new_unlock_passphrase(file: Option<&Path>, flag: &str) -> Result<Passphrase, CliError> {
    new_secret(file, "unlock passphrase", flag)
}

impl AdminGrant {
    /// Refuses an unlock passphrase that would reveal the root key's, or that everyone who signs in knows.
    pub fn check(&self, password: Option<&Passphrase>) -> Result<(), CliError> {
        let Some(unlock) = &self.unlock else { return Ok(()) };
        if unlock.as_str() == self.root.as_str() {
            return Err(CliError::usage("the unlock passphrase is the same as the root key's")
                .hint("Choose another, because the service must never learn that one."));
        }
        if password.is_some_and(|password| password.as_str() == unlock.as_str()) {
            return Err(same_as_password());
        }
        Ok(())
    }
}

pub(super) fn same_as_password() -> CliError {
    CliError::usage("the password and the unlock passphrase are the same")
        .hint("Choose another, or everyone who can sign in can unlock the page.")
}

/// Refuses a new password that opens the service's admin key.
pub(super) fn check_password(service: &Home, password: &Passphrase) -> Result<(), CliError> {
    // A damaged key file must not prevent a change of the password.
    let file = service.service_key().ok().flatten();
    if file.is_some_and(|file| file.open(KeyKind::Service, password).is_ok()) {
        return Err(same_as_password());
    }
    Ok(())
}

/// The name of a service's admin key in `admin list` and in the audit log. `person_name` is the name of its other key.
fn name_of(person_name: &str) -> String {
    format!("{person_name}-admin")
}

/// The admin keys of other services, which may be gone.
pub(super) fn of_other_services(keyset: &Keyset, person_name: &str) -> Vec<String> {
    let names = keyset.admins.iter().map(|admin| admin.name.clone());
    names.filter(|name| name.starts_with("web-") && name.ends_with("-admin") && *name != name_of(person_name)).collect()
}

/// The command that withdraws a service's admin key.
pub(super) fn removal(name: &str) -> Command {
    command!("nuthatch admin remove {} --yes", name)
}

/// The admin key that the cluster lists for the service whose other key is named `person_name`.
pub(super) fn listed<'a>(keyset: &'a Keyset, person_name: &str) -> Option<&'a Admin> {
    keyset.admins.iter().find(|admin| admin.name == name_of(person_name))
}

/// The change to a service's admin key. Making it writes nothing.
pub(super) enum Plan {
    /// The service has no admin key, and gets none.
    Without,
    /// It keeps this key. With the root key, an interrupted grant is completed.
    Keep { key: Admin, root: Option<Signer> },
    /// It gets a new key, after the one that is `replaced` has been withdrawn.
    Create { unlock: Passphrase, root: Signer, replaced: Option<Admin> },
}

impl Plan {
    /// The plan for a service that has no admin key.
    pub(super) fn first(admin_home: &Home, grant: Option<&AdminGrant>) -> Result<Self, CliError> {
        let Some(grant) = grant else { return Ok(Self::Without) };
        let unlock = grant.unlock.clone();
        let unlock = unlock.ok_or_else(|| CliError::usage("the service's admin key needs an unlock passphrase"))?;
        Ok(Self::Create { unlock, root: admin_home.open_root_key(&grant.root)?, replaced: None })
    }

    /// The plan for a service whose key gets a new passphrase. The old one may be forgotten or stolen.
    pub(super) fn replace(key: Admin, admin_home: &Home, grant: Option<&AdminGrant>) -> Result<Self, CliError> {
        let mut plan = Self::first(admin_home, grant)?;
        if let Self::Create { replaced, .. } = &mut plan {
            *replaced = Some(key);
        }
        Ok(plan)
    }

    /// The plan for a service whose key the cluster lists.
    pub(super) fn keep(
        key: &Admin,
        admin_home: &Home,
        service: Option<&Home>,
        grant: Option<&AdminGrant>,
    ) -> Result<Self, CliError> {
        let replace_hint =
            format!("To replace it, run {}, and then this command with --role admin.", removal(&key.name));
        let file = service.and_then(|service| service.service_key().ok().flatten());
        let Some(file) = file.filter(|file| file.public().is_ok_and(|public| public == key.key)) else {
            return Err(CliError::invalid("the service's admin key is missing from its directory").hint(replace_hint));
        };
        let unlock = grant.and_then(|grant| grant.unlock.as_ref());
        if unlock.is_some_and(|unlock| file.open(KeyKind::Service, unlock).is_err()) {
            return Err(CliError::invalid("the service has an admin key with another passphrase").hint(replace_hint));
        }
        let root = grant.map(|grant| admin_home.open_root_key(&grant.root)).transpose()?;
        Ok(Self::Keep { key: key.clone(), root })
    }

    /// Carries the plan out, and returns the name of the service's admin key if it has one.
    pub(super) async fn apply(
        self,
        session: &OperatorSession,
        service: &Home,
        person_name: &str,
    ) -> Result<Option<String>, CliError> {
        let (key, root) = match self {
            Self::Without => {
                service.remove_service_key()?;
                return Ok(None);
            }
            Self::Keep { key, root: None } => return Ok(Some(key.name)),
            Self::Keep { key, root: Some(root) } => (key, root),
            Self::Create { unlock, root, replaced } => {
                if let Some(replaced) = replaced {
                    let _guard = session.home.lock()?;
                    let leaving = session.operator.leaving(&replaced).await?;
                    leaving.remove(&Default::default(), &root).await.map_err(again)?;
                }
                let public = service.replace_service_key(&unlock, &*session.env().rng)?;
                (Admin::new(name_of(person_name), public), root)
            }
        };
        let _guard = session.home.lock()?;
        let changed = session.operator.add_admin(key, &root).await.map_err(again)?;
        Ok(Some(changed.admin.name))
    }
}
