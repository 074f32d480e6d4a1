//! Creates and updates shares. A share lets others read a snapshot or one path in it, either fixed or following the
//! newest backup.
//!
//! An offer is the signed, numbered request that creates, updates or revokes a share.
//!
//! Invariant: a share's token is not stored. It is derived from the client's secret and a salt in the ledger.

use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::{self, Signed},
    failure::Failure,
    ids::SnapshotId,
    path::{OsStr, OsStrExt as _, PathBuf},
    replicated::{Offer, Share, SnapshotRecord},
    share::{Excerpt, ShareToken},
    time::UnixMillis,
    wire,
};
use repo::{ExcerptJob, RepoError};

use crate::{
    Client, Reader as _,
    state::{self, formats::Following},
};

/// The parameters of a new share.
#[derive(Debug, Clone)]
pub struct NewShare {
    /// The snapshot to share.
    pub snapshot: SnapshotRecord,
    /// An absolute path in it.
    pub path: PathBuf,
    /// Whether later snapshots of the same sources take its place.
    pub follows: bool,
    /// The expiry time.
    pub expires: UnixMillis,
}

/// A share, as its owner sees it.
#[derive(Clone)]
pub struct OwnShare {
    /// The token that grants access.
    pub token: ShareToken,
    /// The currently shared content.
    pub excerpt: Excerpt,
    /// The ledger's record.
    pub share: Share,
}

impl OwnShare {
    /// The shared path.
    pub fn path(&self) -> PathBuf {
        OsStr::from_bytes(&self.excerpt.path.0).into()
    }
}

impl Client {
    /// Creates a share. The token alone is enough to read it.
    #[env::boxed]
    pub async fn share(&mut self, new: NewShare) -> Result<ShareToken, RepoError> {
        let (offers, _) = self.shares_now().await?;
        let salt = self.env.rng.array();
        if new.follows {
            let guest = self.share_token(&salt)?.guest();
            let path = Blob(new.path.as_os_str().as_bytes().to_vec());
            let following = Following { guest, salt, series: new.snapshot.commit.series, path, expires: new.expires };
            self.change_following(|all| all.push(following)).await?;
        }
        self.put_share(offers, salt, new).await
    }

    /// Lists the unexpired shares.
    #[env::boxed]
    pub async fn shares(&self) -> Result<Vec<OwnShare>, Failure> {
        Ok(self.shares_now().await?.1)
    }

    /// Revokes a share.
    #[env::boxed]
    pub async fn end_share(&self, token: &ShareToken) -> Result<(), Failure> {
        self.change_following(|all| all.retain(|following| following.guest != token.guest())).await?;
        let (offers, _) = self.shares_now().await?;
        self.offer(offers, token, None).await
    }

    /// Moves the following shares to this snapshot. An error does not fail the backup.
    pub(crate) async fn renew_shares(&mut self, made: &SnapshotId) {
        if let Err(error) = self.renew_all(made).await {
            tracing::warn!(
                error = error.full_message(),
                "cannot update the shares; they stay unchanged until the next backup"
            );
        }
    }

    /// Moves each share that follows the series of the snapshot `made` to that snapshot. A share whose path cannot be
    /// shared from it stays unchanged.
    async fn renew_all(&mut self, made: &SnapshotId) -> Result<(), RepoError> {
        let following = self.following();
        if following.is_empty() {
            return Ok(());
        }
        let (mut offers, shares) = self.shares_now().await?;
        let Some(snapshot) = self.snapshots().await?.into_iter().find(|snapshot| snapshot.id == *made) else {
            return Ok(());
        };
        let is_there = |following: &Following| shares.iter().any(|own| own.token.guest() == following.guest);
        for Following { salt, series, path, expires, .. } in following.into_iter().filter(is_there) {
            if series != snapshot.commit.series {
                continue;
            }
            let new = NewShare {
                snapshot: snapshot.clone(),
                path: OsStr::from_bytes(&path.0).into(),
                follows: true,
                expires,
            };
            match self.put_share(offers, salt, new).await {
                Ok(_) => offers += 1,
                Err(error) if matches!(error.kind, repo::Kind::NotFound | repo::Kind::Invalid) => {
                    tracing::warn!("{error}: its share was not updated");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The local records of the unexpired shares that follow the newest backup.
    fn following(&self) -> Vec<Following> {
        let all = state::SHARES.load(&*self.env.disk);
        let now = self.env.clock.now();
        all.into_iter().flatten().filter(|following| following.expires > now).collect()
    }

    async fn change_following(&self, change: impl FnOnce(&mut Vec<Following>)) -> Result<(), Failure> {
        let now = self.env.clock.now();
        let change_unexpired = |all: &mut Vec<Following>| {
            all.retain(|following| following.expires > now);
            change(all);
        };
        state::SHARES.change(&self.env, change_unexpired).await
    }

    /// Returns the number of committed offers, and the unexpired shares.
    async fn shares_now(&self) -> Result<(u64, Vec<OwnShare>), Failure> {
        let wire::Shares { offers, shares, .. } = self.link.call(wire::ListShares {}).await?;
        let now = self.env.clock.now();
        let own = shares.into_iter().filter(|share| share.expires > now).map(|share| {
            let token = self.share_token(&share.salt)?;
            Ok(OwnShare { excerpt: token.open(&share.sealed)?, token, share })
        });
        Ok((offers, own.collect::<Result<_, Failure>>()?))
    }

    async fn put_share(&mut self, offers: u64, salt: [u8; 16], new: NewShare) -> Result<ShareToken, RepoError> {
        let NewShare { snapshot, path, follows, expires } = new;
        let context = self.reading(&snapshot).await?;
        let segments = self.segments(&snapshot).await?;
        let data_dir = self.env.disk.location().into();
        let job = ExcerptJob { snapshot: snapshot.commit.object, segments, path, follows, data_dir };
        let excerpt = repo::excerpt(&context, job).await?;
        let token = self.share_token(&salt)?;
        self.offer(offers, &token, Some((Share { salt, expires, sealed: token.seal(&excerpt) }, snapshot.id))).await?;
        Ok(token)
    }

    /// Signs and sends the offer after the `offers` committed so far. Without a `share`, it revokes the token's share.
    async fn offer(&self, offers: u64, token: &ShareToken, share: Option<(Share, SnapshotId)>) -> Result<(), Failure> {
        let client = self.enrollment.client;
        let number = offers.saturating_add(1);
        let (share, snapshot) = share.unzip();
        let mut offer = Offer { client, number, guest: token.guest(), share, more: Default::default() };
        if let Some(snapshot) = &snapshot {
            offer.more.set(Offer::SNAPSHOT, snapshot);
        }
        let offer = Signed::new(&self.profile.commit_signer(), sign::OFFER, codec::encode(&offer));
        self.link.call(wire::PutShare { offer }).await
    }

    fn share_token(&self, salt: &[u8; 16]) -> Result<ShareToken, Failure> {
        let own = self.profile.present().author().own;
        let newest = own.last().ok_or_else(|| Failure::internal("this client has no client secret"))?;
        Ok(ShareToken(self.link.trust().token(ShareToken::secret(newest, salt))))
    }
}
