//! Looks up the role of the server's key, which decides the buttons and tabs that the pages show.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use axum::{
    extract::{Request, State},
    http::StatusCode,
    middleware::Next,
    response::Response,
};
use node_session::{command, error::CliError};
use protocol::{
    failure::Code,
    ids::PublicKey,
    record::{Payload, Role, Subject},
};

use super::{FleetState, SharedFleet, with_page_timeout, with_timeout};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{KeyRole, PageContext},
};

/// During an outage, the page uses the last known role after this time.
pub(super) const ROLE_TIMEOUT: Duration = Duration::from_secs(3);

impl FleetState {
    /// Asks the cluster for the role of the server's key, and updates `has_one_orchestrator` and `has_admin_key`. Fails
    /// for a service whose unencrypted key is an admin's: a service may act as an admin only while it is unlocked.
    pub(super) async fn fetch_access(&self) -> Result<KeyRole, CliError> {
        let operator = &self.session.operator;
        let keyset = match operator.keyset().await {
            Ok((_, keyset)) => keyset,
            Err(failure) if failure.code == Code::Denied && self.is_service => {
                self.has_admin_key.store(false, Relaxed);
                return Err(CliError::denied("the web service has no role in the cluster")
                    .hint(format!("An admin can give it one again with {}.", command!("nuthatch web init"))));
            }
            Err(failure) => return Err(failure.into()),
        };
        let is_admin = |key: PublicKey| keyset.admins.iter().any(|admin| admin.key == key);
        self.has_one_orchestrator.store(keyset.orchestrators.len() == 1, Relaxed);
        if self.is_service {
            self.has_admin_key.store(self.stored_admin_key().is_some_and(is_admin), Relaxed);
        }
        if is_admin(operator.key()) {
            let is_unlocked = self.locked_fleet.is_some();
            if self.is_service && !is_unlocked {
                return Err(CliError::denied("the web service refuses to work with an admin's key").hint(format!(
                    "Give it a key of its own: run {} with an empty directory.",
                    command!("nuthatch web init")
                )));
            }
            return Ok(KeyRole::Admin);
        }
        let records = operator.records(vec![Subject::Person(operator.key())]).await?;
        Ok(match records.first().map(|record| record.payload()) {
            Some(Payload::Person(person)) if person.role == Some(Role::Operator) => KeyRole::Operator,
            Some(Payload::Person(person)) if person.role == Some(Role::Viewer) => KeyRole::Viewer,
            // Owners may not read any person's record, not even their own.
            _ => KeyRole::Owner,
        })
    }

    /// The public half of the admin key in the service's directory, or `None` if its file is missing or damaged. A
    /// damaged file only keeps the service locked. The unlock page reports the damage.
    fn stored_admin_key(&self) -> Option<PublicKey> {
        self.session.home.service_key().ok()??.public().ok()
    }

    /// Asks the cluster whether the service's stored admin key is still an admin's. Fails if the service has no role.
    pub(crate) async fn check_admin_key(&self) -> Result<bool, PageError> {
        with_page_timeout(self.fetch_access()).await?;
        Ok(self.has_admin_key.load(Relaxed))
    }

    pub(super) async fn is_admin(&self) -> Result<bool, PageError> {
        Ok(with_page_timeout(self.fetch_access()).await? == KeyRole::Admin)
    }

    /// Fails unless the key is an admin's, and names `command` as the way to do `action`. The orchestrators would
    /// refuse too, but only at some step of the action, and less plainly.
    pub(super) async fn require_admin(&self, action: &str, command: &str) -> Result<(), PageError> {
        self.require_admin_for(action, &CommandLine::new(command)).await
    }

    /// Fails unless the key is an admin's. The refusal names `action` and shows `command` with its arguments.
    pub(super) async fn require_admin_for(&self, action: &str, command: &CommandLine) -> Result<(), PageError> {
        if self.is_admin().await? {
            return Ok(());
        }
        // The service replaces this refusal by the unlock form wherever unlocking helps.
        if self.has_admin_key.load(Relaxed) {
            let refusal = CliError::denied(format!("the web service cannot {action}, even when it is unlocked"));
            return Err(refusal.hint(format!("Do it in a terminal, with `{}`.", command.text())).into());
        }
        let hint = format!("An admin can do it with `{}`.", command.text());
        Err(CliError::denied(format!("only admins can {action}")).hint(hint).into())
    }
}

/// The middleware around the fleet's routes. A role can change while the server runs.
pub(super) async fn refresh_access(
    State(fleet): SharedFleet,
    page: PageContext,
    request: Request,
    next: Next,
) -> Result<Response, PageError> {
    match with_timeout(ROLE_TIMEOUT, Box::pin(fleet.fetch_access())).await {
        Ok(access) => page.set_access(access),
        Err(error) if error.status == StatusCode::FORBIDDEN => return Err(error),
        // The page itself reports the outage.
        Err(_) => {}
    }
    page.set_has_one_orchestrator(fleet.has_one_orchestrator.load(Relaxed));
    Ok(next.run(request).await)
}
