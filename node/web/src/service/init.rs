//! Prepares the service's directory, and gives its key a role in the cluster.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
};

use env::Disk as _;
use node_host::{DataDir, passphrase::Passphrase};
use node_session::{command, error::CliError, home::OperatorHome, session::OperatorSession, sheet::ClusterSheet};
use protocol::{
    crypto::sign::Signer,
    ids::PublicKey,
    record::{Admin, Payload, Person, Role, ServedPage, Subject},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    admin_key::{self, AdminGrant, AdminKeyPlan},
    certificate, household,
    login_file::LoginFile,
    settings::{self, WebServiceSettings},
};

/// The directory that the systemd unit serves.
pub const SYSTEM_DIRECTORY: &str = "/var/lib/nuthatch-web";
const UNIT: &str = "nuthatch-web";
/// The name of the first service in `person list`.
const PERSON_NAME: &str = "web";
/// Nobody would remember to renew the role of a service. `person remove` ends it sooner.
const ROLE_SECS: u64 = 3650 * 86_400;

/// A service to create, or the new settings of one that exists.
pub struct NewWebService {
    /// The service's directory.
    pub directory: PathBuf,
    /// Its addresses.
    pub settings: WebServiceSettings,
    /// Whether it has the operator's role instead of the viewer's. `None` keeps the role that it has.
    pub may_order: Option<bool>,
    /// The secrets for the role admin, which is the operator's role with an admin key under a passphrase.
    pub admin_grant: Option<AdminGrant>,
    /// `None` keeps the password and the sessions.
    pub password: Option<Passphrase>,
    /// The files of a certificate and of its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// Whether the password also unlocks. `false` leaves a household's service one, as long as it keeps its admin key.
    pub is_household: bool,
}

/// A service that is ready to run.
#[derive(Serialize, JsonSchema)]
pub struct PreparedService {
    url: String,
    listen: String,
    dir: PathBuf,
    /// Its name in `person list`.
    name: String,
    role: String,
    /// The name of its admin key in `admin list` and in the audit log.
    admin: Option<String>,
    /// The SHA-256 fingerprint of a self-signed certificate.
    fingerprint: Option<String>,
    /// Whether systemd has started it.
    service: bool,
    /// Whether one password signs in and unlocks.
    household: bool,
    /// The admin keys of other services.
    #[serde(skip)]
    other_admins: Vec<String>,
}

impl NewWebService {
    /// A household's service. It gets a new admin key under `password`, which replaces any that it has.
    pub fn household(directory: PathBuf, settings: WebServiceSettings, password: Passphrase, root: Passphrase) -> Self {
        Self {
            directory,
            settings,
            may_order: Some(true),
            admin_grant: Some(AdminGrant { root_passphrase: root, unlock_passphrase: Some(password.clone()) }),
            password: Some(password),
            certificate: None,
            is_household: true,
        }
    }

    /// Refuses a directory with other files, such as an admin's or a client's keys, and unsafe settings.
    pub fn check(&self) -> Result<(), CliError> {
        let has_files = self.directory.read_dir().is_ok_and(|mut entries| entries.next().is_some());
        if has_files && !self.directory.join(settings::FILE).exists() {
            return Err(CliError::usage(format!("{} has other files", self.directory.display()))
                .hint("The service must not be able to read other keys. Give it an empty directory with --dir."));
        }
        if self.certificate.is_some() && !self.settings.uses_tls() {
            return Err(CliError::usage("--certificate needs an https address, and cannot be used behind a proxy"));
        }
        if self.settings.proxy_login && (self.is_household || household::is_household(&self.directory)) {
            return Err(CliError::usage("a proxy must not know a household's password, which also unlocks the page")
                .hint("Set up a service with --role instead, in an empty directory that you name with --dir."));
        }
        self.settings.check()
    }

    /// Refuses settings that cannot have the role admin. Call it before asking for that role's secrets.
    pub fn check_for_admin(&self) -> Result<(), CliError> {
        self.settings.check_for_unlocking()
    }

    /// The service's directory, if it exists already.
    fn existing_home(&self) -> Result<Option<OperatorHome>, CliError> {
        if !self.directory.join(settings::FILE).exists() {
            return Ok(None);
        }
        Ok(Some(OperatorHome::on_disk(Arc::new(super::open_directory(&self.directory)?))))
    }

    /// The admin key that the cluster lists under the name which the service has, or will get.
    pub(super) async fn listed_admin_key(&self, session: &OperatorSession) -> Result<Option<Admin>, CliError> {
        let stored = self.existing_home()?.and_then(|service| service.admin_key_and_cluster().ok());
        let key = stored.map(|(seed, _)| Signer::from_seed(&seed).public());
        let people = session.operator.people().await?;
        let (_, keyset) = session.operator.keyset().await?;
        Ok(service_person_name(&people, key).and_then(|name| admin_key::find_in_keyset(&keyset, &name).cloned()))
    }

    /// Decides what becomes of the admin key, and checks its secrets.
    async fn plan_admin_key(&self, session: &OperatorSession) -> Result<AdminKeyPlan, CliError> {
        let grant = self.admin_grant.as_ref();
        let service = self.existing_home()?;
        if let Some(grant) = grant {
            // A household's one password both signs in and unlocks.
            let distinct_password = if self.is_household { None } else { self.password.as_ref() };
            grant.check(distinct_password)?;
        }
        // If the password stays, only its stored hash can show whether the new passphrase equals it.
        if let Some(unlock) = grant.and_then(|grant| grant.unlock_passphrase.as_ref())
            && self.password.is_none()
        {
            let logins = LoginFile::new(super::open_directory(&self.directory)?, &self.directory);
            if logins.read()?.password.matches(unlock)? {
                return Err(admin_key::same_as_password_error());
            }
        }
        let Some(key) = self.listed_admin_key(session).await? else {
            return AdminKeyPlan::for_first_key(&session.home, grant);
        };

        if grant.is_none() && self.may_order.is_some() {
            return Err(CliError::invalid("the service has an admin key, so it cannot get a lesser role")
                .hint(format!("First withdraw that key with {}.", admin_key::removal_command(&key.name))));
        }
        self.check_for_admin()?;
        if self.is_household {
            return AdminKeyPlan::replace(key, &session.home, grant);
        }
        if self.password.is_some() && household::is_household(&self.directory) {
            return Err(CliError::usage("the password of a household's page also protects its admin key")
                .hint(format!("Change both with {}.", command!("nuthatch web password"))));
        }
        if let Some((service, password)) = service.as_ref().zip(self.password.as_ref()) {
            admin_key::check_password(service, password)?;
        }
        AdminKeyPlan::keep(&key, &session.home, service.as_ref(), grant)
    }

    /// Writes the directory, grants the role, and starts the systemd unit if that serves this directory.
    pub async fn prepare(&self, admin: &OperatorSession) -> Result<PreparedService, CliError> {
        let directory = &self.directory;
        let settings = &self.settings;
        let env = admin.env();
        let tls = match &self.certificate {
            Some((chain, key)) => Some(certificate::read_given(chain, key)?),
            None if settings.uses_tls() => {
                certificate::self_sign_unless_present(directory, settings.url.certificate_name())?
            }
            None => None,
        };
        let (_, keyset) = admin.operator.keyset().await?;
        let is_admin = |key: PublicKey| keyset.admins.iter().any(|admin| admin.key == key);
        if !is_admin(admin.operator.key()) {
            return Err(CliError::denied("only an administrator can set up the web service"));
        }
        let plan = Box::pin(self.plan_admin_key(admin)).await?;

        let unwritable = |error: std::io::Error| CliError::file("write to", directory, &error);
        let disk = DataDir::open(directory).map_err(unwritable)?;
        // This file comes first, because it lets a repeated command recognize the directory.
        disk.replace(settings::FILE, settings.to_toml().as_bytes()).map_err(unwritable)?;
        if let Some(tls) = tls {
            disk.replace(certificate::FILE, tls.as_bytes()).map_err(unwritable)?;
        }
        let home = OperatorHome::on_disk(Arc::new(disk));
        home.make_private(directory)?;
        let key = Signer::from_seed(&*home.create_admin_key(PERSON_NAME, &*env.rng)?).public();
        if is_admin(key) {
            return Err(CliError::invalid(format!("the key in {} is an admin's", directory.display()))
                .hint("The service needs a key of its own. Give it an empty directory with --dir."));
        }
        home.save_cluster(&admin.home.admin_key_and_cluster()?.1.name, &admin.operator.trust())?;
        ClusterSheet::inform_service(admin, directory).await?;
        let person = self.grant_role(admin, key).await?;
        if let Some(password) = &self.password {
            let logins = LoginFile::new(DataDir::open(directory).map_err(unwritable)?, directory);
            logins.set_password(&*env.clock, password).await?;
        }
        let keeps_key = matches!(plan, AdminKeyPlan::Keep { .. });
        let admin_name = Box::pin(plan.apply(admin, &home, &person.name)).await?;
        let household = self.is_household || (keeps_key && household::is_household(directory));
        let disk = DataDir::open(directory).map_err(unwritable)?;
        let marked =
            if household { disk.replace(household::MARKER_FILE, b"") } else { disk.remove(household::MARKER_FILE) };
        marked.map_err(unwritable)?;
        Ok(PreparedService {
            url: settings.url.to_string(),
            listen: settings.socket().to_string(),
            dir: directory.clone(),
            role: if admin_name.is_some() { "admin".into() } else { node_admin::person::role_text(&person) },
            admin: admin_name,
            household,
            other_admins: admin_key::of_other_services(&keyset, &person.name),
            name: person.name,
            fingerprint: if settings.uses_tls() { certificate::fingerprint(directory) } else { None },
            service: directory == Path::new(SYSTEM_DIRECTORY) && start_unit().await?,
        })
    }

    /// Gives the service's key the operator's or the viewer's role. Without `may_order`, it keeps the role that the
    /// cluster lists, because a compromised service could change its own files.
    async fn grant_role(&self, session: &OperatorSession, key: PublicKey) -> Result<Person, CliError> {
        let people = session.operator.people().await?;
        let present = people.iter().find(|person| person.key == key);
        let had_role = !session.operator.records(vec![Subject::Person(key)]).await?.is_empty();
        let was_removed = had_role && present.is_none();
        if was_removed && self.may_order.is_none() {
            return Err(CliError::invalid("the role of this service was removed")
                .hint("To give it back, add --role. If its key may have been stolen, delete its directory first."));
        }
        let name = service_person_name(&people, Some(key)).unwrap_or_else(|| format!("{PERSON_NAME}-{}", key.short()));
        let may_order = self.may_order.unwrap_or(present.is_some_and(|person| person.role == Some(Role::Operator)));
        let role = Some(if may_order { Role::Operator } else { Role::Viewer });
        let expires = session.env().clock.now().plus_secs(ROLE_SECS);
        let needs_sudo = self.directory == Path::new(SYSTEM_DIRECTORY);
        let page = ServedPage { url: self.settings.url.to_string(), needs_sudo };
        let person = Person { key, name, role, expires, page: Some(page), more: Default::default() };
        session.operator.submit(vec![Payload::Person(person.clone())]).await?;
        Ok(person)
    }
}

/// The name that a service with this key has, or else the usual name `web`. Returns `None` if another key has that
/// name.
fn service_person_name(people: &[Person], key: Option<PublicKey>) -> Option<String> {
    match people.iter().find(|person| Some(person.key) == key) {
        Some(person) => Some(person.name.clone()),
        None => people.iter().all(|person| person.name != PERSON_NAME).then(|| PERSON_NAME.to_owned()),
    }
}

/// Enables and restarts the unit. Returns false if systemd does not run or lacks the unit.
async fn start_unit() -> Result<bool, CliError> {
    let systemctl = async |verb: &str| {
        let finished = tokio::process::Command::new("systemctl").args([verb, UNIT]).stdin(Stdio::null()).output().await;
        finished.is_ok_and(|finished| finished.status.success())
    };
    if !Path::new("/run/systemd/system").is_dir() || !systemctl("cat").await {
        return Ok(false);
    }
    if systemctl("enable").await && systemctl("restart").await {
        return Ok(true);
    }
    Err(CliError::internal("the web service is set up, but systemd cannot start it")
        .hint(format!("`systemctl status {UNIT}` says why.")))
}

impl PreparedService {
    /// Explains how to reach the service.
    pub fn text(&self) -> String {
        let Self { url, listen, name, role, .. } = self;
        let mut text = format!("The page is set up at {url}, and listens on TCP {listen}.\n");
        text += &match &self.admin {
            Some(_) if self.household => "Your password signs a browser in, and unlocks it for changes.\n".into(),
            Some(admin) => format!(
                "The unlock passphrase makes a browser an admin for up to an hour. The audit log names it {admin:?}.\n\
                 To withdraw that key, run {}.\n",
                admin_key::removal_command(admin)
            ),
            None => {
                format!("It has the role {role}, under the name {name:?} in {}.\n", command!("nuthatch person list"))
            }
        };
        for other in &self.other_admins {
            let removal = admin_key::removal_command(other);
            text += &format!("Another service has the admin key {other:?}. If that service is gone, run {removal}.\n");
        }
        if let Some(fingerprint) = &self.fingerprint {
            text += &format!(
                "Browsers warn about its self-signed certificate. Compare the SHA-256 fingerprint:\n  {fingerprint}\n"
            );
        }
        if self.service {
            format!("{text}It runs as the systemd service {UNIT}, and starts at boot.")
        } else {
            let serve = command!("nuthatch web serve --dir {}", self.dir.display()).as_written().line();
            format!("{text}Start or restart it with:\n  {serve}")
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::time::UnixMillis;

    use super::*;

    #[test]
    fn a_service_never_takes_the_name_of_another_key() {
        let key = |number: u8| PublicKey([number; 32]);
        let person = |number: u8, name: &str| Person {
            key: key(number),
            name: name.into(),
            role: Some(Role::Viewer),
            expires: UnixMillis(0),
            page: None,
            more: Default::default(),
        };
        let people = [person(1, "ada"), person(2, "web"), person(3, "web-03")];
        assert_eq!(service_person_name(&people, Some(key(3))).as_deref(), Some("web-03"));
        assert_eq!(service_person_name(&people, Some(key(4))), None);
        assert_eq!(service_person_name(&people, None), None);
        assert_eq!(service_person_name(&people[..1], Some(key(4))).as_deref(), Some("web"));
    }
}
