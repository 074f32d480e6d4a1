//! Carries the assembly's state from one lease to the next.
//!
//! Invariant: a commit closes copies of the open directories, so it does not affect the rest of the backup. A part's
//! tree has the entries read so far, without the file that is being read.

use super::*;

impl Assembly {
    /// Finishes the trees and packs for a commit of everything read so far.
    pub fn conclude(&mut self) -> Result<Assembled, RepoError> {
        if self.complete && self.directories.len() != 1 {
            return Err(RepoError::internal("a directory was not closed"));
        }

        // The walk may continue after this commit, so the open directories and the totals are restored below.
        let open_directories = self.directories.clone();
        let stats_before = self.stats;
        while self.directories.len() > 1 {
            self.item(Item::Leave)?;
        }
        let root = self.directories.pop().ok_or_else(|| RepoError::internal("there is no root directory"))?;
        let root = self.close(root)?;
        let unfinished_files_node = self.hold()?;
        self.close_pack(false);
        self.close_pack(true);

        let stats = Stats { problems: self.problems.count, ..self.stats };
        self.directories = open_directories;
        self.stats = Stats { chunks_new: stats.chunks_new, bytes_new: stats.bytes_new, ..stats_before };

        let problems = self.problems.clone();
        let last_packs = std::mem::take(&mut self.ready);
        let volumes = std::mem::take(&mut self.volumes);
        let owners = self.owners.clone();
        let coverage = self.coverage.clone();
        let not_stored = self.not_stored;
        let shortfall = self.shortfall;
        let is_complete = self.complete;
        let encrypted_files = self.encrypted_files + if is_complete { 0 } else { self.encrypted_at_pause };
        Ok(Assembled {
            encrypted_files,
            root,
            stats,
            not_stored,
            volumes,
            coverage,
            owners,
            held: unfinished_files_node,
            problems,
            shortfall,
            complete: is_complete,
            ready: last_packs,
        })
    }

    /// Creates a node that references the chunks of the unfinished file and of imported files, which no tree does yet.
    fn hold(&mut self) -> Result<Option<ChunkId>, RepoError> {
        if self.complete {
            return Ok(None);
        }
        self.hold_imported()?;
        let references = Needs::of(self.file.waiting().chain(self.imported.held.waiting()));
        if references == Needs::default() {
            return Ok(None);
        }
        self.node(Node::held(references)).map(|node| Some(node.id))
    }

    /// Closes the packs that still fill, to be stored under the next lease.
    pub fn suspend(&mut self) -> Vec<Ready> {
        self.close_pack(false);
        self.close_pack(true);
        std::mem::take(&mut self.ready)
    }

    /// The names of the directories that are open, from the root down, without the root.
    pub fn path(&self) -> Vec<Blob> {
        self.directories.iter().skip(1).map(|directory| directory.entry.name.clone()).collect()
    }

    /// The references of the unfinished trees, from which all data so far is reachable.
    pub fn needs(&self) -> Needs {
        let mut references = Needs::default();
        for directory_references in self.directories.iter().map(|directory| directory.nodes.needs()) {
            references.nodes.extend_from_slice(&directory_references.nodes);
            references.chunks.extend_from_slice(&directory_references.chunks);
        }
        let directory_nodes = self.directories.iter().flat_map(|directory| directory.content.waiting());
        for (reference, is_node) in directory_nodes.chain(self.file.waiting()).chain(self.imported.references()) {
            if is_node { &mut references.nodes } else { &mut references.chunks }.push(reference.id);
        }
        references
    }

    /// Resumes under a new lease. `unstored_objects` holds the objects that the previous one did not upload.
    pub fn resume(&mut self, arguments: AssemblyArguments, unstored_objects: &[Ready]) {
        self.arguments = arguments;
        self.complete = true;
        // Uploaded chunks are now found through the index.
        self.pending.clear();
        for object in unstored_objects {
            if let ReadyKind::Pack { rows, .. } = &object.kind {
                self.pending.extend(rows.iter().map(|row| row.id));
            }
        }
    }

    /// Starts from the count of encrypted files at which an interrupted backup has committed its last part.
    pub fn continue_count(&mut self, encrypted_files: u64) {
        self.encrypted_files = encrypted_files;
    }

    /// Resets the statistics that are reported per commit.
    pub fn count_anew(&mut self) {
        self.stats = Stats { bytes_read: 0, bytes_new: 0, chunks_new: 0, ..self.stats };
    }
}
