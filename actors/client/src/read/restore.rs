//! A restore that no longer needs its reader, and that waits for a storage that does not answer.

use std::{convert::Infallible, ops::Range, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use control::damage::Rescue;
use env::Clock;
use protocol::names::ObjectKey;
use repo::{CancellationToken, Context, Kind, Objects, Progress, RepoError, RestoreJob, RestoreOutcome};

use super::{Reader, RestoreRequest, running::RestorePublisher};
use crate::Client;

/// A restore with its keys and index segments.
pub(crate) struct PreparedRestore {
    context: Context,
    job: RestoreJob,
    rescue: Rescue,
    publisher: Option<RestorePublisher>,
}

impl PreparedRestore {
    pub async fn new<R: Reader + ?Sized>(
        reader: &mut R,
        request: RestoreRequest,
        cancel: CancellationToken,
    ) -> Result<Self, RepoError> {
        let context = reader.reading(&request.snapshot).await?;
        for key in reader.damaged(request.snapshot.repository) {
            context.damaged.note_earlier(key);
        }
        let parameters = RestoreJob {
            segments: reader.segments(&request.snapshot).await?,
            snapshot: request.snapshot.commit.object,
            path: request.path,
            target: request.target,
            options: request.options,
            memory_bytes: request.limits.memory_bytes,
            downloads: request.limits.transfers,
            cancel,
        };
        let publisher = if parameters.options.dry_run.is_none() { reader.restore_publisher() } else { None };
        Ok(Self { context, job: parameters, rescue: reader.rescue(), publisher })
    }

    /// Returns the outcome, and the objects that were found missing or damaged.
    #[env::boxed]
    pub async fn run(self, progress: Arc<Progress>) -> (Result<RestoreOutcome, RepoError>, Vec<ObjectKey>) {
        let Self { mut context, job: parameters, rescue, mut publisher } = self;
        let objects = context.objects.clone();
        let clock = context.clock.clone();
        context.objects = Arc::new(RetryingObjects { objects, clock, progress: progress.clone() });
        let damaged = context.damaged.clone();
        let cancel = parameters.cancel.clone();
        let host = context.host.clone();
        let is_waiting = || progress.waiting().is_some();
        let result = tokio::select! {
            never = host.keep_awake("A restore is running", &is_waiting) => match never {},
            never = Box::pin(publish(publisher.as_mut(), &progress)) => match never {},
            result = repo::restore_with_total(context, parameters, progress.clone()) => result,
            () = cancel.cancelled() => Err(RepoError::cancelled()),
        };
        if let Some(publisher) = publisher {
            Box::pin(publisher.end()).await;
        }
        if result.as_ref().is_ok_and(|outcome| outcome.has_damage) {
            progress.warn(format!(
                "Some stored data is missing or damaged. {rescue} Then restore again. Otherwise another snapshot may \
                 have the files."
            ));
        }
        (result, damaged.found())
    }
}

impl Client {
    /// Restores without publishing the progress, which people would take for a restore of the machine's files.
    pub(crate) fn restore_for_check(
        &mut self,
        request: RestoreRequest,
        cancel: CancellationToken,
    ) -> Pin<Box<dyn Future<Output = Result<RestoreOutcome, RepoError>> + Send + '_>> {
        // The type is erased, because the agent's future would be nested too deeply for the compiler.
        Box::pin(async move {
            let repository = request.snapshot.repository;
            let prepared =
                PreparedRestore { publisher: None, ..PreparedRestore::new(self, request, cancel.clone()).await? };
            let (result, damaged_keys) = prepared.run(Arc::default()).await;
            Reader::report(self, repository, &damaged_keys, &cancel).await;
            result
        })
    }
}

async fn publish(publisher: Option<&mut RestorePublisher>, progress: &Progress) -> Infallible {
    match publisher {
        Some(publisher) => publisher.follow(progress).await,
        None => std::future::pending().await,
    }
}

/// The time to wait out an outage. Like a backup, a restore may run unattended for days.
const TIMEOUT: Duration = Duration::from_secs(3600);
const PAUSE: Duration = Duration::from_secs(10);

/// Waits for objects that cannot be read now.
struct RetryingObjects {
    objects: Arc<dyn Objects>,
    clock: Arc<dyn Clock>,
    progress: Arc<Progress>,
}

#[env::boxed]
impl Objects for RetryingObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.objects.put(key, body).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let deadline = self.clock.monotonic() + TIMEOUT;
        let mut has_waited = false;
        loop {
            match self.objects.get(key, range.clone()).await {
                Err(error) if error.kind == Kind::Retry && self.clock.monotonic() < deadline => {
                    self.progress.wait_for(Some(error.full_message()));
                    has_waited = true;
                    self.clock.sleep(PAUSE).await;
                }
                done => {
                    if has_waited {
                        self.progress.wait_for(None);
                    }
                    return done;
                }
            }
        }
    }

    fn retries(&self) -> u64 {
        self.objects.retries()
    }

    async fn find_intact(&self, key: &ObjectKey) -> bool {
        self.objects.find_intact(key).await
    }

    async fn gone(&self, objects: &[repo::ExpectedObject]) -> Result<Vec<repo::ExpectedObject>, RepoError> {
        self.objects.gone(objects).await
    }
}
