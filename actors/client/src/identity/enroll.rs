//! Enrolls a machine in a cluster with a token.

use actors_net::{
    KeepAlivePace, QuicEndpoint,
    link::{ClusterLink, ReconnectAdvice, TrustAnchors},
};
use env::{Env, disk::DiskLockGuard};
use protocol::{
    codec,
    crypto::sign::{self, Signed},
    failure::{Code, Failure},
    record::Subject,
    replicated::{Enrollment, Ownership, Redemption},
    token::{PolicyTerms, Token},
    wire,
};

use super::profile::ClientProfile;
use crate::state;

/// Advice for the case that all orchestrators have moved since the token was created.
const REMEDY: ReconnectAdvice = ReconnectAdvice {
    after_move: "ask an admin for a new token, which contains their current addresses. Otherwise, check that the \
           firewall passes UDP to that port",
    after_rebuild: "ask for a new token",
    read_saved_trust: |_| None,
};

/// The result of joining a cluster.
#[derive(Debug)]
pub struct JoinOutcome {
    /// The new client.
    pub enrollment: Enrollment,
    /// Whether another client has the same name.
    pub is_name_in_use: bool,
}

/// Redeems a token to enroll this machine under a display name.
///
/// It is safe to retry after an interruption: the keys and the result stay the same.
#[env::boxed]
pub async fn enroll(env: &Env, token: &Token, name: &str) -> Result<Enrollment, Failure> {
    Ok(join_cluster(env, token, name, Ownership::default()).await?.enrollment)
}

/// Does the same as `enroll`, and also returns what a person should be warned of.
///
/// The ownership is saved with the enrollment, so that an interruption cannot lose it and a repeat cannot change it.
#[env::boxed]
pub async fn join_cluster(env: &Env, token: &Token, name: &str, ownership: Ownership) -> Result<JoinOutcome, Failure> {
    let _guard = take_enrollment_lock(env)?;
    let _keys = ClientProfile::lock_soon(env).await?;
    let trust = TrustAnchors::of(token);
    let resumed = ClientProfile::load(&*env.disk)?.map(|profile| resume_profile(profile, token)).transpose()?.flatten();
    let mut profile = match resumed {
        Some(profile) => profile,
        None => {
            ClientProfile::check_never_used(&*env.disk)?;
            let profile = ClientProfile::create(&*env.rng, token.id(), &trust);
            profile.save(&*env.disk)?;
            profile
        }
    };
    if profile.welcome.is_none() {
        profile.consent.ownership = ownership;
    }
    let endpoint =
        QuicEndpoint::bind(env, &profile.identity(), actors_net::wildcard_address_for(&trust.addresses), false)?;
    let link = ClusterLink::new(env, endpoint, trust, KeepAlivePace::Busy, REMEDY);
    let joined = redeem_token(&link, token, name, &mut profile, env).await;
    link.close().await;
    joined
}

/// Returns the profile if it was made for this token, and fails if the machine is enrolled with another. Returns `None`
/// after a failed attempt with another token: the cluster may have bound the keys to that one, so new keys are needed.
fn resume_profile(profile: ClientProfile, token: &Token) -> Result<Option<ClientProfile>, Failure> {
    if *profile.token() == token.id() {
        return Ok(Some(profile));
    }
    match (&profile.enrollment, &profile.welcome) {
        (Some(_), Some(_)) if profile.trust().root != token.root => Err(Failure::invalid(
            "this machine is enrolled in another cluster: use another data directory for this one",
        )),
        (Some(enrollment), Some(_)) => Err(Failure::invalid(format!(
            "this machine is already enrolled as {:?}. To enroll it again, use another data directory, and keep this \
             one: its keys decrypt the existing backups",
            enrollment.name
        ))),
        _ => Ok(None),
    }
}

/// Redeems the token, decrypts its welcome (the domain's secrets), and acknowledges it. The profile is saved between
/// the steps, so that an interrupted enrollment can be repeated.
async fn redeem_token(
    link: &ClusterLink,
    token: &Token,
    name: &str,
    profile: &mut ClientProfile,
    env: &Env,
) -> Result<JoinOutcome, Failure> {
    let signer = token.signer();
    let keys = profile.public_keys();
    let key_certificate = profile.key_certificate();
    let mut enrollment = link
        .with_failover(|peer| {
            let signer = &signer;
            let key_certificate = key_certificate.clone();
            let name = name.to_owned();
            async move {
                let exporter = peer.export_keying_material(wire::REDEMPTION_EXPORTER)?;
                let cluster = token.cluster();
                let token = token.id();
                let redemption =
                    Redemption { cluster, token, keys, key_certificate, name, exporter, more: Default::default() };
                let redemption = Signed::new(signer, sign::REDEMPTION, codec::encode(&redemption));
                peer.call(wire::Redeem { redemption }, crate::REDEEM_TIMEOUT).await
            }
        })
        .await
        .map_err(refuse_unknown_token)?;
    if (enrollment.keys, enrollment.token) != (keys, token.id()) {
        return Err(Failure::new(Code::Corrupt, "the orchestrator returned another client's enrollment"));
    }
    let is_name_in_use = enrollment.more.get(Enrollment::NAME_IN_USE).is_some();
    enrollment.more.remove(Enrollment::NAME_IN_USE);
    if profile.welcome.is_none() {
        profile.enrollment = Some(enrollment.clone());
    }
    profile.save(&*env.disk)?;

    if profile.welcome.is_none() {
        let welcome = link.with_failover(|peer| async move {
            let enrollment_secret =
                peer.call(wire::GetEnrollmentSecret { token: token.id() }, crate::REDEEM_TIMEOUT).await?;
            // Fail over if this orchestrator sends a wrong secret or names the wrong domain.
            let opened =
                token.decrypt_welcome(&enrollment_secret.value, &enrollment.domain, &enrollment_secret.terms.welcome);
            opened.map_err(|error| Failure::retry(format!("cannot decrypt the secrets in the token: {error}")))
        });
        let mut welcome = welcome.await?;
        if let Some(PolicyTerms { tags, floor }) = welcome.take_terms() {
            // Tags select policies, so take them from the token instead of trusting an orchestrator.
            profile.enrollment = Some(Enrollment { tags, ..enrollment.clone() });
            profile.raise_floors(&[(Subject::Policies, floor.unwrap_or_default())])?;
        }
        profile.welcome = Some(welcome);
    }
    profile.update_trust(link.trust());
    // Save before acknowledging, which allows the enrollment secret to be erased.
    profile.save(&*env.disk)?;
    link.call(wire::Acknowledge { token: token.id() }).await?;
    Ok(JoinOutcome { enrollment, is_name_in_use })
}

/// Turns "unknown token" into a final refusal, since the orchestrator is most likely right.
fn refuse_unknown_token(failure: Failure) -> Failure {
    match failure.code {
        Code::NotFound => Failure::denied(format!("{}; ask an admin for a token for this cluster", failure.message)),
        _ => failure,
    }
}

fn take_enrollment_lock(env: &Env) -> Result<Box<dyn DiskLockGuard>, Failure> {
    state::ENROLL_LOCK.try_take(&*env.disk)?.ok_or_else(|| {
        Failure::retry(format!(
            "another nuthatch process is running (lock {} in {}): wait for it to finish",
            state::ENROLL_LOCK.name,
            env.disk.location()
        ))
    })
}
