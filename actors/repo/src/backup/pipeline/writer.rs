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
use tokio::sync::oneshot;

use super::{
    batch::EncryptedBatch,
    memory::PipelineMemory,
    supervisor::{BackupSupervisorMessage, PartResult},
    upload::{self, UploadWorker, UploadWorkerArguments, UploadedObject, UploadedObjectKind},
    worker_pool::{self, WorkerLoad, WorkerPool},
};
use crate::{
    backup::{
        BackupOutcome, BackupRun, BackupStream,
        assembly::{
            CommitInput, OwnerIds, SnapshotAssembler,
            pending_objects::{FinishedObject, FinishedObjectKind},
            segments::{self, PackContents},
        },
        parents::newly_excluded::LastCompleteSnapshot,
        resume::{adopt_packs::AdoptedPacks, journal::StoredPack},
        torn_paths,
    },
    context::RepoContext,
    encrypt::ChunkEncryptor,
    error::{RepoError, RepoErrorKind},
    index::ChunkIndex,
    objects::ExpectedObject,
    paths,
    progress::RunProgress,
    recheck,
    upload_slots::Uplink,
    window::TransferWindow,
};

/// The problem reported when the suspect set is full, so that further losses may be untracked.
const TOO_MANY_SUSPECTS: &str = "the storage has lost more objects than can be tracked, so unchanged files may refer to \
                         missing data. Run `nuthatch verify` to list them. If the objects cannot be recovered, \
                         create a new domain and enroll the clients in it with new data directories. Keep the old \
                         data directories: their keys decrypt everything that can still be restored";

pub enum WriterMessage {
    Encrypted(EncryptedBatch),
    Uploaded(UploadedObject),
    /// A pack has become two, each of which will be reported.
    PackSplit,
    /// An upload failed because the lease has ended.
    LeaseEnded(FinishedObject, RepoError),
    /// Asks for an answer once the index resolves everything that has been assembled.
    IndexAll(oneshot::Sender<()>),
}

pub struct WriterArguments {
    pub context: RepoContext,
    pub run: Arc<BackupRun>,
    pub index: Arc<ChunkIndex>,
    pub memory: PipelineMemory,
    pub assembly: SnapshotAssembler,
    /// The number of the first batch.
    pub first_batch_number: u64,
    /// Objects from an earlier lease that still need uploading.
    pub unstored_objects: Vec<FinishedObject>,
    /// The packs adopted from expired leases.
    pub adopted: AdoptedPacks,
    /// The newest commit that is built upon.
    pub parent_commit: Option<ObjectName>,
    pub predecessor: LastCompleteSnapshot,
    pub progress: Arc<RunProgress>,
    pub supervisor: ActorRef<BackupSupervisorMessage>,
}

pub struct BackupWriter;

pub struct WriterState {
    context: RepoContext,
    run: Arc<BackupRun>,
    index: Arc<ChunkIndex>,
    progress: Arc<RunProgress>,
    supervisor: ActorRef<BackupSupervisorMessage>,
    upload_workers: WorkerPool<FinishedObject>,
    /// `None` while in use on a blocking thread, and after it was returned to the supervisor.
    assembly: Option<SnapshotAssembler>,
    /// Batches that arrived before their predecessors. Memory credit bounds their number.
    early_batches: BTreeMap<u64, EncryptedBatch>,
    next_batch_number: u64,
    uploads_in_flight: usize,
    /// Packs that are stored and in no segment yet, and how many rows they have.
    unindexed_packs: Vec<PackContents>,
    unindexed_rows: usize,
    /// Rows of all packs that were made, stored or not.
    rows_total: usize,
    segments: Vec<ExpectedObject>,
    /// The number of segments written for adopted packs.
    adopted_segment_count: usize,
    parent_commit: Option<ObjectName>,
    predecessor: LastCompleteSnapshot,
    bytes_stored: u64,
    /// Packs that no commit names yet, and how many of them were there at the start.
    uncommitted_packs: Vec<StoredPack>,
    adopted_pack_count: usize,
    /// Whether the last batch has come.
    has_last_batch: bool,
    commit_input: Option<CommitInput>,
    /// The reader, while it waits for everything to be indexed.
    index_waiter: Option<oneshot::Sender<()>>,
    /// The error that ended the lease. Objects then collect for the next lease.
    lease_end_error: Option<RepoError>,
    unstored_objects: Vec<FinishedObject>,
}

impl Actor for BackupWriter {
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
            run,
            index,
            memory: PipelineMemory { credit, buffers, .. },
            assembly,
            first_batch_number,
            unstored_objects,
            adopted,
            parent_commit,
            predecessor,
            progress,
            supervisor,
        } = arguments;

        let mut uploads = WorkerPool::new();
        let window = TransferWindow::new(run.parallel_uploads, context.cores(), context.objects.retry_count());
        progress.watch_backlog(&credit);
        let uplink = Uplink::new(context.clone(), progress.clone(), window, credit, buffers);
        for _ in 0..window.max_size() {
            let load = WorkerLoad::default();
            let arguments = UploadWorkerArguments {
                context: context.clone(),
                lease: run.lease.id,
                journal: run.journal.clone(),
                writer: myself.clone(),
                load: load.clone(),
                uplink: uplink.clone(),
            };
            let (upload, _) = Actor::spawn_linked(None, UploadWorker, arguments, myself.get_cell()).await?;
            uploads.add(upload, load);
        }

        let mut state = WriterState {
            context,
            run,
            index,
            progress,
            supervisor,
            upload_workers: uploads,
            assembly: Some(assembly),
            early_batches: BTreeMap::new(),
            next_batch_number: first_batch_number,
            uploads_in_flight: 0,
            unindexed_packs: Vec::new(),
            unindexed_rows: 0,
            rows_total: 0,
            adopted_segment_count: adopted.segments.len(),
            segments: adopted.segments,
            parent_commit,
            predecessor,
            bytes_stored: adopted.bytes_stored,
            adopted_pack_count: adopted.packs.len(),
            uncommitted_packs: adopted.packs,
            has_last_batch: false,
            commit_input: None,
            index_waiter: None,
            lease_end_error: None,
            unstored_objects: Vec::new(),
        };
        // These objects were finished under the previous lease, which ended before they were uploaded.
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
                // The workers finish in any order, but trees must be built in the order of the walk.
                state.early_batches.insert(batch.number, batch);
                while let Some(batch) = state.early_batches.remove(&state.next_batch_number) {
                    state.next_batch_number += 1;
                    state.assemble_batch(batch).await?;
                }
            }
            WriterMessage::Uploaded(stored) => state.record_uploaded(stored)?,
            WriterMessage::IndexAll(waiter) => {
                state.index_waiter = Some(waiter);
                let open_packs = state.assembly.as_mut().map(SnapshotAssembler::close_open_packs).unwrap_or_default();
                state.upload_all(open_packs)?;
            }
            WriterMessage::PackSplit => state.uploads_in_flight += 1,
            WriterMessage::LeaseEnded(object, error) => {
                state.uploads_in_flight -= 1;
                state.unstored_objects.push(object);
                state.stop_for_ended_lease(error);
            }
        }

        match state.write_segment_or_commit().await {
            // `Fenced` means that the lease has ended. That must not fail the actor, whose state the next lease needs.
            Err(error) if error.kind == RepoErrorKind::Fenced => state.stop_for_ended_lease(error),
            result => result?,
        }
        state.finish_if_lease_ended()?;
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<WriterMessage>,
        event: SupervisionEvent,
        _: &mut WriterState,
    ) -> Result<(), ActorProcessingErr> {
        worker_pool::propagate_child_failure(event)
    }
}

impl WriterState {
    /// Uploads an index segment or writes the commit, if one of them is due.
    async fn write_segment_or_commit(&mut self) -> Result<(), RepoError> {
        if self.lease_end_error.is_some() {
            return Ok(());
        }
        if (self.commit_input.is_some() || self.index_waiter.is_some()) && self.uploads_in_flight == 0 {
            // Everything is uploaded. The commit or the answer follows once every pack is in an index segment.
            if !self.unindexed_packs.is_empty() {
                return self.upload_segment().await;
            }
            if let Some(waiter) = self.index_waiter.take() {
                let _ = waiter.send(());
            }
            self.write_commit().await
        } else if self.unindexed_rows >= segments::rows_max() {
            self.upload_segment().await
        } else {
            Ok(())
        }
    }

    /// Stops uploading and suspends the walk, because the lease has ended.
    fn stop_for_ended_lease(&mut self, error: RepoError) {
        self.lease_end_error.get_or_insert(error);
        self.run.end_part.cancel();
    }

    /// After the lease has ended and the pipeline has drained, returns the state to the supervisor.
    fn finish_if_lease_ended(&mut self) -> Result<(), RepoError> {
        let Some(error) = self.lease_end_error.clone() else { return Ok(()) };
        let has_drained = self.has_last_batch && self.uploads_in_flight == 0;
        if !has_drained {
            return Ok(());
        }
        if let Some(assembly) = &mut self.assembly {
            self.unstored_objects.extend(assembly.close_open_packs());
        }
        self.finish_part(Err(error))
    }

    /// Sends the result of the part to the supervisor, with the state for the next lease. A second call does nothing.
    fn finish_part(&mut self, result: Result<BackupOutcome, RepoError>) -> Result<(), RepoError> {
        let Some(assembly) = self.assembly.take() else { return Ok(()) };
        let mut unstored_objects = std::mem::take(&mut self.unstored_objects);
        let uncommitted_packs = std::mem::take(&mut self.uncommitted_packs);
        // The next lease adopts the packs that are stored, and makes segments of them itself.
        unstored_objects.retain(|object| !matches!(object.kind, FinishedObjectKind::Segment));
        let message = BackupSupervisorMessage::WriterFinished(Box::new(PartResult {
            result,
            assembly,
            unstored_objects,
            uncommitted_packs,
        }));
        self.supervisor.send_message(message).map_err(|_| RepoError::internal("the backup's supervisor has stopped"))
    }

    /// Adds a batch to the packs and trees, and uploads the objects that it completes. After the last batch it finishes
    /// the trees for the commit, unless the lease has ended.
    async fn assemble_batch(&mut self, batch: EncryptedBatch) -> Result<(), RepoError> {
        let after_last_batch = || RepoError::internal("a batch arrived after the final batch");
        let mut assembly = self.assembly.take().ok_or_else(after_last_batch)?;
        let is_last_batch = batch.is_last;
        let (assembly, finished_objects) = self
            .context
            .run_blocking(move || {
                let finished_objects = assembly.add_batch(batch);
                (assembly, finished_objects)
            })
            .await;
        self.upload_all(finished_objects?)?;

        self.has_last_batch = is_last_batch;
        if is_last_batch && self.lease_end_error.is_none() {
            let (assembly, commit_input) = self
                .context
                .run_blocking(move || {
                    let mut assembly = assembly;
                    let commit_input = assembly.finish_for_commit();
                    (assembly, commit_input)
                })
                .await;
            let mut commit_input = commit_input?;
            self.upload_all(std::mem::take(&mut commit_input.last_packs))?;
            self.assembly = Some(assembly);
            self.commit_input = Some(commit_input);
        } else {
            self.assembly = Some(assembly);
        }
        Ok(())
    }

    /// Hands objects to the upload actors, or keeps them for the next lease if this one has ended.
    fn upload_all(&mut self, objects: Vec<FinishedObject>) -> Result<(), RepoError> {
        if self.lease_end_error.is_some() {
            self.unstored_objects.extend(objects);
            return Ok(());
        }
        for object in objects {
            self.uploads_in_flight += 1;
            if let FinishedObjectKind::Pack { rows, .. } = &object.kind {
                self.rows_total += rows.len();
            }
            let len = object.bytes.len() as u64;
            self.upload_workers.send_to_least_busy(object, len)?;
        }
        // End the part early enough that the data in flight still fits in this commit.
        let expected_segments = self.adopted_segment_count + self.rows_total / segments::rows_max();
        if expected_segments.max(self.segments.len()) >= limits::PARTIAL_COMMIT_SEGMENTS {
            self.run.end_part.cancel();
        }
        Ok(())
    }

    fn record_uploaded(&mut self, stored: UploadedObject) -> Result<(), RepoError> {
        self.uploads_in_flight -= 1;
        self.bytes_stored += stored.len;
        self.progress.bytes_moved.add(stored.len);
        match stored.kind {
            UploadedObjectKind::Pack { rows, pack } => {
                self.uncommitted_packs.push(pack);
                self.unindexed_rows += rows.len();
                self.unindexed_packs.push((pack.pack, rows));
            }
            UploadedObjectKind::Segment(bytes) => {
                self.index.add_written_segment(stored.name, &bytes)?;
                let key = self.context.keys.segment_object(stored.name);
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
        let packs = segments::take_packs_for_segment(&mut self.unindexed_packs, segments::rows_max());
        self.unindexed_rows = self.unindexed_packs.iter().map(|(_, rows)| rows.len()).sum();
        if let Some(assembly) = &mut self.assembly {
            assembly.forget_indexed_chunks(packs.iter().flat_map(|(_, rows)| rows).map(|row| &row.id));
        }
        let bytes = segments::encode(&self.context, packs).await?;
        self.upload_all(vec![FinishedObject { kind: FinishedObjectKind::Segment, bytes, credit: None }])
    }

    /// Writes the commit object and reports the outcome.
    async fn write_commit(&mut self) -> Result<(), RepoError> {
        let Some(commit_input) = self.commit_input.take() else { return Ok(()) };
        let file_counts =
            protocol::replicated::FileCounts { all: commit_input.stats.files, encrypted: commit_input.encrypted_files };
        let CommitInput {
            root,
            mut stats,
            not_stored,
            volumes,
            coverage,
            owners,
            unfinished_files_node,
            disk_doubts,
            mut problems,
            shortfall,
            is_complete: complete,
            ..
        } = commit_input;
        let is_suspect_set_full =
            self.run.lease.view.suspects.len() + limits::SUSPECTS_AT_ONCE > limits::SUSPECT_OBJECTS_MAX;
        // The ledger may no longer record every lost object, so the snapshot must not be reported as flawless.
        if is_suspect_set_full {
            problems.add(Path::new("/"), TOO_MANY_SUSPECTS);
            stats.problems += 1;
        }

        let (excluded, excluded_files) = if complete {
            let (excluded, mut total) =
                Box::pin(self.predecessor.measure_newly_excluded(&self.context, &self.run)).await?;
            self.predecessor.add_replaced_by_online_copies(&mut total, &stats, &problems);
            (excluded, total)
        } else {
            Default::default()
        };

        // A snapshot must be restorable, so check the data that it reuses and the data that it has uploaded.
        self.index.verify_reuse_sample().await?;
        self.index.fail_if_pack_newly_damaged()?;
        self.recheck_uploads().await?;

        let keys = &self.context.keys;
        let run = &self.run;
        let import = run.stream.as_ref().and_then(BackupStream::as_import);
        let files = self.context.files.clone();
        let owned_import = import.cloned();
        let look_up_owners_and_readings = move || {
            let names =
                owned_import.map_or_else(|| local_owner_names(&*files, &owners), |import| import.owner_names(&owners));
            (names, files.confirm_readings())
        };
        let ((users, groups), readings) = self.context.run_blocking(look_up_owners_and_readings).await;
        let readings = readings.map_err(RepoError::invalid)?;

        let sources = import.and_then(|import| import.sources.get()).unwrap_or(&run.sources);
        stats.bytes_stored = self.bytes_stored;
        stats.packs = (self.uncommitted_packs.len() - self.adopted_pack_count) as u64;
        let finished_at = self.context.clock.now();
        let mut manifest = Manifest {
            host: run.host.clone(),
            paths: sources.iter().map(|path| paths::to_blob(path.as_os_str())).collect(),
            started: run.started_at,
            finished: finished_at,
            description: run.description.clone(),
            tags: run.tags.clone(),
            excludes: run.rules.describe(),
            program: import.map_or_else(|| run.program.clone(), |import| import.origin.manifest_program(&run.program)),
            stats,
            volumes,
            users,
            groups,
            problems: problems.for_manifest(),
            lease_granted_at: Some(run.lease.granted),
            excluded_files,
            disk_doubts: self.predecessor.disk_doubts_with(disk_doubts, run.started_at),
            more: run.rules.manifest_extensions(),
            root,
            ..Manifest::default()
        };
        manifest.set_readings(&readings);
        if import.is_none() {
            manifest.set_origin(self.context.files.system(), not_stored);
            manifest.set_cloud_kept(not_stored);
        }

        let (manifest, nodes) =
            ChunkEncryptor::new(keys.domain.codec)?.encrypt_manifest(keys, &run.lease.id, &manifest);
        let WrappedRing { key_certificate, ring, .. } = keys.wrapped_ring()?.clone();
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
            original_time: import.map(|import| import.taken_at()),
            coverage,
            file_counts: import.is_none().then_some(file_counts),
            counts_across_rotations: import.is_none() && keys.domain.generation > 0,
            excluded,
            requests_pin: import.is_some_and(|import| import.origin.is_pinned),
            stored_key: keys.stored_key.clone(),
            torn_paths: torn_paths::of_backup(keys, &problems, &self.predecessor.torn_paths),
            is_by_hand: run.rules.is_by_hand && run.stream.is_none(),
            more: Extensions::default(),
        };

        let bytes = Bytes::from(CommitObject::sign(&body, keys.signer()?));
        let name = upload::name_by_hash(&self.context, run.lease.id, bytes.clone()).await;
        self.context.objects.put(keys.commit_object(name), bytes).await?;
        // The storage may have been replaced or rolled back between upload attempts. Recheck the newest object before
        // the commit: the last segment or, if nothing is new, the parent.
        let parent_commit = self
            .parent_commit
            .map(|parent_commit| ExpectedObject { key: keys.commit_object(parent_commit), len: None });
        let newest_object = self.segments.last().copied().or(parent_commit);
        recheck::recheck(&self.context, newest_object.as_slice()).await?;

        let snapshot = SnapshotId(name.hash.0);
        let outcome = BackupOutcome {
            commit_facts: body.facts(name),
            snapshot_id: snapshot,
            imported_paths: import.and_then(|import| import.sources.get().cloned()).unwrap_or_default(),
            stats,
            not_stored,
            problems,
            shortfall,
            read_methods: readings,
        };
        self.finish_part(Ok(outcome))
    }

    /// Checks that the storage still has the packs and segments that the commit will name.
    async fn recheck_uploads(&self) -> Result<(), RepoError> {
        let keys = &self.context.keys;
        let expected_object = |stored_pack: &StoredPack| ExpectedObject {
            key: keys.pack_object(stored_pack.pack.name),
            len: Some(stored_pack.pack.len.into()),
        };
        let uploaded_objects: Vec<_> =
            self.uncommitted_packs.iter().map(expected_object).chain(self.segments.iter().copied()).collect();
        recheck::recheck(&self.context, &uploaded_objects).await
    }
}

/// Looks up the names of the owning users and groups.
fn local_owner_names(files: &dyn Files, owners: &OwnerIds) -> (Vec<Owner>, Vec<Owner>) {
    let owner = |id: u32, name: Option<OsString>| name.map(|name| Owner { id, name: paths::to_blob(&name) });
    let users = owners.users.iter().filter_map(|id| owner(*id, files.user(*id)));
    let groups = owners.groups.iter().filter_map(|id| owner(*id, files.group(*id)));
    (users.collect(), groups.collect())
}
