//! Finds the client of a recovery token, and decrypts its key rings with keys that come from elsewhere.
//!
//! Invariant: the root key comes from the token or the local profile, never from a ring. A ring is used only if it
//! opens the token's welcome, because anybody, including an orchestrator, can encrypt a ring to an escrow key.

use actors_net::{
    ClusterLink, KeepAlivePace, QuicEndpoint, TrustAnchors, identity::NodeIdentity, link::ReconnectAdvice,
    wildcard_address_for,
};
use env::Env;
use protocol::{
    crypto::encryption::DecryptionKey,
    failure::{Code, Failure},
    format::{
        escrow::OpenRing,
        kit::{KeyCertificate, Ring, RingKey, WrappedRing},
    },
    limits,
    record::{RecoveryTerms, TokenTerms},
    recovery_token::RecoveryToken,
    replicated::Tenure,
    wire,
};

use crate::{ClientProfile, REDEEM_TIMEOUT, RingOpener, configuration::ClientConfiguration};

/// Advice for the case that all orchestrators have moved since the token was created.
const REMEDY: ReconnectAdvice = ReconnectAdvice {
    after_move: "ask an admin for a new token, which contains their current addresses",
    after_rebuild: "use a token from after the rebuild. If this machine is enrolled, first run `nuthatch reconnect \
              HOST:PORT --accept-rebuild`",
    read_saved_trust: |_| None,
};

/// The client of a valid recovery token. Its key rings are still encrypted.
pub struct TokenClient {
    /// The token.
    pub token: RecoveryToken,
    /// The orchestrators' information about the client.
    pub predecessor: wire::Predecessor,
    /// The token's terms. They are authenticated once a ring has opened the welcome.
    pub recovery_terms: RecoveryTerms,
    /// The cluster's trust anchors and addresses.
    pub trust: TrustAnchors,
    token_terms: TokenTerms,
    tenures: Vec<Tenure>,
    configuration: ClientConfiguration,
}

/// A client's decrypted secrets.
pub struct DecryptedRing {
    /// The newest key certificate whose ring was decrypted. It may be older than the client's current one.
    pub certificate: KeyCertificate,
    /// The client's secrets up to that certificate, and all secrets of its domain.
    pub ring: Ring,
    /// The authentic deposited rings with their keys, which also decrypt the rings in the client's commits.
    pub deposited_rings: Vec<OpenRing>,
}

impl TokenClient {
    /// Presents a token to the orchestrators. It changes nothing, here or in the cluster.
    #[env::boxed]
    pub async fn find(env: &Env, token: &RecoveryToken) -> Result<Self, Failure> {
        let mut trust = TrustAnchors::of(&token.0);
        // A machine of the same cluster keeps its own trust anchors, which a token must not be able to change.
        if let Ok((profile, ..)) = ClientProfile::load_enrolled(&*env.disk)
            && profile.trust().root == trust.root
        {
            let mut local_trust = profile.trust();
            trust.addresses.retain(|address| !local_trust.addresses.contains(address));
            local_trust.addresses.append(&mut trust.addresses);
            trust = local_trust;
        }
        let identity = NodeIdentity::of_client(env.rng.array(), env.rng.array());
        let endpoint = QuicEndpoint::bind(env, &identity, wildcard_address_for(&trust.addresses), false)?;
        let link = ClusterLink::new(env, endpoint, trust, KeepAlivePace::Busy, REMEDY);
        link.race_first_dial();
        let client = Self::fetch(&link, token).await;
        link.close().await;
        client.map_err(refuse_unknown_token)
    }

    /// Fetches the token's client with all pages of its key history, and verifies the records that come with it.
    async fn fetch(link: &ClusterLink, token: &RecoveryToken) -> Result<Self, Failure> {
        let fetch_page = |after: u64| {
            link.with_failover(move |peer| async move {
                let proof = token.proof(peer.export_keying_material(wire::KIT_EXPORTER)?);
                let found = peer.call(wire::FindByToken { proof, after }, REDEEM_TIMEOUT).await?;
                // Fail over if this orchestrator's records are stale or forged.
                let read =
                    ClientConfiguration::of_domain(found.client.records.clone(), &link.trust(), &found.terms.domain);
                let configuration = read.map_err(|failure| Failure::retry(failure.message))?;
                Ok((*found, configuration))
            })
        };
        let (wire::Recoverable { client: found, terms, mut tenures }, configuration) = fetch_page(0).await?;
        for _ in 0..limits::KEY_CERTIFICATES_MAX {
            if !tenures.more {
                break;
            }
            let Some(last) = tenures.items.last() else { break };
            let (next, _) = fetch_page(last.number).await?;
            tenures.items.extend(next.tenures.items);
            tenures.more = next.tenures.more;
        }
        link.learn_records(&configuration.records)?;

        let recovery = terms.recovery.filter(|recovery| recovery.client == found.status.enrollment.client);
        let recovery = recovery.ok_or_else(|| Failure::corrupt("the orchestrator sent the terms of another token"))?;
        let trust = link.trust();
        Ok(Self {
            token: token.clone(),
            predecessor: found,
            recovery_terms: recovery,
            trust,
            token_terms: terms,
            tenures: tenures.items,
            configuration,
        })
    }

    /// The client's name.
    pub fn name(&self) -> &str {
        &self.predecessor.status.enrollment.name
    }

    /// Decrypts the client's rings with its kit, a recovery key, or the output of `escrow recover`.
    pub fn decrypt_rings(&self, opener: &RingOpener) -> Result<DecryptedRing, Failure> {
        let rings = self.tenures.iter().filter_map(|tenure| tenure.ring.as_ref());
        let mut opens_any = false;
        let mut opened = Vec::new();
        let mut deposited = Vec::new();
        for wrapped in rings {
            let Some(key) = ring_key(opener, wrapped) else { continue };
            let Ok((certificate, ring)) = wrapped.decrypt(&key) else { continue };
            opens_any = true;
            if self.is_authentic(&certificate, &ring) {
                opened.push((certificate, ring));
                deposited.push(OpenRing { ring: wrapped.clone(), key });
            }
        }
        if !opens_any {
            return Err(Failure::denied(self.explain_mismatch(opener)));
        }
        // Merge the oldest first, so that a later ring from a thief cannot displace a secret.
        opened.sort_by_key(|(certificate, _)| certificate.number);
        let merged = opened.into_iter().reduce(|(_, mut all), (certificate, later)| {
            all.add_missing_keys(&later);
            (certificate, all)
        });
        let (certificate, ring) = merged.ok_or_else(forged_ring_error)?;
        let member_key = match opener {
            RingOpener::Kit(words) => Some(words.kit().decryption_key()),
            RingOpener::Escrow(_) => None,
        };
        Ok(DecryptedRing {
            certificate,
            ring: self.add_domain_secrets(ring, member_key.as_ref())?,
            deposited_rings: deposited,
        })
    }

    /// Takes the client's secrets from the profile of its own machine.
    pub(super) fn ring_from_profile(&self, profile: &ClientProfile) -> Result<DecryptedRing, Failure> {
        let name = self.name();
        let secrets = match &profile.welcome {
            Some(secrets) if profile.client() == self.recovery_terms.client => secrets,
            _ => {
                return Err(Failure::denied(format!(
                    "this token is for {name:?}, which is another client: ask an admin for the right one"
                )));
            }
        };
        let author = profile.current_keys().author();
        let own = KeyCertificate::verify(&author.key_certificate)?;
        if !own.commit_keys().contains(&self.predecessor.status.enrollment.keys.commit) {
            return Err(Failure::denied(format!(
                "another machine has taken over {name:?}, so a kit made here would not decrypt all of its snapshots: \
                 use the token on that machine"
            )));
        }
        let ring = Ring {
            domain: self.configuration.domain.clone(),
            generations: secrets.generations.clone(),
            index: secrets.index.clone(),
            own: author.own_secrets,
            more: Default::default(),
        };
        // After a rebuild, the machine may be ahead of the ledger.
        let certificate = KeyCertificate { number: self.recovery_terms.certificate, ..own };
        let ring = self.add_domain_secrets(ring, Some(&profile.identity().decryption_key()))?;
        Ok(DecryptedRing { certificate, ring, deposited_rings: Vec::new() })
    }

    /// Whether a ring belongs to the token's cluster and client, and has the secrets that open the token's welcome.
    fn is_authentic(&self, certificate: &KeyCertificate, ring: &Ring) -> bool {
        certificate.root == self.trust.root
            && certificate.client == self.recovery_terms.client
            && self.token.decrypt_welcome(&self.token_terms, &ring.domain_secrets()).is_ok()
    }

    /// Adds the domain's later secrets to a ring. `member_key` may decrypt those that are newer than the token.
    fn add_domain_secrets(&self, mut ring: Ring, member_key: Option<&DecryptionKey>) -> Result<Ring, Failure> {
        let mut secrets =
            self.token.decrypt_welcome(&self.token_terms, &ring.domain_secrets()).map_err(|_| forged_ring_error())?;
        secrets.add_missing(&ring.domain_secrets());
        // The lockout of another machine encrypts the new secrets to this token too.
        for key in member_key.into_iter().chain([&self.token.0.signer().decryption_key()]) {
            self.configuration.add_generations(self.recovery_terms.client, key, &mut secrets);
        }
        if secrets.newest_generation() < self.configuration.generation() {
            return Err(Failure::denied(
                "the domain's secrets were rotated after this token was created: ask an admin for a new one",
            ));
        }
        ring.domain = self.configuration.domain.clone();
        ring.generations = secrets.generations.clone();
        ring.index = secrets.index.clone();
        Ok(ring)
    }

    /// Explains why an opener decrypts none of the client's rings.
    fn explain_mismatch(&self, opener: &RingOpener) -> String {
        let name = self.name();
        let is_in_escrow = self.tenures.iter().flat_map(|tenure| &tenure.ring).any(|ring| !ring.escrow.is_empty());
        match opener {
            RingOpener::Escrow(_) => format!("these keys from escrow are not those of {name:?}, the token's client"),
            RingOpener::Kit(words) if words.escrow_key().is_none() => format!(
                "these words are neither a recovery key nor a recovery kit of {name:?}, the token's client: compare \
                 each word with your written copy"
            ),
            RingOpener::Kit(_) if is_in_escrow => {
                format!(
                    "the cluster has the keys of {name:?} for another key than this recovery key. If the recovery \
                     key was changed, or the cluster was rebuilt from a backup that is older than \
                     it, use the previous one"
                )
            }
            RingOpener::Kit(_) => {
                format!(
                    "{name:?} never accepted a recovery key, or did so only after the backup from which the \
                     cluster was rebuilt: use its own recovery kit"
                )
            }
        }
    }
}

/// The key of a deposited ring, if the opener covers it.
fn ring_key(opener: &RingOpener, ring: &WrappedRing) -> Option<RingKey> {
    match opener {
        RingOpener::Escrow(rings) => {
            rings.iter().find(|open| open.ring.key_certificate == ring.key_certificate).map(|open| open.key.clone())
        }
        RingOpener::Kit(words) if words.escrow_key().is_some() => {
            OpenRing::from_escrow(ring.clone(), &words.kit().decryption_key())?.ok().map(|open| open.key)
        }
        RingOpener::Kit(words) => words.kit().ring_key(&KeyCertificate::verify(&ring.key_certificate).ok()?),
    }
}

fn forged_ring_error() -> Failure {
    Failure::corrupt(
        "the client's key ring does not match the token, so one of them is forged: an orchestrator may be compromised",
    )
}

/// Turns "unknown token" into a final refusal.
fn refuse_unknown_token(failure: Failure) -> Failure {
    match failure.code {
        Code::NotFound => Failure::denied(format!("{}: ask an admin for a new one", failure.message)),
        _ => failure,
    }
}

#[cfg(test)]
mod tests;
