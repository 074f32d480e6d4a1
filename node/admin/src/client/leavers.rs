//! Selects the machines that were revoked long enough ago for their snapshots to be forgotten, and finds legal holds.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control::{
    policy::{Policies, PolicyLayers},
    retention::KeepReason,
};
use node_host::human;
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{
    ids::{ClientId, SnapshotId},
    replicated::Enrollment,
    time::UnixMillis,
    wire::{ClientStatus, SnapshotReview},
};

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
        Ok(Self::select(&clients, &revocation_times, &policies, session.env().clock.now(), min_age))
    }

    fn select(
        clients: &[ClientStatus],
        revocation_times: &BTreeMap<ClientId, UnixMillis>,
        policies: &Policies,
        now: UnixMillis,
        min_age: Duration,
    ) -> Self {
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
            let hold = namesakes.filter_map(|other| legal_hold(policies, &other.enrollment)).max();
            if let Some(hold) = hold.filter(|hold| elapsed < *hold) {
                let until = human::date(revoked_at.plus_secs(hold.as_secs()));
                leavers.warnings.push(format!("A fixed keep_within keeps the snapshots of {name:?} until {until}."));
            } else {
                leavers.due.push(client.clone());
            }
        }
        leavers
    }
}

/// A warning if a legal hold covers some of the `chosen` snapshots. `review` must have the reasons of retention.
pub(crate) async fn legal_hold_warning(
    session: &OperatorSession,
    client: &Enrollment,
    review: &SnapshotReview,
    chosen: &BTreeSet<SnapshotId>,
) -> Option<String> {
    let within = review.snapshots.items.iter().filter(|snapshot| KeepReason::Within.keeps(snapshot));
    let covered = within.filter(|snapshot| chosen.contains(&snapshot.record.id)).count() as u64;
    if covered == 0 {
        return None;
    }
    // An owner may forget snapshots without the right to read the policies.
    let (_, policies) = session.operator.policies().await.ok()?;
    legal_hold(&policies, client)?;
    Some(format!(
        "A fixed keep_within, which may be a legal hold, covers {} of {:?}. It does not stop this command.",
        human::counted(covered, "chosen snapshot"),
        client.name
    ))
}

/// The machine's `keep_within`, if a policy has fixed it. A nightly command must not undo such a legal hold.
fn legal_hold(policies: &Policies, enrollment: &Enrollment) -> Option<Duration> {
    let resolved = PolicyLayers::of(policies, enrollment).resolve();
    let is_fixed = resolved.items("keep_within").iter().any(|item| item.fixed);
    let keep_within = resolved.values().keep_within;
    if is_fixed { keep_within } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, client, layer, policies_of, revoked_client};

    const DAY: Duration = Duration::from_secs(86_400);

    fn days_ago(days: u64) -> UnixMillis {
        UnixMillis(NOW.0 - days * 86_400_000)
    }

    /// The names that are due after 30 days, and the number of warnings. Client N was revoked N days ago, except that the
    /// time is unknown for client 0.
    fn due(clients: &[ClientStatus], policies: &Policies) -> (Vec<String>, usize) {
        let times = (1..=u8::MAX).map(|number| (ClientId([number; 16]), days_ago(number.into()))).collect();
        let leavers = RevokedMachines::select(clients, &times, policies, NOW, 30 * DAY);
        (leavers.due.into_iter().map(|leaver| leaver.enrollment.name).collect(), leavers.warnings.len())
    }

    #[test]
    fn only_machines_that_were_permanently_revoked_long_enough_ago_are_due() {
        let mut recoverable = revoked_client(41, "recoverable");
        recoverable.is_recoverable = true;
        let clients = [
            revoked_client(0, "unknown"),
            revoked_client(29, "recent"),
            revoked_client(30, "just due"),
            client(40, "active"),
            recoverable,
            ClientStatus { snapshots: 0, ..revoked_client(42, "empty") },
            ClientStatus { newest: Some(days_ago(29)), ..revoked_client(43, "wrong clock") },
            ClientStatus { newest: Some(days_ago(90)), ..revoked_client(5, "long idle") },
            revoked_client(44, "old"),
        ];
        let (names, warnings) = due(&clients, &Policies::new());
        assert_eq!(names, ["just due", "old"]);
        assert_eq!(warnings, 1);
    }

    #[test]
    fn the_longest_fixed_keep_within_of_a_name_keeps_its_snapshots() {
        let clients = [revoked_client(40, "desk"), client(1, "desk"), client(2, "other")];
        for (holder, setting, is_fixed, is_due) in [
            (40, "keep_within=41d", true, false),
            (1, "keep_within=41d", true, false),
            (40, "keep_within=40d", true, true),
            (40, "keep_within=41d", false, true),
            (2, "keep_within=41d", true, true),
        ] {
            let mut policies = policies_of(&[40, 1], &layer("keep_within=1d", true));
            policies.extend(policies_of(&[holder], &layer(setting, is_fixed)));
            let (names, warnings) = due(&clients, &policies);
            assert_eq!((names.len(), warnings), if is_due { (1, 0) } else { (0, 1) }, "{holder} {setting} {is_fixed}");
        }
    }
}
