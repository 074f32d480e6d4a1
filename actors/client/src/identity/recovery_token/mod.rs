//! Finds the client of a recovery token, and decrypts its key rings with keys that come from elsewhere.
//!
//! Invariant: the root key comes from the token or the local profile, never from a ring. A ring is used only if it
//! opens the token's welcome, because anybody, including an orchestrator, can encrypt a ring to an escrow key.

use actors_net::{Endpoint, Link, Pace, Trust, any_port, identity::Identity, link::Remedy};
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

use crate::{Profile, REDEEM_TIMEOUT, RingOpener, configuration::Configuration};

/// Advice for the case that all orchestrators have moved since the token was created.
const REMEDY: Remedy = Remedy {
    text: "ask an admin for a new token, which contains their current addresses",
    rebuilt: "use a token from after the rebuild. If this machine is enrolled, first run `nuthatch reconnect \
              HOST:PORT --accept-rebuild`",
    read_saved: |_| None,
};

/// The client of a valid recovery token. Its key rings are still encrypted.
pub struct TokenClient {
    /// The token.
    pub token: RecoveryToken,
    /// The orchestrators' information about the client.
    pub found: wire::Predecessor,
    /// The token's terms. They are authenticated once a ring has opened the welcome.
    pub recovery: RecoveryTerms,
    /// The cluster's trust anchors and addresses.
    pub trust: Trust,
    terms: TokenTerms,
    tenures: Vec<Tenure>,
    configuration: Configuration,
}

/// A client's decrypted secrets.
pub struct OpenedRing {
    /// The newest key certificate whose ring was decrypted. It may be older than the client's current one.
    pub certificate: KeyCertificate,
    /// The client's secrets up to that certificate, and all secrets of its domain.
    pub ring: Ring,
    /// The authentic deposited rings with their keys, which also decrypt the rings in the client's commits.
    pub deposited: Vec<OpenRing>,
}

impl TokenClient {
    /// Presents a token to the orchestrators. It changes nothing, here or in the cluster.
    #[env::boxed]
    pub async fn find(env: &Env, token: &RecoveryToken) -> Result<Self, Failure> {
        let mut trust = Trust::of(&token.0);
        // A machine of the same cluster keeps its own trust anchors, which a token must not be able to change.
        if let Ok((profile, ..)) = Profile::enrolled(&*env.disk)
            && profile.trust().root == trust.root
        {
            let mut local_trust = profile.trust();
            trust.addresses.retain(|address| !local_trust.addresses.contains(address));
            local_trust.addresses.append(&mut trust.addresses);
            trust = local_trust;
        }
        let identity = Identity::of_client(env.rng.array(), env.rng.array());
        let endpoint = Endpoint::bind(env, &identity, any_port(&trust.addresses), false)?;
        let link = Link::new(env, endpoint, trust, Pace::Busy, REMEDY);
        link.race_first_dial();
        let client = Self::fetch(&link, token).await;
        link.close().await;
        client.map_err(explain)
    }

    /// Fetches the token's client with all pages of its key history, and verifies the records that come with it.
    async fn fetch(link: &Link, token: &RecoveryToken) -> Result<Self, Failure> {
        let fetch_page = |after: u64| {
            link.exchange(move |peer| async move {
                let proof = token.proof(peer.exporter(wire::KIT_EXPORTER)?);
                let found = peer.call(wire::FindByToken { proof, after }, REDEEM_TIMEOUT).await?;
                // Fail over if this orchestrator's records are stale or forged.
                let read = Configuration::read(found.client.records.clone(), &link.trust(), &found.terms.domain);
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
        link.learn(&configuration.records)?;

        let recovery = terms.recovery().filter(|recovery| recovery.client == found.status.enrollment.client);
        let recovery = recovery.ok_or_else(|| Failure::corrupt("the orchestrator sent the terms of another token"))?;
        let trust = link.trust();
        Ok(Self { token: token.clone(), found, recovery, trust, terms, tenures: tenures.items, configuration })
    }

    /// The client's name.
    pub fn name(&self) -> &str {
        &self.found.status.enrollment.name
    }

    /// Decrypts the client's rings with its kit, a recovery key, or the output of `escrow recover`.
    pub fn open(&self, opener: &RingOpener) -> Result<OpenedRing, Failure> {
        let rings = self.tenures.iter().filter_map(|tenure| tenure.ring.as_ref());
        let mut opens_any = false;
        let mut opened = Vec::new();
        let mut deposited = Vec::new();
        for wrapped in rings {
            let Some(key) = ring_key(opener, wrapped) else { continue };
            let Ok((certificate, ring)) = wrapped.open(&key) else { continue };
            opens_any = true;
            if self.is_authentic(&certificate, &ring) {
                opened.push((certificate, ring));
                deposited.push(OpenRing { ring: wrapped.clone(), key });
            }
        }
        if !opens_any {
            return Err(Failure::denied(self.mismatch(opener)));
        }
        // Merge the oldest first, so that a later ring from a thief cannot displace a secret.
        opened.sort_by_key(|(certificate, _)| certificate.number);
        let merged = opened.into_iter().reduce(|(_, mut all), (certificate, later)| {
            all.add(&later);
            (certificate, all)
        });
        let (certificate, ring) = merged.ok_or_else(forged)?;
        let member_key = match opener {
            RingOpener::Kit(words) => Some(words.kit().opener()),
            RingOpener::Escrow(_) => None,
        };
        Ok(OpenedRing { certificate, ring: self.complete(ring, member_key.as_ref())?, deposited })
    }

    /// Takes the client's secrets from the profile of its own machine.
    pub(super) fn open_own(&self, profile: &Profile) -> Result<OpenedRing, Failure> {
        let name = self.name();
        let secrets = match &profile.welcome {
            Some(secrets) if profile.client() == self.recovery.client => secrets,
            _ => {
                return Err(Failure::denied(format!(
                    "this token is for {name:?}, which is another client: ask an admin for the right one"
                )));
            }
        };
        let author = profile.present().author();
        let own = KeyCertificate::open(&author.key_certificate)?;
        if !own.commit_keys().contains(&self.found.status.enrollment.keys.commit) {
            return Err(Failure::denied(format!(
                "another machine has taken over {name:?}, so a kit made here would not decrypt all of its snapshots: \
                 use the token on that machine"
            )));
        }
        let ring = Ring {
            domain: self.configuration.domain.clone(),
            generations: secrets.generations.clone(),
            index: secrets.index.clone(),
            own: author.own,
            more: Default::default(),
        };
        // After a rebuild, the machine may be ahead of the ledger.
        let certificate = KeyCertificate { number: self.recovery.certificate, ..own };
        let ring = self.complete(ring, Some(&profile.identity().sealing()))?;
        Ok(OpenedRing { certificate, ring, deposited: Vec::new() })
    }

    /// Whether a ring belongs to the token's cluster and client, and has the secrets that open the token's welcome.
    fn is_authentic(&self, certificate: &KeyCertificate, ring: &Ring) -> bool {
        certificate.root == self.trust.root
            && certificate.client == self.recovery.client
            && self.token.open_welcome(&self.terms, &ring.welcome()).is_ok()
    }

    /// Adds the domain's later secrets to a ring. `member_key` may decrypt those that are newer than the token.
    fn complete(&self, mut ring: Ring, member_key: Option<&DecryptionKey>) -> Result<Ring, Failure> {
        let mut secrets = self.token.open_welcome(&self.terms, &ring.welcome()).map_err(|_| forged())?;
        secrets.add(&ring.welcome());
        if let Some(key) = member_key {
            self.configuration.add_generations(self.recovery.client, key, &mut secrets);
        }
        if secrets.generation() < self.configuration.generation() {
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
    fn mismatch(&self, opener: &RingOpener) -> String {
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
            OpenRing::of(ring.clone(), &words.kit().opener())?.ok().map(|open| open.key)
        }
        RingOpener::Kit(words) => words.kit().ring_key(&KeyCertificate::open(&ring.key_certificate).ok()?),
    }
}

fn forged() -> Failure {
    Failure::corrupt(
        "the client's key ring does not match the token, so one of them is forged: an orchestrator may be compromised",
    )
}

/// Turns "unknown token" into a final refusal.
fn explain(failure: Failure) -> Failure {
    match failure.code {
        Code::NotFound => Failure::denied(format!("{}: ask an admin for a new one", failure.message)),
        _ => failure,
    }
}

#[cfg(test)]
mod tests;
