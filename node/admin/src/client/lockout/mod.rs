//! The lockout of a compromised machine, for `client revoke --compromised` and for the fleet page.
//!
//! Invariant: every step can be repeated, so a second run finishes an interrupted one. No step releases a hold.

mod attacks;
mod pins;
mod replacement;

use std::time::Duration;

use control::snapshots::Moment;
use node_host::{human, text::escape_controls};
use node_session::{
    command, error::CliError, lookup::domain::domains, selection::moment::TypedMoment, session::OperatorSession,
};
use protocol::{ids::SnapshotId, record::Domain, time::UnixMillis, wire::ClientStatus};

use self::pins::GoodSnapshots;
pub use self::replacement::{ReplacementRoute, unsaved_kit_warning};
use super::revoke::{client_label, clone_warnings};
use crate::{
    domain::rotate::DomainRotation,
    token::recovery::{self, RecoveryTokenRequest},
};

/// The lifetime of the recovery token, which is the default of `token create`.
const TOKEN_LIFETIME: Duration = Duration::from_secs(86_400);

/// A lockout that has been checked, and has changed nothing yet.
pub struct Lockout {
    client: ClientStatus,
    /// The admin's word on when the machine was last good. Without it, the holds decide.
    good_until: Option<UnixMillis>,
    domain: Domain,
    route: ReplacementRoute,
    clone_warnings: Vec<String>,
}

/// What a lockout would do.
pub struct LockoutPreview {
    /// Each step, as it completes "This would".
    pub steps: Vec<String>,
    /// The facts that may call for another time, or for another revocation.
    pub warnings: Vec<String>,
    /// The snapshots to pin, including those that are pinned already.
    pub pinned: Vec<SnapshotId>,
}

/// What a lockout has done.
pub struct LockoutOutcome {
    /// The sentences that say so.
    pub summary: Vec<String>,
    /// The recovery token, which is a secret, if one was created.
    pub recovery_token: Option<String>,
    /// The instructions for the replacement, and then the warnings and the later steps.
    pub notes: Vec<String>,
    /// The pinned snapshots of the good state.
    pub pinned: Vec<SnapshotId>,
}

/// The time up to which the admin calls the machine good, or `None` if the holds decide. It ends a second, so that it
/// selects the same snapshots once it is printed and typed again.
pub fn resolve_good_until(typed: Option<TypedMoment>, now: UnixMillis) -> Result<Option<UnixMillis>, CliError> {
    let Some(Moment::At(time)) = typed.map(TypedMoment::resolve).transpose()? else { return Ok(None) };
    let end_of_second = |time: UnixMillis| UnixMillis(time.0 / 1000 * 1000 + 999);
    if time > end_of_second(now) {
        return Err(
            CliError::usage(format!("{} is in the future", human::time(time))).hint("Give a time before the attack.")
        );
    }
    Ok(Some(end_of_second(time)))
}

impl Lockout {
    /// Fails if the lockout could not finish, or if the machine has no snapshot from before `good_until`.
    #[env::boxed]
    pub async fn prepare(
        session: &OperatorSession,
        client: &ClientStatus,
        good_until: Option<UnixMillis>,
        route: ReplacementRoute,
    ) -> Result<Self, CliError> {
        session.require_admin("lock a machine out").await?;
        let enrollment = &client.enrollment;
        let domain = domains(session).await?.into_iter().find(|domain| domain.id == enrollment.domain);
        let domain = domain
            .ok_or_else(|| CliError::not_found(format!("the domain of {} has been removed", client_label(client))))?;
        if let Some(time) = good_until {
            pins::require_snapshot_until(&session.operator.snapshots(enrollment.client).await?, time)?;
        }
        let clone_warnings = clone_warnings(&session.operator.clients().await?, enrollment.client);
        Ok(Self { client: client.clone(), good_until, domain, route, clone_warnings })
    }

    /// Describes the steps, and changes nothing.
    #[env::boxed]
    pub async fn preview(&self, session: &OperatorSession) -> Result<LockoutPreview, CliError> {
        let good = GoodSnapshots::fetch(session, &self.client, self.good_until).await?;
        let rotation = DomainRotation::plan(session, &self.domain).await?;

        let mut steps = Vec::new();
        if !self.client.revoked {
            steps.push(format!("revoke the keys of {}", client_label(&self.client)));
        }
        steps.push(format!("pin {}", good.description()));
        steps.push(format!("replace the secret of the domain {}", escape_controls(&self.domain.name)));
        steps.extend(rotation.side_effects());
        steps.push(self.route.preview_step().to_owned());

        let warnings =
            [unsaved_kit_warning(&self.client).as_slice(), good.warning.as_slice(), &self.clone_warnings].concat();
        Ok(LockoutPreview { steps, warnings, pinned: good.ids })
    }

    /// Takes all steps. `reason` goes into the audit log.
    #[env::boxed]
    pub async fn apply(&self, session: &OperatorSession, reason: &str) -> Result<LockoutOutcome, CliError> {
        // The keys come first, because the other steps wait for the storage, and may fail with it.
        if !self.client.revoked {
            session.operator.revoke_keys(&self.client.enrollment, reason).await?;
        }
        self.finish(session).await.map_err(|mut error| {
            let cure = error.hint.take().map(|hint| hint + " ").unwrap_or_default();
            error.hint(format!("{cure}The machine's keys are revoked. Repeat the lockout to finish the other steps."))
        })
    }

    async fn finish(&self, session: &OperatorSession) -> Result<LockoutOutcome, CliError> {
        let rotation = DomainRotation::plan(session, &self.domain).await?;
        rotation.revoke_tokens(session).await?;

        // The machine can add no snapshot any more, so this choice is final.
        let good = GoodSnapshots::fetch(session, &self.client, self.good_until).await?;
        good.pin(session).await?;

        // A member's secrets are also encrypted to its kit, with which the attacker could fetch them.
        let mut locked_out = session.domain_members(&self.domain).await?;
        locked_out.retain(|member| member.revoked);
        let exposed = locked_out.iter().filter(|member| replacement::is_kit_exposed(member));
        let withheld_from: Vec<_> = exposed.map(|member| member.enrollment.client).collect();
        session.domain_secrets(&self.domain).await?;
        session.operator.rotate_domain_without(&self.domain.id, &withheld_from).await?;

        // The token comes last, because it carries the new secret.
        let mut recovery_token = None;
        if self.route.creates_token() {
            let client = &self.client.enrollment.client.to_string();
            let request = RecoveryTokenRequest { client, is_read_only: false, lifetime: TOKEN_LIFETIME, name: None };
            recovery_token = Some(recovery::create(session, request).await?.text);
        }

        let mut summary = vec![
            format!("Revoked the keys of {}.", client_label(&self.client)),
            format!("Pinned {}.", good.description()),
            format!("Replaced the secret of the domain {}.", escape_controls(&self.domain.name)),
        ];
        if !rotation.usable_tokens.is_empty() {
            let count = human::counted(rotation.usable_tokens.len() as u64, "unused token");
            summary.push(format!("Revoked {count}."));
        }

        let mut notes = self.route.instructions(session, &self.client, good.restore_time);
        if replacement::is_kit_exposed(&self.client) && self.route == ReplacementRoute::Kit {
            let deliver = command!("nuthatch domain deliver {}", self.domain.name);
            notes.push(format!("After the recovery, run {deliver} here to give the replacement the new secret."));
        }
        locked_out.retain(|other| other.enrollment.client != self.client.enrollment.client);
        for other in locked_out.iter().filter(|other| ReplacementRoute::of(other).creates_token()) {
            let create = command!("nuthatch token create --recover {}", other.enrollment.client.short());
            notes.push(format!(
                "An earlier line for {} no longer works. For a new one, run {create}.",
                client_label(other)
            ));
        }
        notes.extend(good.warning.clone());
        notes.extend_from_slice(&self.clone_warnings);
        notes.extend(good.unpin_advice());
        Ok(LockoutOutcome { summary, recovery_token, notes, pinned: good.ids })
    }
}
