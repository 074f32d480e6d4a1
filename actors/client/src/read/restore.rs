//! A restore that no longer needs its reader, and that waits for a storage that does not answer.

use std::{convert::Infallible, ops::Range, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use control::damage::Rescue;
use env::Clock;
use protocol::names::ObjectKey;
use repo::{
    CancellationToken, RepoContext, RepoError, RepoErrorKind, RepoObjects, RestoreOutcome, RestoreRun, RunProgress,
    SnapshotView, SpaceNeeds, SpacePrecision,
};

use super::{RestoreRequest, SnapshotReader, running::RestorePublisher};
use crate::Client;

/// A restore with its keys and index segments.
pub(crate) struct PreparedRestore {
    context: RepoContext,
    parameters: RestoreRun,
    rescue: Rescue,
    publisher: Option<RestorePublisher>,
}

impl RestoreRequest {
    /// The parameters with which the repository carries it out.
    pub async fn into_run<R: SnapshotReader + ?Sized>(
        self,
        reader: &mut R,
        cancel: CancellationToken,
    ) -> Result<RestoreRun, RepoError> {
        let Self { snapshot, path, target, options, limits } = self;
        let (segments, snapshot) = (reader.segments(&snapshot).await?, snapshot.commit.object);
        let (memory_bytes, downloads) = (limits.memory_bytes, limits.transfers);
        Ok(RestoreRun { segments, snapshot, path, target, options, memory_bytes, downloads, cancel })
    }
}

impl PreparedRestore {
    pub async fn new<R: SnapshotReader + ?Sized>(
        reader: &mut R,
        request: RestoreRequest,
        cancel: CancellationToken,
    ) -> Result<Self, RepoError> {
        let mut context = reader.context_to_read(&request.snapshot).await?;
        if let Some(limit) = request.limits.download {
            limit.apply(&mut context, reader.policy());
        }
        for key in reader.known_damage(request.snapshot.repository) {
            context.damaged_objects.add_from_earlier_run(key);
        }
        let parameters = request.into_run(reader, cancel).await?;
        let publisher = if parameters.options.dry_run.is_none() { reader.restore_publisher() } else { None };
        Ok(Self { context, parameters, rescue: reader.rescue_options(), publisher })
    }

    /// Adds the space that it needs. The restore itself reports what cannot be read.
    pub async fn add_space(&self, needs: &mut SpaceNeeds, precision: SpacePrecision) {
        let view = SnapshotView::new(self.context.clone(), self.parameters.segments.clone());
        let _ = needs.add(&view, self.parameters.clone(), precision).await;
    }

    /// Returns the outcome, and the objects that were found missing or damaged.
    #[env::boxed]
    pub async fn run(self, progress: Arc<RunProgress>) -> (Result<RestoreOutcome, RepoError>, Vec<ObjectKey>) {
        let Self { mut context, parameters, rescue, mut publisher } = self;
        let objects = context.objects.clone();
        let clock = context.clock.clone();
        context.objects = Arc::new(RetryingObjects { objects, clock, progress: progress.clone() });
        let damaged = context.damaged_objects.clone();
        let cancel = parameters.cancel.clone();
        let host = context.host.clone();
        let is_waiting = || progress.wait_reason().is_some();
        let result = tokio::select! {
            never = host.keep_awake("A restore is running", &is_waiting) => match never {},
            never = Box::pin(publish_progress(publisher.as_mut(), &progress)) => match never {},
            result = repo::restore_with_total(context, parameters, progress.clone()) => result,
            () = cancel.cancelled() => Err(RepoError::cancelled()),
        };
        if let Some(publisher) = publisher {
            Box::pin(publisher.report_end()).await;
        }
        if result.as_ref().is_ok_and(|outcome| outcome.has_damage) {
            progress.warn(format!(
                "Some stored data is missing or damaged. {rescue} Then restore again. Otherwise another snapshot may \
                 have the files."
            ));
        }
        (result, damaged.found_by_this_run())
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
            SnapshotReader::report_damaged_objects(self, repository, &damaged_keys, &cancel).await;
            result
        })
    }
}

async fn publish_progress(publisher: Option<&mut RestorePublisher>, progress: &RunProgress) -> Infallible {
    match publisher {
        Some(publisher) => publisher.publish(progress).await,
        None => std::future::pending().await,
    }
}

/// The time to wait out an outage. Like a backup, a restore may run unattended for days.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(3600);
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Waits for objects that cannot be read now.
struct RetryingObjects {
    objects: Arc<dyn RepoObjects>,
    clock: Arc<dyn Clock>,
    progress: Arc<RunProgress>,
}

#[env::boxed]
impl RepoObjects for RetryingObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.objects.put(key, body).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let deadline = self.clock.monotonic() + OUTAGE_TIMEOUT;
        let mut has_waited = false;
        loop {
            match self.objects.get(key, range.clone()).await {
                Err(error) if error.kind == RepoErrorKind::Retry && self.clock.monotonic() < deadline => {
                    self.progress.set_wait_reason(Some(error.full_message()));
                    has_waited = true;
                    self.clock.sleep(RETRY_DELAY).await;
                }
                done => {
                    if has_waited {
                        self.progress.set_wait_reason(None);
                    }
                    return done;
                }
            }
        }
    }

    fn retry_count(&self) -> u64 {
        self.objects.retry_count()
    }

    async fn switch_to_intact_copy(&self, key: &ObjectKey) -> bool {
        self.objects.switch_to_intact_copy(key).await
    }

    async fn find_lost(&self, objects: &[repo::ExpectedObject]) -> Result<Vec<repo::ExpectedObject>, RepoError> {
        self.objects.find_lost(objects).await
    }
}
