//! The writer actor: puts encrypted batches in order, has them assembled and uploaded, and commits.
//!
//! Invariant: the commit object is written last, after every pack and segment that it needs was uploaded and rechecked.
//! Packs that cannot be uploaded because the lease has ended are returned for the next lease.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use env::Files;
use protocol::{
    codec::{blob::Blob, extensions::Extensions},
    format::{
        commit::{CommitBody, CommitObject},
        kit::WrappedRing,
        manifest::{Manifest, Owner},
    },
    ids::SnapshotId,
    limits,
    names::ObjectName,
    path::{OsString, Path},
};
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};

use super::{
    batch::EncryptedBatch,
    supervisor::{Ended, RootMessage},
    upload::{self, Stored, StoredKind, Upload, UploadArguments},
    worker_pool::{self, Load, WorkerPool},
};
use crate::{
    backup::{
        BackupJob, Outcome, Stream,
        assembly::{
            Assembled, Assembly, Owners,
            pending_objects::{Ready, ReadyKind},
            segments::{self, PackContents},
        },
        parents::newly_excluded::Predecessor,
        resume::{adopt_packs::Recovered, journal::StoredPack},
    },
    context::Context,
    recheck,
    encrypt::ChunkEncryptor,
    error::{Kind, RepoError},
    index::Index,
    objects::{ExpectedObject, uplink::Uplink},
    paths,
    progress::Progress,
    window::{Credit, Window},
};

/// The problem reported when the suspect set is full, so that further losses may be untracked.
const TOO_MANY_SUSPECTS: &str = "the storage has lost more objects than can be tracked, so unchanged files may refer to \
                         missing data. Run `nuthatch verify` to list them. If the objects cannot be recovered, \
                         create a new domain and enroll the clients in it with new data directories. Keep the old \
                         data directories: their keys decrypt everything that can still be restored";

pub enum WriterMessage {
    Encrypted(EncryptedBatch),
    Stored(Stored),
    /// A pack has become two, each of which will be reported.
    Split,
    /// An upload failed because the lease has ended.
    Unstored(Ready, RepoError),
}

pub struct WriterArguments {
    pub context: Context,
    pub job: Arc<BackupJob>,
    pub index: Arc<Index>,
    pub(crate) credit: Arc<Credit>,
    pub assembly: Assembly,
    /// The number of the first batch.
    pub next: u64,
    /// Objects from an earlier lease that still need uploading.
    pub unstored: Vec<Ready>,
    /// The packs adopted from expired leases.
    pub recovered: Recovered,
    /// The newest commit that is built upon.
    pub parent: Option<ObjectName>,
    pub predecessor: Predecessor,
    pub progress: Arc<Progress>,
    pub root: ActorRef<RootMessage>,
}

pub struct Writer;

pub struct WriterState {
    context: Context,
    job: Arc<BackupJob>,
    index: Arc<Index>,
    progress: Arc<Progress>,
    root: ActorRef<RootMessage>,
    uploads: WorkerPool<Ready>,
    /// `None` while in use on a blocking thread, and after it was returned to the supervisor.
    assembly: Option<Assembly>,
    /// Batches that arrived before their predecessors. Memory credit bounds their number.
    out_of_order: BTreeMap<u64, EncryptedBatch>,
    next: u64,
    in_flight: usize,
    /// Packs that are stored and in no segment yet, and how many rows they have.
    rows: Vec<PackContents>,
    rows_count: usize,
    /// Rows of all packs that were made, stored or not.
    rows_total: usize,
    segments: Vec<ExpectedObject>,
    /// The number of segments written for adopted packs.
    adopted_segments: usize,
    parent: Option<ObjectName>,
    predecessor: Predecessor,
    bytes_stored: u64,
    /// Packs that no commit names yet, and how many of them were there at the start.
    packs: Vec<StoredPack>,
    adopted_packs: usize,
    /// Whether the last batch has come.
    has_last_batch: bool,
    assembled: Option<Assembled>,
    /// The error that ended the lease. Objects then collect for the next lease.
    fenced: Option<RepoError>,
    unstored: Vec<Ready>,
}

impl Actor for Writer {
    type Msg = WriterMessage;
    type State = WriterState;
    type Arguments = WriterArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<WriterMessage>,
        arguments: WriterArguments,
    ) -> Result<WriterState, ActorProcessingErr> {
        let WriterArguments {
            context,
            job: run,
            index,
            credit,
            assembly,
            next: first_batch_number,
            unstored: unstored_objects,
            recovered: adopted,
            parent: parent_commit,
            predecessor,
            progress,
            root: supervisor,
        } = arguments;

        let mut uploads = WorkerPool::new();
        let window = Window::new(run.uploads, context.cores(), context.objects.retries());
        progress.watch_backlog(&credit);
        let uplink = Uplink::new(context.clock.clone(), context.objects.clone(), progress.clone(), window, credit);
        for _ in 0..window.max() {
            let load = Load::default();
            let arguments = UploadArguments {
                context: context.clone(),
                lease: run.lease.id,
                journal: run.journal.clone(),
                writer: myself.clone(),
                load: load.clone(),
                uplink: uplink.clone(),
            };
            let (upload, _) = Actor::spawn_linked(None, Upload, arguments, myself.get_cell()).await?;
            uploads.add(upload, load);
        }

        let mut state = WriterState {
            context,
            job: run,
            index,
            progress,
            root: supervisor,
            uploads,
            assembly: Some(assembly),
            out_of_order: BTreeMap::new(),
            next: first_batch_number,
            in_flight: 0,
            rows: Vec::new(),
            rows_count: 0,
            rows_total: 0,
            adopted_segments: adopted.segments.len(),
            segments: adopted.segments,
            parent: parent_commit,
            predecessor,
            bytes_stored: adopted.bytes_stored,
            adopted_packs: adopted.packs.len(),
            packs: adopted.packs,
            has_last_batch: false,
            assembled: None,
            fenced: None,
            unstored: Vec::new(),
        };
        state.upload_all(unstored_objects)?;
        Ok(state)
    }

    async fn handle(
        &self,
        _: ActorRef<WriterMessage>,
        message: WriterMessage,
        state: &mut WriterState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            WriterMessage::Encrypted(batch) => {
                state.out_of_order.insert(batch.number, batch);
                while let Some(batch) = state.out_of_order.remove(&state.next) {
                    state.next += 1;
                    state.assemble(batch).await?;
                }
            }
            WriterMessage::Stored(stored) => state.stored(stored)?,
            WriterMessage::Split => state.in_flight += 1,
            WriterMessage::Unstored(object, error) => {
                state.in_flight -= 1;
                state.unstored.push(object);
                state.fence(error);
            }
        }

        match state.advance().await {
            Err(error) if error.kind == Kind::Fenced => state.fence(error),
            result => result?,
        }
        state.end_if_fenced()?;
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<WriterMessage>,
        event: SupervisionEvent,
        _: &mut WriterState,
    ) -> Result<(), ActorProcessingErr> {
        worker_pool::propagate(event)
    }
}

impl WriterState {
    /// Uploads an index segment or writes the commit, if one of them is due.
    async fn advance(&mut self) -> Result<(), RepoError> {
        if self.fenced.is_some() {
            return Ok(());
        }
        if self.assembled.is_some() && self.in_flight == 0 {
            // Everything is uploaded. The commit follows once every pack is in an index segment.
            if self.rows.is_empty() { self.commit().await } else { self.upload_segment().await }
        } else if self.rows_count >= segments::rows_max() {
            self.upload_segment().await
        } else {
            Ok(())
        }
    }

    /// Stops uploading and suspends the walk, because the lease has ended.
    fn fence(&mut self, error: RepoError) {
        self.fenced.get_or_insert(error);
        self.job.wind_up.cancel();
    }

    /// After the lease has ended and the pipeline has drained, returns the state to the supervisor.
    fn end_if_fenced(&mut self) -> Result<(), RepoError> {
        let Some(error) = self.fenced.clone() else { return Ok(()) };
        let has_drained = self.has_last_batch && self.in_flight == 0;
        if !has_drained {
            return Ok(());
        }
        if let Some(assembly) = &mut self.assembly {
            self.unstored.extend(assembly.suspend());
        }
        self.end(Err(error))
    }

    /// Sends the result of the part to the supervisor, with the state for the next lease. A second call does nothing.
    fn end(&mut self, result: Result<Outcome, RepoError>) -> Result<(), RepoError> {
        let Some(assembly) = self.assembly.take() else { return Ok(()) };
        let mut unstored_objects = std::mem::take(&mut self.unstored);
        let uncommitted_packs = std::mem::take(&mut self.packs);
        // The next lease adopts the packs that are stored, and makes segments of them itself.
        unstored_objects.retain(|object| !matches!(object.kind, ReadyKind::Segment));
        let message = RootMessage::Ended(Box::new(Ended {
            result,
            assembly,
            unstored: unstored_objects,
            packs: uncommitted_packs,
        }));
        self.root.send_message(message).map_err(|_| RepoError::internal("the backup's supervisor has stopped"))
    }

    /// Adds a batch to the packs and trees, and uploads the objects that it completes. After the last batch it finishes
    /// the trees for the commit, unless the lease has ended.
    async fn assemble(&mut self, batch: EncryptedBatch) -> Result<(), RepoError> {
        let after_last_batch = || RepoError::internal("a batch arrived after the final batch");
        let mut assembly = self.assembly.take().ok_or_else(after_last_batch)?;
        let is_last_batch = batch.last;
        let (assembly, finished_objects) = self
            .context
            .run(move || {
                let finished_objects = assembly.absorb(batch);
                (assembly, finished_objects)
            })
            .await;
        self.upload_all(finished_objects?)?;

        self.has_last_batch = is_last_batch;
        if is_last_batch && self.fenced.is_none() {
            let (assembly, commit_input) = self
                .context
                .run(move || {
                    let mut assembly = assembly;
                    let commit_input = assembly.conclude();
                    (assembly, commit_input)
                })
                .await;
            let mut commit_input = commit_input?;
            self.upload_all(std::mem::take(&mut commit_input.ready))?;
            self.assembly = Some(assembly);
            self.assembled = Some(commit_input);
        } else {
            self.assembly = Some(assembly);
        }
        Ok(())
    }

    /// Hands objects to the upload actors, or keeps them for the next lease if this one has ended.
    fn upload_all(&mut self, objects: Vec<Ready>) -> Result<(), RepoError> {
        if self.fenced.is_some() {
            self.unstored.extend(objects);
            return Ok(());
        }
        for object in objects {
            self.in_flight += 1;
            if let ReadyKind::Pack { rows, .. } = &object.kind {
                self.rows_total += rows.len();
            }
            let len = object.bytes.len() as u64;
            self.uploads.give(object, len)?;
        }
        // End the part early enough that the data in flight still fits in this commit.
        let expected_segments = self.adopted_segments + self.rows_total / segments::rows_max();
        if expected_segments >= limits::SEGMENTS_WIND_UP {
            self.job.wind_up.cancel();
        }
        Ok(())
    }

    fn stored(&mut self, stored: Stored) -> Result<(), RepoError> {
        self.in_flight -= 1;
        self.bytes_stored += stored.len;
        self.progress.bytes_moved.add(stored.len);
        match stored.kind {
            StoredKind::Pack { rows, pack } => {
                self.packs.push(pack);
                self.rows_count += rows.len();
                self.rows.push((pack.pack, rows));
            }
            StoredKind::Segment(bytes) => {
                self.index.add(stored.name, &bytes)?;
                let key = self.context.keys.segment(stored.name);
                self.segments.push(ExpectedObject { key, len: Some(stored.len) });
            }
        }
        Ok(())
    }

    /// Makes an index segment of packs stored so far and uploads it.
    async fn upload_segment(&mut self) -> Result<(), RepoError> {
        if self.segments.len() >= limits::SEGMENTS_PER_COMMIT_MAX {
            return Err(RepoError::internal("the backup continued although its commit was full"));
        }
        let packs = segments::take(&mut self.rows, segments::rows_max());
        self.rows_count = self.rows.iter().map(|(_, rows)| rows.len()).sum();
        if let Some(assembly) = &mut self.assembly {
            assembly.settle(packs.iter().flat_map(|(_, rows)| rows).map(|row| &row.id));
        }
        let bytes = segments::encode(&self.context, packs).await?;
        self.upload_all(vec![Ready { kind: ReadyKind::Segment, bytes, credit: None }])
    }

    /// Writes the commit object and reports the outcome.
    async fn commit(&mut self) -> Result<(), RepoError> {
        let Some(commit_input) = self.assembled.take() else { return Ok(()) };
        let file_counts =
            protocol::replicated::FileCounts { all: commit_input.stats.files, encrypted: commit_input.encrypted_files };
        let Assembled {
            root,
            mut stats,
            not_stored,
            volumes,
            coverage,
            owners,
            held: unfinished_files_node,
            mut problems,
            shortfall,
            complete,
            ..
        } = commit_input;
        let is_suspect_set_full =
            self.job.lease.view.suspects.len() + limits::SUSPECTS_AT_ONCE > limits::SUSPECT_OBJECTS_MAX;
        if is_suspect_set_full {
            problems.add(Path::new("/"), TOO_MANY_SUSPECTS);
            stats.problems += 1;
        }

        let (excluded, excluded_files) = if complete {
            Box::pin(self.predecessor.excluded(&self.context, &self.job)).await?
        } else {
            Default::default()
        };

        self.index.check_sample().await?;
        self.index.check_trust()?;
        self.recheck_uploads().await?;

        let keys = &self.context.keys;
        let run = &self.job;
        let import = run.stream.as_ref().and_then(Stream::as_import);
        let files = self.context.files.clone();
        let owned_import = import.cloned();
        let look_up_owners_and_readings = move || {
            let names = owned_import.map_or_else(|| names(&*files, &owners), |import| import.names(&owners));
            (names, files.confirm_readings())
        };
        let ((users, groups), readings) = self.context.run(look_up_owners_and_readings).await;
        let readings = readings.map_err(RepoError::invalid)?;

        let sources = import.and_then(|import| import.sources.get()).unwrap_or(&run.sources);
        stats.bytes_stored = self.bytes_stored;
        stats.packs = (self.packs.len() - self.adopted_packs) as u64;
        let finished_at = self.context.clock.now();
        let mut manifest = Manifest {
            host: run.host.clone(),
            paths: sources.iter().map(|path| paths::blob(path.as_os_str())).collect(),
            started: run.started,
            finished: finished_at,
            description: run.description.clone(),
            tags: run.tags.clone(),
            excludes: run.rules.describe(),
            program: import.map_or_else(|| run.program.clone(), |import| import.origin.program(&run.program)),
            stats,
            volumes,
            users,
            groups,
            problems: problems.for_manifest(),
            more: run.rules.extensions(),
            root,
        };
        manifest.set_granted(run.lease.granted);
        manifest.set_excluded_files(excluded_files);
        manifest.set_readings(&readings);
        if import.is_none() {
            manifest.set_origin(self.context.files.system(), not_stored);
            manifest.set_cloud_kept(not_stored);
        }

        let (manifest, nodes) =
            ChunkEncryptor::new(keys.domain.codec)?.encrypt_manifest(keys, &run.lease.id, &manifest);
        let WrappedRing { key_certificate, ring, .. } = keys.for_kit()?.clone();
        let body = CommitBody {
            repository: keys.repository,
            domain: keys.domain.id,
            client: keys.client,
            lease: run.lease.id,
            sequence: run.lease.sequence,
            previous: run.lease.previous,
            series: run.lease.series,
            complete,
            at: finished_at,
            nodes,
            held: unfinished_files_node.into_iter().collect(),
            segments: self.segments.iter().map(|segment| segment.key.name).collect(),
            bytes_stored: self.bytes_stored,
            key_certificate,
            ring,
            own: keys.secrets.own.number,
            manifest: Blob(manifest),
            more: Extensions::default(),
        }
        .with_coverage(&coverage)
        .with_stored_key(keys.stored_key.as_ref())
        .with_file_counts(import.is_none().then_some(file_counts))
        .with_counts_across_rotations(import.is_none() && keys.domain.generation > 0)
        .with_excluded(excluded.as_ref())
        .with_pin_request(import.is_some_and(|import| import.origin.is_pinned))
        .with_imported(import.map(|import| import.origin.taken_at));

        let bytes = Bytes::from(CommitObject::seal(&body, keys.signer()?));
        let name = upload::name(&self.context, run.lease.id, bytes.clone()).await;
        self.context.objects.put(keys.commit(name), bytes).await?;
        // The storage may have been replaced or rolled back between upload attempts. Recheck the newest object before
        // the commit: the last segment or, if nothing is new, the parent.
        let parent_commit =
            self.parent.map(|parent_commit| ExpectedObject { key: keys.commit(parent_commit), len: None });
        let newest_object = self.segments.last().copied().or(parent_commit);
        recheck::recheck(&self.context, newest_object.as_slice()).await?;

        let snapshot = SnapshotId(name.hash.0);
        let outcome = Outcome { facts: body.facts(name), snapshot, stats, not_stored, problems, shortfall, readings };
        self.end(Ok(outcome))
    }

    /// Checks that the storage still has the packs and segments that the commit will name.
    async fn recheck_uploads(&self) -> Result<(), RepoError> {
        let keys = &self.context.keys;
        let expected_object = |stored_pack: &StoredPack| ExpectedObject {
            key: keys.pack(stored_pack.pack.name),
            len: Some(stored_pack.pack.len.into()),
        };
        let uploaded_objects: Vec<_> =
            self.packs.iter().map(expected_object).chain(self.segments.iter().copied()).collect();
        recheck::recheck(&self.context, &uploaded_objects).await
    }
}

/// Looks up the names of the owning users and groups.
fn names(files: &dyn Files, owners: &Owners) -> (Vec<Owner>, Vec<Owner>) {
    let owner = |id: u32, name: Option<OsString>| name.map(|name| Owner { id, name: paths::blob(&name) });
    let users = owners.users.iter().filter_map(|id| owner(*id, files.user(*id)));
    let groups = owners.groups.iter().filter_map(|id| owner(*id, files.group(*id)));
    (users.collect(), groups.collect())
}
