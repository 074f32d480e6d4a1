//! The steps that edit policies, and the model of what a machine's policy excludes.
//!
//! The layers are not modelled. `policy explain` gives each machine's exclusions, and its next backups must obey them.

use std::{collections::BTreeSet, fs, path::Path};

use clap::ValueEnum;

use super::{
    alarms::Size,
    household::Household,
    machine::Machine,
    previews::{Edit, Intent, MAIN},
    rules::Checked,
    steps::{Sources, Who},
};
use crate::emergencies::last_state::model::Tree;

/// The limit of `Exclusion::LargeFiles`, which lies between a document and a photo.
const LARGEST_BYTES: u64 = 10_000;

/// The policy of the cluster, or that of one machine.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Layer {
    Cluster,
    Laptop,
    Desk,
    Twin,
}

impl Layer {
    pub fn machine(self) -> Option<Who> {
        match self {
            Self::Cluster => None,
            Self::Laptop => Some(Who::Laptop),
            Self::Desk => Some(Who::Desk),
            Self::Twin => Some(Who::Twin),
        }
    }
}

/// A setting that leaves files out. None of them matches a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Exclusion {
    /// One file in each directory.
    Few,
    /// The directory that has most of the files, and four fifths of the bytes.
    Photos,
    /// The same files, by their size.
    LargeFiles,
    /// All but one file in each directory.
    Most,
}

impl Exclusion {
    /// The field and its value.
    fn setting(self) -> (&'static str, &'static str) {
        match self {
            Self::Few => ("exclude", "7"),
            Self::Photos => ("exclude", "photos"),
            Self::LargeFiles => ("largest_file", "10kB"),
            Self::Most => ("exclude", "[1-9]*"),
        }
    }

    fn matches(self, root: &Path, path: &Path) -> bool {
        let mut names = path.iter().map(|name| name.to_str().unwrap());
        match self {
            Self::Few => names.any(|name| name == "7"),
            Self::Photos => names.any(|name| name == "photos"),
            Self::LargeFiles => {
                let metadata = fs::metadata(root.join(path)).unwrap();
                metadata.is_file() && metadata.len() > LARGEST_BYTES
            }
            Self::Most => names.any(|name| name.starts_with(|first| matches!(first, '1'..='9'))),
        }
    }

    /// The edit of a machine's policy, or else of the cluster's.
    pub fn edit(self, machine: Option<usize>, change: Change) -> Edit {
        let (field, value) = self.setting();
        let settings = match (self, change) {
            (Self::LargeFiles, Change::Remove) => format!("{field}=none"),
            (Self::LargeFiles, _) | (_, Change::Replace) => format!("{field}={value}"),
            (_, Change::Add) => format!("{field}+={value}"),
            (_, Change::Remove) => format!("{field}-={value}"),
        };
        let intent = Intent { field, value: value.into(), is_wanted: change != Change::Remove };
        Edit { machine, settings, intent: Some(intent) }
    }
}

/// The way in which an edit changes a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Change {
    Add,
    Remove,
    /// The list no longer inherits anything.
    Replace,
}

impl Machine {
    /// The entries that a backup of these sources must store in the job `main`.
    pub fn selected(&self, sources: &[&str]) -> Tree {
        self.selected_by(&self.exclusions, sources)
    }

    pub fn selected_by(&self, exclusions: &BTreeSet<Exclusion>, sources: &[&str]) -> Tree {
        let mut tree = self.files.below(sources);
        tree.retain(|path, _| !exclusions.iter().any(|exclusion| exclusion.matches(&self.files.root, path)));
        tree
    }
}

impl Household {
    /// Takes the exclusions of the machine's jobs from its effective policy.
    pub fn read_exclusions(&mut self, index: usize) -> Checked {
        let policy = self.effective_policy(index)?;
        let of_job = |job: &str| -> BTreeSet<Exclusion> {
            let is_set = |exclusion: &Exclusion| {
                let (field, value) = exclusion.setting();
                policy.has_in(job, field, value)
            };
            Exclusion::value_variants().iter().copied().filter(is_set).collect()
        };

        let machine = &mut self.machines[index];
        let job_exclusions = machine.job.as_ref().map(|job| of_job(&job.name)).unwrap_or_default();
        machine.has_cause_for_alarm |= self.has_damage && job_exclusions != machine.job_exclusions;
        machine.job_exclusions = job_exclusions;
        let exclusions = of_job(MAIN);
        if exclusions == machine.exclusions {
            return Ok(());
        }
        machine.exclusions = exclusions;
        machine.promises.before_exclusion = None;
        let selected = machine.selected(&[""]);
        machine.promises.unreadable.take_if(|(path, _)| !selected.contains_key(path));
        // A machine cannot measure an exclusion in a snapshot that it cannot read.
        machine.has_cause_for_alarm |= self.has_damage;
        Ok(())
    }

    /// With `insist`, the admin follows the advice for each machine whose own policy overrides the edit.
    pub fn change_exclusion(&mut self, edit: &Edit, insist: bool) -> Checked {
        let earlier_sizes: Vec<Size> = self.machines.iter().map(Size::of_next_backup).collect();
        let report = self.edit_policy(edit)?;

        for index in edit.scope(self.machines.len()) {
            if insist {
                self.overrule(index, edit, &report)?;
            }
            self.read_exclusions(index)?;
            self.back_up_after_exclusion(index, earlier_sizes[index])?;
        }
        Ok(())
    }

    pub fn change_sources(&mut self, index: usize, sources: Sources) -> Checked {
        let machine = &mut self.machines[index];
        machine.sources = sources;
        let settings = format!("sources={}", machine.absolute(sources).join(" sources+="));
        self.edit_policy(&Edit::of_machine(index, settings))?;
        self.back_up_after_edit(index)
    }

    /// Adds a machine's `srv` to the cluster's sources and removes it again. Each machine's own list overrides both.
    pub fn add_cluster_source(&mut self, index: usize) -> Checked {
        let path = self.machines[index].absolute(Sources::Srv).remove(0);
        let edit = |operator: &str, is_wanted| Edit {
            machine: None,
            settings: format!("sources{operator}{path}"),
            intent: Some(Intent { field: "sources", value: path.clone(), is_wanted }),
        };

        let addition = edit("+=", true);
        let report = self.edit_policy(&addition)?;
        // The model has no other set of sources that `srv` extends.
        if self.machines[index].sources == Sources::Home && self.overrule(index, &addition, &report)? {
            self.machines[index].sources = Sources::Both;
        }
        self.edit_policy(&edit("-=", false))?;
        self.back_up_after_edit(index)
    }
}
