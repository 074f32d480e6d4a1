//! The lockout of a compromised machine, for `client revoke --compromised` and for the fleet page.
//!
//! Invariant: every step can be repeated, so a second run finishes an interrupted one. No step releases a hold.

mod replacement;

use std::time::Duration;

use control::snapshots::{Moment, has_earlier_good_state};
use node_host::{human, text::escape_controls};
use node_session::{
    command, error::CliError, lookup::domain::domains, selection::moment::TypedMoment, session::OperatorSession,
};
use protocol::{
    ids::{ClientId, LeaseId, SnapshotId, TokenId},
    record::{self, Domain, Revoked},
    replicated::{DispositionAction, LossKind, SnapshotRecord},
    time::UnixMillis,
    wire::ClientStatus,
};

pub use self::replacement::{ReplacementRoute, unsaved_kit_warning};
use super::{
    comparisons,
    revoke::{client_label, clone_warnings},
};
use crate::{
    domain::rotate::DomainRotation,
    token::recovery::{self, RecoveryTokenRequest},
};

/// The lifetime of the recovery token, which is the default of `token create`.
const TOKEN_LIFETIME: Duration = Duration::from_secs(86_400);

const UNCOMPARED: &str = "Warning: the orchestrators have not compared the newest snapshots yet, so an attack in them is \
                          unnoticed. Repeat the lockout in a few minutes, or with a time before the attack.";
const UNNOTICED: &str = "Nuthatch has noticed no attack, so the newest snapshots count as good. If they are not, repeat \
                         the lockout with a time before the attack, before any machine takes over.";
const UPGRADING: &str = "The cluster's upgrade is unfinished, and an old orchestrator ignores the hold. The lockout \
                         therefore also pins the last good snapshots.";

/// A lockout that has been checked, and has changed nothing yet.
pub struct Lockout {
    client: ClientStatus,
    /// The facts to store. Without the admin's time, the alarms decide when the machine was last good.
    facts: record::Lockout,
    domain: Domain,
    route: ReplacementRoute,
    /// Whether an orchestrator of 0.8.0 may still lead. Release 0.10.0 deletes this.
    is_upgrading: bool,
    warnings: Vec<String>,
}

/// The state that a replacement gets.
struct LastGoodState {
    /// Its snapshots, oldest first.
    ids: Vec<SnapshotId>,
    /// All snapshots and the newest of those, as the object of "hold".
    description: String,
    /// The reason to doubt that it is good.
    warning: Option<String>,
}

/// What a lockout would do.
pub struct LockoutPreview {
    /// Each step, as it completes "This would".
    pub steps: Vec<String>,
    /// The facts that may call for another time, or for another revocation.
    pub warnings: Vec<String>,
    /// The snapshots of the last good state.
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
    /// The snapshots of the last good state.
    pub pinned: Vec<SnapshotId>,
}

/// The time up to which the admin calls the machine good, or `None` if the alarms decide. It ends a second, so that it
/// selects the same snapshots once it is printed and typed again.
pub fn resolve_good_until(typed: Option<TypedMoment>, now: UnixMillis) -> Result<Option<UnixMillis>, CliError> {
    let time = match typed.map(TypedMoment::resolve).transpose()? {
        Some(Moment::At(time)) => time,
        Some(Moment::Now) => now,
        Some(Moment::LastGood) | None => return Ok(None),
    };
    let end_of_second = |time: UnixMillis| UnixMillis(time.0 / 1000 * 1000 + 999);
    if time > end_of_second(now) {
        return Err(
            CliError::usage(format!("{} is in the future", human::time(time))).hint("Give a time before the attack.")
        );
    }
    Ok(Some(end_of_second(time)))
}

fn last_lease(listed: &[SnapshotRecord]) -> Option<LeaseId> {
    listed.iter().map(|snapshot| snapshot.commit.lease).max()
}

/// Fails unless a restore at this time would find a snapshot.
fn require_snapshot_until(listed: &[SnapshotRecord], time: UnixMillis) -> Result<(), CliError> {
    if !Moment::At(time).newest_of_each_series(listed).is_empty() {
        return Ok(());
    }
    let hint = match Moment::Now.snapshots(listed).iter().find(|snapshot| snapshot.commit.complete) {
        Some(oldest) => {
            format!("Its oldest is from {}. Give that time or a later one.", human::time(oldest.taken_at()))
        }
        None => "Leave out the time.".to_owned(),
    };
    let message = format!("nothing was changed, because the machine has no snapshot up to {}", human::time(time));
    Err(CliError::not_found(message).hint(hint))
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
        let listed = session.operator.snapshots(enrollment.client).await?;
        if let Some(time) = good_until {
            require_snapshot_until(&listed, time)?;
        }
        // A repeated lockout keeps the time of the earlier one, until that machine's files are back.
        let mut alarms = listed.iter().filter_map(SnapshotRecord::alarm);
        let earlier = alarms.find(|alarm| alarm.is_open && alarm.kind == LossKind::LockedOut);
        let stored = session.operator.lockout(enrollment.client).await?;
        let stored = stored.filter(|lockout| lockout.certificate == enrollment.certificate_number);
        let is_upgrading = session.operator.is_upgrade_unfinished().await?;
        let facts = record::Lockout {
            certificate: enrollment.certificate_number,
            through: last_lease(&listed),
            good_until: good_until
                .or(stored.and_then(|lockout| lockout.good_until))
                .or(earlier.map(|alarm| alarm.good_until)),
            generation: domain.generation,
            refuses_kit: route.needs_token() && !is_upgrading,
        };
        let mut warnings = clone_warnings(&session.operator.clients().await?, enrollment.client);
        warnings.extend(is_upgrading.then(|| UPGRADING.to_owned()));
        Ok(Self { client: client.clone(), facts, domain, route, is_upgrading, warnings })
    }

    /// Describes the steps, and changes nothing.
    #[env::boxed]
    pub async fn preview(&self, session: &OperatorSession) -> Result<LockoutPreview, CliError> {
        let good = self.last_good_state(session).await?;
        let (rotation, _) = self.plan_rotation(session).await?;

        let mut steps = Vec::new();
        if !self.client.revoked {
            steps.push(format!("revoke the keys of {}", client_label(&self.client)));
        }
        if self.facts.refuses_kit {
            steps.push("refuse its recovery kit, which may be on its disk".to_owned());
        }
        steps.push(format!("hold {}", good.description));
        steps.push(format!("replace the secret of the domain {}", escape_controls(&self.domain.name)));
        steps.extend(rotation.side_effects());
        steps.push(self.route.preview_step().to_owned());

        let warnings = [unsaved_kit_warning(&self.client).as_slice(), good.warning.as_slice(), &self.warnings].concat();
        Ok(LockoutPreview { steps, warnings, pinned: good.ids })
    }

    /// Takes all steps. `reason` goes into the audit log.
    #[env::boxed]
    pub async fn apply(&self, session: &OperatorSession, reason: &str) -> Result<LockoutOutcome, CliError> {
        // The keys come first, because the other steps wait for the storage, and may fail with it.
        session.operator.lock_out(self.client.enrollment.client, self.facts, reason).await?;
        self.finish(session, reason).await.map_err(|mut error| {
            let cure = error.hint.take().map(|hint| hint + " ").unwrap_or_default();
            error.hint(format!("{cure}The machine's keys are revoked. Repeat the lockout to finish the other steps."))
        })
    }

    /// The rotation, and the lines of other lockouts. It spares those, because no locked-out machine has seen them.
    async fn plan_rotation(
        &self,
        session: &OperatorSession,
    ) -> Result<(DomainRotation, Vec<(ClientId, TokenId)>), CliError> {
        let mut rotation = DomainRotation::plan(session, &self.domain).await?;
        let ids: Vec<_> = rotation.usable_tokens.iter().map(|token| token.token).collect();
        let mut lines = session.operator.recovery_terms(&ids).await?;
        lines.retain(|_, terms| terms.revoked != Revoked::No && terms.client != self.client.enrollment.client);
        rotation.usable_tokens.retain(|token| !lines.contains_key(&token.token));
        Ok((rotation, lines.into_iter().map(|(token, terms)| (terms.client, token)).collect()))
    }

    /// Has the orchestrators compare the newest snapshots first, because only that reveals an attack in them.
    async fn last_good_state(&self, session: &OperatorSession) -> Result<LastGoodState, CliError> {
        let client = self.client.enrollment.client;
        comparisons::await_review(session, client).await?;
        let listed = session.operator.snapshots(client).await?;
        let state = self.facts.good_until.map_or(Moment::LastGood, Moment::At).newest_of_each_series(&listed);
        let mut description = format!("its {}", human::counted(listed.len() as u64, "snapshot"));
        if let Some(newest) = state.iter().find(|snapshot| snapshot.is_before_loss()).or(state.first()) {
            description += &format!(
                ", of which the last good one is {} from {}",
                newest.id.short(),
                human::time(newest.taken_at())
            );
        }

        let mut alarms = state.iter().filter_map(|snapshot| snapshot.alarm());
        let warning = if let Some(alarm) = alarms.find(|alarm| alarm.kind != LossKind::LockedOut) {
            Some(format!(
                "Warning: the last good state comes after another loss. Unless that was intended, repeat the lockout with \
                 the time {}, before any machine takes over.",
                UnixMillis(alarm.good_until.0.saturating_sub(1000)).utc()
            ))
        } else if self.facts.good_until.is_none() && !has_earlier_good_state(&listed) {
            Some(if listed.iter().all(SnapshotRecord::is_examined) { UNNOTICED } else { UNCOMPARED }.to_owned())
        } else {
            None
        };
        Ok(LastGoodState { ids: state.iter().rev().map(|snapshot| snapshot.id).collect(), description, warning })
    }

    async fn finish(&self, session: &OperatorSession, reason: &str) -> Result<LockoutOutcome, CliError> {
        let client = self.client.enrollment.client;
        // A backup may have ended before the keys were revoked. The machine can add no snapshot any more.
        let through = last_lease(&session.operator.snapshots(client).await?);
        if through > self.facts.through {
            session.operator.lock_out(client, record::Lockout { through, ..self.facts }, reason).await?;
        }
        let (rotation, spared_lines) = self.plan_rotation(session).await?;
        rotation.revoke_tokens(session).await?;
        let good = self.last_good_state(session).await?;
        if self.is_upgrading {
            let review = session.operator.review_snapshots(client, None).await?;
            session.operator.change_dispositions((client, &review), DispositionAction::Pin, &good.ids).await?;
        }

        // A member's secrets are also encrypted to its kit, with which the attacker could fetch them.
        let mut locked_out = session.domain_members(&self.domain).await?;
        locked_out.retain(|member| member.revoked);
        let mut withheld_from = Vec::new();
        for member in locked_out.iter().filter(|member| replacement::is_kit_exposed(member)) {
            let lockout = session.operator.lockout(member.enrollment.client).await?;
            if !lockout.is_some_and(|lockout| {
                lockout.refuses_kit && lockout.certificate == member.enrollment.certificate_number
            }) {
                withheld_from.push(member.enrollment.client);
            }
        }
        session.domain_secrets(&self.domain).await?;
        session.operator.rotate_domain_without(&self.domain.id, &withheld_from, &spared_lines).await?;

        // The token comes last, because it carries the new secret.
        let mut recovery_token = None;
        if self.route.creates_token() {
            let client = &client.to_string();
            let request = RecoveryTokenRequest { client, is_read_only: false, lifetime: TOKEN_LIFETIME, name: None };
            recovery_token = Some(recovery::create(session, request).await?.text);
        }

        let mut summary = vec![
            format!("Revoked the keys of {}.", client_label(&self.client)),
            format!("A hold keeps {}.", good.description),
            format!("Replaced the secret of the domain {}.", escape_controls(&self.domain.name)),
        ];
        if !rotation.usable_tokens.is_empty() {
            let count = human::counted(rotation.usable_tokens.len() as u64, "unused token");
            summary.push(format!("Revoked {count}."));
        }

        let mut notes = self.route.instructions(session, &self.client);
        if replacement::is_kit_exposed(&self.client) && self.route == ReplacementRoute::Kit {
            let deliver = command!("nuthatch domain deliver {}", self.domain.name);
            notes.push(format!("After the recovery, run {deliver} here to give the replacement the new secret."));
        }
        notes.extend(good.warning);
        notes.extend_from_slice(&self.warnings);
        Ok(LockoutOutcome { summary, recovery_token, notes, pinned: good.ids })
    }
}
