//! Creates and updates shares. A share lets others read a snapshot or one path in it, either fixed or following the
//! newest backup.
//!
//! An offer is the signed, numbered request that creates, updates or revokes a share.
//!
//! A following share moves with its series, and on to the next series of the job's policy. It follows no other backup
//! of its path, which might have files that the shared series excludes. If it cannot move, it is marked as stopped.
//!
//! Invariant: a share's token is not stored. It is derived from the client's secret and a salt in the ledger.

use control::series::SeriesNote;
use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::{self, Signed},
    failure::Failure,
    ids::{PublicKey, SeriesId, SnapshotId},
    path::{OsStr, OsStrExt as _, Path, PathBuf},
    replicated::{Offer, Share, SnapshotRecord},
    share::{Excerpt, ShareToken},
    time::UnixMillis,
    wire,
};
use repo::{ExcerptRun, PathRegion, RepoError, Snapshot};

use crate::{
    Client, SnapshotReader,
    state::{self, formats::FollowingShare},
};

/// The extension of an excerpt which says that the share no longer follows the backups. It has no value.
const STOPPED_EXTENSION: u32 = 2;

/// Whether a share was made to follow later backups, and could not.
pub(super) fn has_stopped(excerpt: &Excerpt) -> bool {
    excerpt.more.get(STOPPED_EXTENSION).is_some()
}

/// The effect of a backup on a following share.
#[derive(Debug, PartialEq, Eq)]
enum ShareUpdate {
    /// The backup is of something else.
    Stay,
    Move,
    /// No further backup of the shared data is to be expected.
    Stop,
}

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

    /// Whether it was made to follow later backups, and could not.
    pub fn has_stopped(&self) -> bool {
        has_stopped(&self.excerpt)
    }
}

impl Client {
    /// Creates a share. The token alone is enough to read it.
    #[env::boxed]
    pub async fn create_share(&mut self, new: NewShare) -> Result<ShareToken, RepoError> {
        let (offer_count, _) = self.fetch_shares().await?;
        let salt = self.env.rng.array();
        if new.follows {
            let guest = self.share_token(&salt)?.guest_key();
            let path = Blob(new.path.as_os_str().as_bytes().to_vec());
            let following =
                FollowingShare { guest, salt, series: new.snapshot.commit.series, path, expires: new.expires };
            self.change_following_shares(|all| all.push(following)).await?;
        }
        self.put_share(offer_count, salt, new).await
    }

    /// Lists the unexpired shares.
    #[env::boxed]
    pub async fn shares(&self) -> Result<Vec<OwnShare>, Failure> {
        Ok(self.fetch_shares().await?.1)
    }

    /// Revokes a share.
    #[env::boxed]
    pub async fn end_share(&self, token: &ShareToken) -> Result<(), Failure> {
        self.change_following_shares(|all| all.retain(|following| following.guest != token.guest_key())).await?;
        let (offer_count, _) = self.fetch_shares().await?;
        self.send_offer(offer_count, token, None).await
    }

    /// Moves the following shares to this snapshot. An error does not fail the backup.
    pub(crate) async fn renew_shares(&mut self, new_snapshot: &SnapshotId) {
        if let Err(error) = self.try_renew_shares(new_snapshot).await {
            tracing::warn!(
                error = error.full_message(),
                "cannot update the shares; they stay unchanged until the next backup"
            );
        }
    }

    /// Moves the shares that follow `new_snapshot` to it, and marks those that can no longer follow.
    async fn try_renew_shares(&mut self, new_snapshot: &SnapshotId) -> Result<(), RepoError> {
        let following = self.following_shares();
        if following.is_empty() {
            return Ok(());
        }
        let (mut offer_count, shares) = self.fetch_shares().await?;
        let records = self.snapshots().await?;
        let Some(snapshot) = records.iter().find(|snapshot| snapshot.id == *new_snapshot) else { return Ok(()) };

        for FollowingShare { guest, salt, series, path, expires } in following {
            let Some(own) = shares.iter().find(|own| own.token.guest_key() == guest) else { continue };
            let path: PathBuf = OsStr::from_bytes(&path.0).into();
            let newest_in_series = records.iter().rfind(|record| record.commit.series == series);
            match decide_share_update(self, newest_in_series, snapshot, &path).await? {
                ShareUpdate::Stay => continue,
                ShareUpdate::Stop => {}
                ShareUpdate::Move => {
                    let new = NewShare { snapshot: snapshot.clone(), path: path.clone(), follows: true, expires };
                    match self.put_share(offer_count, salt, new).await {
                        Ok(_) => {
                            offer_count += 1;
                            if series != snapshot.commit.series {
                                self.move_share_to_series(&guest, snapshot.commit.series).await?;
                            }
                            continue;
                        }
                        Err(error)
                            if matches!(error.kind, repo::RepoErrorKind::NotFound | repo::RepoErrorKind::Invalid) =>
                        {
                            tracing::warn!("{error}: its share was not updated");
                        }
                        Err(error) => return Err(error),
                    }
                }
            }

            if !own.has_stopped() {
                tracing::warn!("the share of {} no longer follows the backups", path.display());
                // The excerpt from the ledger only goes back to the guest who already has it.
                let mut excerpt = own.excerpt.clone();
                excerpt.more.set(STOPPED_EXTENSION, &());
                let share = Share { salt, expires, sealed: own.token.encrypt_excerpt(&excerpt) };
                self.send_offer(offer_count, &own.token, Some((share, SnapshotId(excerpt.object.hash.0)))).await?;
                offer_count += 1;
            }
        }
        Ok(())
    }

    async fn move_share_to_series(&self, guest: &PublicKey, series: SeriesId) -> Result<(), Failure> {
        self.change_following_shares(|all| {
            for following in all.iter_mut().filter(|following| following.guest == *guest) {
                following.series = series;
            }
        })
        .await
    }

    /// The local records of the unexpired shares that follow the newest backup.
    fn following_shares(&self) -> Vec<FollowingShare> {
        let all = state::SHARES.load(&*self.env.disk);
        let now = self.env.clock.now();
        all.into_iter().flatten().filter(|following| following.expires > now).collect()
    }

    async fn change_following_shares(&self, change: impl FnOnce(&mut Vec<FollowingShare>)) -> Result<(), Failure> {
        let now = self.env.clock.now();
        let change_unexpired = |all: &mut Vec<FollowingShare>| {
            all.retain(|following| following.expires > now);
            change(all);
        };
        state::SHARES.change(&self.env, change_unexpired).await
    }

    /// Returns the number of committed offers, and the unexpired shares.
    async fn fetch_shares(&self) -> Result<(u64, Vec<OwnShare>), Failure> {
        let wire::Shares { offers: offer_count, shares, .. } = self.link.call(wire::ListShares {}).await?;
        let now = self.env.clock.now();
        let own = shares.into_iter().filter(|share| share.expires > now).map(|share| {
            let token = self.share_token(&share.salt)?;
            Ok(OwnShare { excerpt: token.decrypt_excerpt(&share.sealed)?, token, share })
        });
        Ok((offer_count, own.collect::<Result<_, Failure>>()?))
    }

    async fn put_share(&mut self, offer_count: u64, salt: [u8; 16], new: NewShare) -> Result<ShareToken, RepoError> {
        let NewShare { snapshot, path, follows, expires } = new;
        let context = self.context_to_read(&snapshot).await?;
        let segments = self.segments(&snapshot).await?;
        let data_dir = self.env.disk.location().into();
        let parameters =
            ExcerptRun { snapshot: snapshot.commit.object, segments, path, follows_later_snapshots: follows, data_dir };
        let excerpt = repo::excerpt(&context, parameters).await?;
        let token = self.share_token(&salt)?;
        self.send_offer(
            offer_count,
            &token,
            Some((Share { salt, expires, sealed: token.encrypt_excerpt(&excerpt) }, snapshot.id)),
        )
        .await?;
        Ok(token)
    }

    /// Signs and sends the next offer. Without a `share`, it revokes the token's share.
    async fn send_offer(
        &self,
        offer_count: u64,
        token: &ShareToken,
        share: Option<(Share, SnapshotId)>,
    ) -> Result<(), Failure> {
        let client = self.enrollment.client;
        let number = offer_count.saturating_add(1);
        let (share, snapshot) = share.unzip();
        let mut offer = Offer { client, number, guest: token.guest_key(), share, more: Default::default() };
        if let Some(snapshot) = &snapshot {
            offer.more.set(Offer::SNAPSHOT, snapshot);
        }
        let offer = Signed::new(&self.profile.commit_signer(), sign::OFFER, codec::encode(&offer));
        self.link.call(wire::PutShare { offer }).await
    }

    fn share_token(&self, salt: &[u8; 16]) -> Result<ShareToken, Failure> {
        let own = self.profile.current_keys().author().own_secrets;
        let newest = own.last().ok_or_else(|| Failure::internal("this client has no client secret"))?;
        Ok(ShareToken(self.link.trust().new_token(ShareToken::secret(newest, salt))))
    }
}

/// Decides what `new_snapshot` means for a share of `path`. `newest_in_series` is the newest of the share's series.
async fn decide_share_update(
    reader: &mut dyn SnapshotReader,
    newest_in_series: Option<&SnapshotRecord>,
    new_snapshot: &SnapshotRecord,
    path: &Path,
) -> Result<ShareUpdate, RepoError> {
    let Some(newest_in_series) = newest_in_series else { return Ok(ShareUpdate::Stop) };
    if newest_in_series.commit.series == new_snapshot.commit.series {
        return Ok(ShareUpdate::Move);
    }
    let job = newest_in_series.commit.series.job();
    let is_job_off = reader.policy().is_some_and(|policy| policy.jobs().iter().all(|other| other.name.id() != job));
    if job != new_snapshot.commit.series.job() && !is_job_off {
        return Ok(ShareUpdate::Stay);
    }

    let earlier = reader.show(newest_in_series).await?;
    if is_job_off {
        // Named paths can be backed up without any job.
        return Ok(if job.is_some() || is_of_policy(&earlier) { ShareUpdate::Stop } else { ShareUpdate::Stay });
    }
    let later = reader.show(new_snapshot).await?;
    let shared = |snapshot| PathRegion::of(repo::sources(snapshot)).intersection(&PathRegion::of([path.into()]));
    let shared_before = shared(&earlier);
    let shared_now = shared(&later);
    if !is_of_policy(&earlier) {
        // Nothing says whether the same paths will be named again. Their next backup ends the mark.
        let covers_share = shared_before.minus(&shared_now).is_empty();
        return Ok(if covers_share { ShareUpdate::Stop } else { ShareUpdate::Stay });
    }
    if !is_of_policy(&later) {
        return Ok(ShareUpdate::Stay);
    }
    let adds_no_source = !shared_now.is_empty() && shared_now.minus(&shared_before).is_empty();
    Ok(if adds_no_source { ShareUpdate::Move } else { ShareUpdate::Stop })
}

/// Whether a snapshot has the sources and the exclusions of its job's policy.
fn is_of_policy(snapshot: &Snapshot) -> bool {
    SeriesNote::of(&snapshot.manifest).is_some_and(|note| note.is_of_policy && !note.has_own_exclusions)
}

#[cfg(test)]
#[path = "shares_tests.rs"]
mod tests;
