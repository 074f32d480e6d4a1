//! Gives a service its admin key, or confirms the one that it has.
//!
//! Invariant: only a key that was just created becomes an admin. A compromised service could have put any key into its
//! directory, so the cluster says which key it has.

use std::path::Path;

use node_host::passphrase::Passphrase;
use node_session::{
    advice::AdvisedCommand,
    command,
    error::CliError,
    home::{KeyKind, OperatorHome},
    session::{OperatorSession, resumable_error},
};
use protocol::{
    crypto::sign::Signer,
    record::{Admin, Keyset},
};

use super::login_file::read_new_secret;

/// The secrets that the role admin needs.
pub struct AdminGrant {
    /// The passphrase of the root key, which signs the list of admins.
    pub root_passphrase: Passphrase,
    /// The passphrase that unlocks the service. `None` keeps the key that it has.
    pub unlock_passphrase: Option<Passphrase>,
}

/// Reads a new unlock passphrase from a file, or asks for it twice. `flag` is the option that names the file.
pub fn new_unlock_passphrase(file: Option<&Path>, flag: &str) -> Result<Passphrase, CliError> {
    read_new_secret(file, "unlock passphrase", flag)
}

impl AdminGrant {
    /// Refuses an unlock passphrase that would reveal the root key's, or that everyone who signs in knows.
    pub fn check(&self, password: Option<&Passphrase>) -> Result<(), CliError> {
        let Some(unlock) = &self.unlock_passphrase else { return Ok(()) };
        if unlock.as_str() == self.root_passphrase.as_str() {
            return Err(CliError::usage("the unlock passphrase is the same as the root key's")
                .hint("Choose another, because the service must never learn that one."));
        }
        if password.is_some_and(|password| password.as_str() == unlock.as_str()) {
            return Err(same_as_password_error());
        }
        Ok(())
    }
}

pub(super) fn same_as_password_error() -> CliError {
    CliError::usage("the password and the unlock passphrase are the same")
        .hint("Choose another, or everyone who can sign in can unlock the page.")
}

/// Refuses a new password that opens the service's admin key.
pub(super) fn check_password(service: &OperatorHome, password: &Passphrase) -> Result<(), CliError> {
    // A damaged key file must not prevent a change of the password.
    let file = service.service_key().ok().flatten();
    if file.is_some_and(|file| file.decrypt(KeyKind::Service, password).is_ok()) {
        return Err(same_as_password_error());
    }
    Ok(())
}

/// The name of a service's admin key in `admin list` and in the audit log. `person_name` is the name of its other key.
fn admin_key_name(person_name: &str) -> String {
    format!("{person_name}-admin")
}

/// The admin keys of other services, which may be gone.
pub(super) fn of_other_services(keyset: &Keyset, person_name: &str) -> Vec<String> {
    let names = keyset.admins.iter().map(|admin| admin.name.clone());
    names
        .filter(|name| name.starts_with("web-") && name.ends_with("-admin") && *name != admin_key_name(person_name))
        .collect()
}

/// The command that withdraws a service's admin key.
pub(super) fn removal_command(name: &str) -> AdvisedCommand {
    command!("nuthatch admin remove {} --yes", name)
}

/// The admin key that the cluster lists for the service whose other key is named `person_name`.
pub(super) fn find_in_keyset<'a>(keyset: &'a Keyset, person_name: &str) -> Option<&'a Admin> {
    keyset.admins.iter().find(|admin| admin.name == admin_key_name(person_name))
}

/// The change to a service's admin key. Making it writes nothing.
pub(super) enum AdminKeyPlan {
    /// The service has no admin key, and gets none.
    NoKey,
    /// It keeps this key. With the root key, an interrupted grant is completed.
    Keep { key: Admin, root: Option<Signer> },
    /// It gets a new key, after the one that is `replaced` has been withdrawn.
    Create { unlock: Passphrase, root: Signer, replaced: Option<Admin> },
}

impl AdminKeyPlan {
    /// The plan for a service that has no admin key.
    pub(super) fn for_first_key(admin_home: &OperatorHome, grant: Option<&AdminGrant>) -> Result<Self, CliError> {
        let Some(grant) = grant else { return Ok(Self::NoKey) };
        let unlock = grant.unlock_passphrase.clone();
        let unlock = unlock.ok_or_else(|| CliError::usage("the service's admin key needs an unlock passphrase"))?;
        Ok(Self::Create { unlock, root: admin_home.open_root_key(&grant.root_passphrase)?, replaced: None })
    }

    /// The plan for a service whose key gets a new passphrase. The old one may be forgotten or stolen.
    pub(super) fn replace(key: Admin, admin_home: &OperatorHome, grant: Option<&AdminGrant>) -> Result<Self, CliError> {
        let mut plan = Self::for_first_key(admin_home, grant)?;
        if let Self::Create { replaced, .. } = &mut plan {
            *replaced = Some(key);
        }
        Ok(plan)
    }

    /// The plan for a service whose key the cluster lists.
    pub(super) fn keep(
        key: &Admin,
        admin_home: &OperatorHome,
        service: Option<&OperatorHome>,
        grant: Option<&AdminGrant>,
    ) -> Result<Self, CliError> {
        let replace_hint =
            format!("To replace it, run {}, and then this command with --role admin.", removal_command(&key.name));
        let file = service.and_then(|service| service.service_key().ok().flatten());
        let Some(file) = file.filter(|file| file.public().is_ok_and(|public| public == key.key)) else {
            return Err(CliError::invalid("the service's admin key is missing from its directory").hint(replace_hint));
        };
        let unlock = grant.and_then(|grant| grant.unlock_passphrase.as_ref());
        if unlock.is_some_and(|unlock| file.decrypt(KeyKind::Service, unlock).is_err()) {
            return Err(CliError::invalid("the service has an admin key with another passphrase").hint(replace_hint));
        }
        let root = grant.map(|grant| admin_home.open_root_key(&grant.root_passphrase)).transpose()?;
        Ok(Self::Keep { key: key.clone(), root })
    }

    /// Carries the plan out, and returns the name of the service's admin key if it has one.
    pub(super) async fn apply(
        self,
        session: &OperatorSession,
        service: &OperatorHome,
        person_name: &str,
    ) -> Result<Option<String>, CliError> {
        let (key, root) = match self {
            Self::NoKey => {
                service.remove_service_key()?;
                return Ok(None);
            }
            Self::Keep { key, root: None } => return Ok(Some(key.name)),
            Self::Keep { key, root: Some(root) } => (key, root),
            Self::Create { unlock, root, replaced } => {
                if let Some(replaced) = replaced {
                    let _guard = session.home.lock()?;
                    let leaving = session.operator.plan_admin_removal(&replaced).await?;
                    leaving.remove(&Default::default(), &root).await.map_err(resumable_error)?;
                }
                let public = service.replace_service_key(&unlock, &*session.env().rng)?;
                (Admin::new(admin_key_name(person_name), public), root)
            }
        };
        let _guard = session.home.lock()?;
        let changed = session.operator.add_admin(key, &root).await.map_err(resumable_error)?;
        Ok(Some(changed.admin.name))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use node_host::{DataDir, OsRandom};
    use protocol::ids::PublicKey;

    use super::*;

    #[test]
    fn the_unlock_passphrase_differs_from_the_password_and_from_that_of_the_root_key() {
        for (unlock, password, is_accepted) in [
            ("unlock", Some("password"), true),
            ("unlock", None, true),
            ("password", Some("password"), false),
            ("root", Some("password"), false),
            ("root", None, false),
        ] {
            let grant = AdminGrant {
                root_passphrase: Passphrase::new("root"),
                unlock_passphrase: Some(Passphrase::new(unlock)),
            };
            assert_eq!(
                grant.check(password.map(Passphrase::new).as_ref()).is_ok(),
                is_accepted,
                "{unlock} {password:?}"
            );
        }
    }

    #[test]
    fn a_service_keeps_only_the_key_that_the_cluster_lists() {
        let directory = tempfile::tempdir().unwrap();
        let service = OperatorHome::on_disk(Arc::new(DataDir::open(directory.path()).unwrap()));
        let keeps = |listed: PublicKey| {
            AdminKeyPlan::keep(&Admin::new("web-admin", listed), &service, Some(&service), None).is_ok()
        };
        let other_key = PublicKey([1; 32]);
        assert!(!keeps(other_key));

        let stored_key = service.replace_service_key(&Passphrase::new("unlock"), &OsRandom).unwrap();
        assert!(keeps(stored_key));
        assert!(!keeps(other_key));
    }
}
