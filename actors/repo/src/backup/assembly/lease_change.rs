//! Carries the assembly's state from one lease to the next.
//!
//! Invariant: a commit closes copies of the open directories, so it does not affect the rest of the backup. A part's
//! tree has the entries read so far, without the file that is being read. In a later round it is the previous round's.

use super::*;

impl SnapshotAssembler {
    /// Finishes the trees and packs for a commit of everything read so far.
    pub fn finish_for_commit(&mut self) -> Result<CommitInput, RepoError> {
        if self.is_complete && self.open_directories.len() != 1 {
            return Err(RepoError::internal("a directory was not closed"));
        }

        // The walk may continue after this commit, so the open directories and the totals are restored below.
        let open_directories = self.open_directories.clone();
        let stats_before = self.stats;
        while self.open_directories.len() > 1 {
            self.apply_item(WalkItem::LeaveDirectory)?;
        }
        let root = self.open_directories.pop().ok_or_else(|| RepoError::internal("there is no root directory"))?;
        let mut root = self.finish_directory(root)?;
        let unfinished_round = self
            .earlier_root
            .clone()
            .filter(|_| !self.is_complete)
            .map(|earlier| std::mem::replace(&mut root, earlier));
        let unfinished_files_node = self.reference_unfinished_files(unfinished_round.as_ref())?;
        self.close_pack(PackKind::Data);
        self.close_pack(PackKind::Tree);

        let stats = BackupStats { problems: self.problems.count, ..self.stats };
        self.open_directories = open_directories;
        // The nodes that were just made are uploaded in any case, so they still count as new chunks.
        self.stats = BackupStats { chunks_new: stats.chunks_new, bytes_new: stats.bytes_new, ..stats_before };

        let problems = self.problems.clone();
        let last_packs = std::mem::take(&mut self.finished_objects);
        let volumes = std::mem::take(&mut self.volumes);
        let owners = self.owners.clone();
        let coverage = self.coverage.clone();
        let not_stored = self.not_stored;
        let shortfall = self.shortfall;
        let is_complete = self.is_complete;
        let encrypted_files = self.encrypted_files + if is_complete { 0 } else { self.encrypted_in_open_dirs };
        Ok(CommitInput {
            encrypted_files,
            root,
            stats,
            not_stored,
            volumes,
            coverage,
            owners,
            unfinished_files_node,
            disk_doubts: self.disk_doubts.clone(),
            problems,
            shortfall,
            is_complete,
            last_packs,
        })
    }

    /// Creates a node that references the chunks of the unfinished file, of imported files and of an unfinished round.
    /// No tree does yet, so a prune would otherwise delete them before the next part. Returns `None` if there are none.
    fn reference_unfinished_files(&mut self, unfinished_round: Option<&Entry>) -> Result<Option<ChunkId>, RepoError> {
        if self.is_complete {
            return Ok(None);
        }
        self.reference_imported_files()?;
        let files = self.file_pieces.pending_references().chain(self.imported.referenced_pieces.pending_references());
        let round = unfinished_round.into_iter().flat_map(branches_of).map(|branch| (&branch.node, true));
        let references = NodeNeeds::of(files.chain(round));
        if references == NodeNeeds::default() {
            return Ok(None);
        }
        self.store_node(Node::held(references)).map(|node| Some(node.id))
    }

    /// Closes the partly filled packs, and returns all finished objects for the next lease to upload.
    pub fn close_open_packs(&mut self) -> Vec<FinishedObject> {
        self.close_pack(PackKind::Data);
        self.close_pack(PackKind::Tree);
        std::mem::take(&mut self.finished_objects)
    }

    /// The names of the directories that are open, from the root down, without the root.
    pub fn open_directory_names(&self) -> Vec<Blob> {
        self.open_directories.iter().skip(1).map(|directory| directory.entry.name.clone()).collect()
    }

    /// The references of the unfinished trees, from which all data so far is reachable.
    pub fn unfinished_references(&self) -> NodeNeeds {
        let mut references = NodeNeeds::default();
        for directory_references in self.open_directories.iter().map(|directory| directory.node_builder.needs()) {
            references.nodes.extend_from_slice(&directory_references.nodes);
            references.chunks.extend_from_slice(&directory_references.chunks);
        }
        references.nodes.extend(self.earlier_root.iter().flat_map(branches_of).map(|branch| branch.node.id));
        let directory_nodes =
            self.open_directories.iter().flat_map(|directory| directory.branches.pending_references());
        for (reference, is_node) in
            directory_nodes.chain(self.file_pieces.pending_references()).chain(self.imported.references())
        {
            if is_node { &mut references.nodes } else { &mut references.chunks }.push(reference.id);
        }
        references
    }

    /// Resumes under a new lease. `unstored_objects` holds the objects that the previous one did not upload.
    pub fn resume(&mut self, arguments: AssemblyArguments, unstored_objects: &[FinishedObject]) {
        self.arguments = arguments;
        // The next commit is complete unless the walk sends another `EndOfPart`.
        self.is_complete = true;
        // Uploaded chunks are now found through the index. The others stay listed, so that they are not packed twice.
        self.unindexed_chunks.clear();
        for object in unstored_objects {
            if let FinishedObjectKind::Pack { rows, .. } = &object.kind {
                self.unindexed_chunks.extend(rows.iter().map(|row| row.id));
            }
        }
    }

    /// Starts from the count of encrypted files and the doubts with which an interrupted backup has committed its last part.
    pub fn continue_interrupted(&mut self, encrypted_files: u64, disk_doubts: Vec<DiskDoubt>) {
        self.disk_doubts = disk_doubts;
        self.encrypted_files = encrypted_files;
    }

    /// Resets the statistics that are reported per commit.
    pub fn reset_commit_stats(&mut self) {
        self.stats = BackupStats { bytes_read: 0, bytes_new: 0, chunks_new: 0, ..self.stats };
    }
}
