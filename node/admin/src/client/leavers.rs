//! Selects the machines that were revoked long enough ago for their snapshots to be forgotten.

use std::time::Duration;

use control::policy::{Policies, PolicyLayers};
use node_host::human;
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{replicated::Enrollment, wire::ClientStatus};

/// The revoked machines that still have snapshots.
#[derive(Default)]
pub struct RevokedMachines {
    /// Those that are due.
    pub due: Vec<ClientStatus>,
    /// A sentence about each one that is left out although it may be due.
    pub warnings: Vec<String>,
}

impl RevokedMachines {
    /// Finds those that were permanently revoked at least `min_age` ago.
    #[env::boxed]
    pub async fn find(session: &OperatorSession, min_age: Duration) -> Result<Self, CliError> {
        let clients = session.operator.clients().await?;
        let revocation_times = session.operator.revocation_times().await?;
        let (_, policies) = session.operator.policies().await?;
        let now = session.env().clock.now();

        let mut leavers = Self::default();
        for client in clients.iter().filter(|client| client.is_permanently_revoked() && client.snapshots > 0) {
            let Enrollment { name, client: id, .. } = &client.enrollment;
            let Some(revoked_at) = revocation_times.get(id) else {
                leavers.warnings.push(format!(
                    "It is not known when {name:?} was revoked, so its snapshots stay. To forget them, run {}.",
                    command!("nuthatch snapshot forget --client {} --all", id.short())
                ));
                continue;
            };
            // A later snapshot shows that the clock of the revoking admin was behind.
            let revoked_at = client.newest.unwrap_or_default().max(*revoked_at);
            let elapsed = Duration::from_millis(now.0.saturating_sub(revoked_at.0));
            if elapsed < min_age {
                continue;
            }
            // An admin who puts a leaver's name under a hold reaches the successor that has taken that name.
            let namesakes = clients.iter().filter(|other| other.enrollment.name == *name);
            let hold = namesakes.filter_map(|other| legal_hold(&policies, &other.enrollment)).max();
            if let Some(hold) = hold.filter(|hold| elapsed < *hold) {
                let until = human::date(revoked_at.plus_secs(hold.as_secs()));
                leavers.warnings.push(format!("A fixed keep_within keeps the snapshots of {name:?} until {until}."));
            } else {
                leavers.due.push(client.clone());
            }
        }
        Ok(leavers)
    }
}

/// The machine's `keep_within`, if a policy has fixed it. A nightly command must not undo such a legal hold.
fn legal_hold(policies: &Policies, enrollment: &Enrollment) -> Option<Duration> {
    let resolved = PolicyLayers::of(policies, enrollment).resolve();
    let is_fixed = resolved.items("keep_within").iter().any(|item| item.fixed);
    let keep_within = resolved.values().keep_within;
    if is_fixed { keep_within } else { None }
}
