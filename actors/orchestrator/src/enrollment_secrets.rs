//! The store of enrollment secrets. A token and its enrollment secret together decrypt the domain's secrets for a new
//! client.
//!
//! Invariant: a secret never enters the Raft log or a backup. Only its receipt is committed, so that all orchestrators
//! erase their copy once every use of the token is acknowledged, or the token has expired.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::{
    db,
    db::{Db, DbResult},
};
use env::{Clock, Env};
use protocol::{codec, failure::Failure, ids::TokenId, time::UnixMillis, wire::PutEnrollmentSecret};
use redb::{Durability, ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition};
use serde::{Deserialize, Serialize};

const DATABASE: db::DbSpec = db::DbSpec {
    name: "vault",
    remedy: "stop this node, move the file away and start the node again; the other orchestrators hold the same \
             enrollment secrets. If this is the only orchestrator, replace all unused tokens with new ones",
};
const SECRETS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("releases");

type SecretsTable = ReadOnlyTable<&'static [u8; 32], &'static [u8]>;

#[derive(Serialize, Deserialize)]
struct StoredSecret {
    value: [u8; 32],
    expires: UnixMillis,
}

/// A secret is erased only after this process has seen its token as expired for this long without a break, so that a
/// briefly wrong clock destroys no token.
const ERASE_AFTER_EXPIRY: Duration = Duration::from_secs(3600);

/// This node's enrollment secrets. redb serializes its writers, so this needs no actor.
#[derive(Clone)]
pub struct EnrollmentSecrets {
    db: Db,
    clock: Arc<dyn Clock>,
    /// The monotonic time at which each token was first seen as expired.
    expired_since: Arc<Mutex<BTreeMap<TokenId, Duration>>>,
}

impl EnrollmentSecrets {
    /// Opens the database in the node's data directory.
    pub async fn open(env: &Env) -> Result<Self, Failure> {
        let secrets =
            Self { db: Db::open(env, DATABASE).await?, clock: env.clock.clone(), expired_since: Arc::default() };
        // The table exists from the start, so that readers never meet a missing one.
        secrets.write_table(|_| Ok(())).await?;
        Ok(secrets)
    }

    async fn write_table<T, F>(&self, work: F) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: FnOnce(&mut redb::Table<'_, &'static [u8; 32], &'static [u8]>) -> DbResult<T> + Send + 'static,
    {
        let change = |transaction: &redb::WriteTransaction| work(&mut transaction.open_table(SECRETS)?);
        self.db.write(Durability::Immediate, change).await.map_err(|error| self.db.failure(&error))
    }

    fn read_table<T>(&self, work: impl FnOnce(&SecretsTable) -> DbResult<T>) -> Result<T, Failure> {
        let read = |transaction: &ReadTransaction| work(&transaction.open_table(SECRETS)?);
        // Retryable, because another orchestrator's disk may be healthy.
        let elsewhere = |error| Failure::retry(format!("{}; try another orchestrator", self.db.failure(&error)));
        self.db.read(read).map_err(elsewhere)
    }

    /// Stores an enrollment secret until it expires.
    pub async fn put(&self, put: PutEnrollmentSecret) -> Result<(), Failure> {
        self.write_table(move |table| {
            let is_stored = table.get(&put.token.0)?.is_some();
            if !is_stored {
                let stored = StoredSecret { value: put.value, expires: put.expires };
                table.insert(&put.token.0, codec::encode(&stored).as_slice())?;
            }
            Ok(())
        })
        .await
    }

    /// All stored secrets, for transfer to another orchestrator.
    pub fn all(&self) -> Result<Vec<PutEnrollmentSecret>, Failure> {
        self.read_table(|table| {
            let mut all = Vec::new();
            for entry in table.iter()? {
                let (token, bytes) = entry?;
                let StoredSecret { value, expires } = decode_secret(bytes.value())?;
                all.push(PutEnrollmentSecret { token: TokenId(*token.value()), value, expires });
            }
            Ok(all)
        })
    }

    /// A token's enrollment secret, unless it has been erased.
    pub fn get(&self, token: &TokenId) -> Result<Option<[u8; 32]>, Failure> {
        self.read_table(|table| {
            let Some(bytes) = table.get(&token.0)? else { return Ok(None) };
            Ok(Some(decode_secret(bytes.value())?.value))
        })
    }

    /// Erases the secrets of finished tokens and, if the time is known, of tokens that expired `ERASE_AFTER_EXPIRY`
    /// ago.
    pub async fn erase_unneeded(
        &self,
        now: Option<UnixMillis>,
        is_done: impl Fn(&TokenId) -> bool,
    ) -> Result<(), Failure> {
        let to_erase = self.read_table(|table| {
            let mut to_erase = Vec::new();
            for entry in table.iter()? {
                let (token, bytes) = entry?;
                let id = TokenId(*token.value());
                let expires = decode_secret(bytes.value())?.expires;
                if self.has_stayed_expired(id, now.is_some_and(|now| expires < now)) || is_done(&id) {
                    to_erase.push(id.0);
                }
            }
            Ok(to_erase)
        })?;
        if to_erase.is_empty() {
            return Ok(());
        }
        self.with_expired_since(|expired| expired.retain(|token, _| !to_erase.contains(&token.0)));
        self.write_table(move |table| {
            for token in &to_erase {
                table.remove(token)?;
            }
            Ok(())
        })
        .await
    }

    /// Whether a token has been expired for `ERASE_AFTER_EXPIRY` without a break. Each call starts or resets the
    /// token's timer, according to `is_past_expiry`.
    fn has_stayed_expired(&self, token: TokenId, is_past_expiry: bool) -> bool {
        let now = self.clock.monotonic();
        self.with_expired_since(|expired| {
            if !is_past_expiry {
                expired.remove(&token);
                return false;
            }
            now.saturating_sub(*expired.entry(token).or_insert(now)) >= ERASE_AFTER_EXPIRY
        })
    }

    fn with_expired_since<T>(&self, access: impl FnOnce(&mut BTreeMap<TokenId, Duration>) -> T) -> T {
        access(&mut self.expired_since.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

fn decode_secret(bytes: &[u8]) -> DbResult<StoredSecret> {
    codec::decode("enrollment secret", bytes).map_err(|error| redb::Error::Corrupted(error.to_string()))
}

#[cfg(test)]
mod tests {
    use testkit::FakeClock;

    use super::*;

    const EXPIRES: UnixMillis = UnixMillis(1000);
    const LATER: Option<UnixMillis> = Some(UnixMillis(1001));

    /// A store with the secrets of the tokens 1 to 3.
    async fn with_secrets() -> (EnrollmentSecrets, Arc<FakeClock>) {
        let clock = Arc::new(FakeClock::default());
        let env = Env { clock: clock.clone(), ..testkit::env(Arc::default()) };
        let secrets = EnrollmentSecrets::open(&env).await.unwrap();
        for number in 1..=3 {
            let put = PutEnrollmentSecret { token: TokenId([number; 32]), value: [number; 32], expires: EXPIRES };
            secrets.put(put).await.unwrap();
        }
        (secrets, clock)
    }

    fn stored_values(secrets: &EnrollmentSecrets) -> Vec<u8> {
        secrets.all().unwrap().iter().map(|secret| secret.value[0]).collect()
    }

    #[tokio::test]
    async fn secret_is_never_replaced_and_is_erased_once_its_token_is_done() {
        let (secrets, _) = with_secrets().await;
        let second = TokenId([2; 32]);
        secrets.put(PutEnrollmentSecret { token: second, value: [9; 32], expires: EXPIRES }).await.unwrap();
        secrets.erase_unneeded(None, |token| *token != second).await.unwrap();
        assert_eq!(stored_values(&secrets), [2]);
    }

    #[tokio::test]
    async fn secret_is_erased_only_after_an_unbroken_time_past_its_expiry() {
        let delay_ms = ERASE_AFTER_EXPIRY.as_secs() * 1000;
        for interruption in [None, Some(EXPIRES)] {
            let (secrets, clock) = with_secrets().await;
            for (waited_ms, now, remaining) in
                [(0, LATER, 3), (delay_ms, interruption, 3), (0, LATER, 3), (delay_ms - 1, LATER, 3), (1, LATER, 0)]
            {
                clock.advance_ms(waited_ms);
                secrets.erase_unneeded(now, |_| false).await.unwrap();
                assert_eq!(stored_values(&secrets).len(), remaining);
            }
        }
    }
}
