//! The directories above the snapshots: `ids/ID`, `snapshots/TIME` and the links named `latest`.
//!
//! If several snapshots make up the machine, `latest` leads to `ids/ID+ID`, which merges them and is not listed.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use actors_client::snapshots::{ListedSnapshot, MachineTree, SnapshotListing};
use actors_net::tasks::TaskGroup;
use control::snapshots::{SnapshotCaution, SnapshotRef};
use env::Clock;
use jiff::{Timestamp, tz::TimeZone};
use node_session::{error::CliError, reader::ReaderSession};
use protocol::{
    codec::blob::Blob,
    format::tree::{Directory, Entry, EntryContent},
    ids::SnapshotId,
    time::UnixMillis,
};
use repo::RepoError;

use super::{
    lock,
    node::{self, MountNode, MountNodeRole, MountedSnapshot},
};

const IDS_DIRECTORY: &str = "ids";
const TIMES_DIRECTORY: &str = "snapshots";
const LATEST: &str = "latest";
/// The merged trees that keep their names: those of two days of hourly backups.
const MERGED_KEPT_MAX: usize = 48;
/// A listing, or a name that is not known, asks for new snapshots unless that was done this recently.
const LISTING_AGE_MAX: Duration = Duration::from_secs(1);
/// The same for `latest`, which a program may pass through for each file that it reads.
const LATEST_AGE_MAX: Duration = Duration::from_secs(10);
/// A request waits this long for the orchestrators, and then continues with the snapshots that are known.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// The snapshots of a session, as the top directories of a mount.
pub struct MountLayout {
    pub(crate) session: Arc<ReaderSession>,
    clock: Arc<dyn Clock>,
    names: Arc<Mutex<Arc<SnapshotNames>>>,
    /// The monotonic time at which the last refresh ended. It is locked while one is under way.
    refreshed_at: Arc<tokio::sync::Mutex<Duration>>,
    tasks: TaskGroup,
}

/// The names of the snapshots in one listing, each with its position there.
struct SnapshotNames {
    listing: SnapshotListing,
    ids: BTreeMap<String, usize>,
    times: BTreeMap<String, usize>,
    latest: Option<usize>,
    /// The merged trees that `latest` has meant, the newest first. Programs may still use the earlier ones.
    merged: VecDeque<(String, Arc<MachineTree>)>,
    /// The name of the one that it means now.
    merged_latest: Option<String>,
}

impl MountLayout {
    /// Lists the snapshots. The session shows their cautions, now and whenever a new snapshot has further ones.
    pub async fn open(session: Arc<ReaderSession>) -> Result<Self, RepoError> {
        let names = Arc::new(Mutex::new(Arc::new(SnapshotNames::list(&session, None).await?)));
        let clock = session.env().clock.clone();
        // The first listing always refreshes, so that a snapshot made right after mounting appears at once.
        Ok(Self { session, clock, names, refreshed_at: Arc::default(), tasks: TaskGroup::new() })
    }

    pub(crate) fn mount_point(&self) -> Arc<MountNode> {
        MountNode::new(0, MountNodeRole::MountPoint, directory_entry("", self.clock.now()), None)
    }

    /// Returns all nodes in one of the layout's directories.
    pub(crate) async fn list(&self, parent: &Arc<MountNode>) -> Vec<Arc<MountNode>> {
        self.refresh(LISTING_AGE_MAX).await;
        let names = lock(&self.names).clone();
        let listed: Vec<&str> = match parent.role {
            MountNodeRole::MountPoint => vec![IDS_DIRECTORY, LATEST, TIMES_DIRECTORY],
            MountNodeRole::ById => names.ids.keys().map(String::as_str).collect(),
            _ => names.times.keys().map(String::as_str).chain([LATEST]).collect(),
        };
        listed.into_iter().filter_map(|name| names.child(parent, name)).collect()
    }

    /// Returns the node with this name in one of the layout's directories.
    pub(crate) async fn lookup(&self, parent: &Arc<MountNode>, name: &str) -> Option<Arc<MountNode>> {
        if name == LATEST {
            self.refresh(LATEST_AGE_MAX).await;
        }
        let find = || lock(&self.names).child(parent, name);
        if let Some(found) = find() {
            return Some(found);
        }
        self.refresh(LISTING_AGE_MAX).await;
        find()
    }

    pub(crate) fn stop(&self) {
        self.tasks.abort_all();
    }

    /// Lists the snapshots again in the background, unless that was done within `age_max`, and waits briefly for it.
    async fn refresh(&self, age_max: Duration) {
        // If another refresh is under way, the orchestrators may be unreachable. Only its own request waits for it.
        let Ok(mut refreshed) = self.refreshed_at.clone().try_lock_owned() else { return };
        if !refreshed.is_zero() && self.clock.monotonic() < *refreshed + age_max {
            return;
        }
        let session = self.session.clone();
        let clock = self.clock.clone();
        let names = self.names.clone();
        self.tasks.spawn(async move {
            let previous = lock(&names).clone();
            match Box::pin(SnapshotNames::list(&session, Some(&previous))).await {
                Ok(listed) => *lock(&names) = Arc::new(listed),
                Err(error) => tracing::warn!("cannot check for new snapshots: {}", error.full_message()),
            }
            *refreshed = clock.monotonic();
        });
        tokio::select! {
            _ = self.refreshed_at.lock() => {}
            () = self.clock.sleep(REFRESH_TIMEOUT) => {}
        }
    }
}

impl SnapshotNames {
    async fn list(session: &ReaderSession, previous: Option<&Self>) -> Result<Self, RepoError> {
        let (listing, latest) = session.list_with_latest().await?;
        let mut names = Self::new(listing, latest);
        names.merged = previous.map(|previous| previous.merged.clone()).unwrap_or_default();
        if let Some(previous) = previous.filter(|old| old.ids == names.ids && !session.cautions.is_incomplete()) {
            names.merged_latest.clone_from(&previous.merged_latest);
        } else if let (Some(_), Err(error)) = (latest, Box::pin(names.merge_latest(session)).await) {
            // The single snapshots must stay available.
            session.cautions.show(&SnapshotCaution::PartUnreadable(error.message));
        }
        Ok(names)
    }

    async fn merge_latest(&mut self, session: &ReaderSession) -> Result<(), CliError> {
        let (selection, state) = session.catalog.select_state(&SnapshotRef::Latest.into(), &[]).await?;
        for caution in selection.cautions.iter().filter(|caution| caution.is_incomplete()) {
            session.cautions.show(caution);
        }
        // One snapshot of another job may be the whole state.
        let linked = self.latest.and_then(|position| self.listing.get(position)).map(|listed| listed.record.id);
        if state.layers.iter().any(|layer| Some(layer.record.id) != linked) {
            let name = Vec::from_iter(state.layers.iter().map(|layer| layer.record.id.short())).join("+");
            // A name has at most 255 bytes.
            let name = if name.len() > 255 { blake3::hash(name.as_bytes()).to_string() + "+" } else { name };
            self.merged.retain(|(other, _)| *other != name);
            self.merged.push_front((name.clone(), Arc::new(session.tree_of(state).await?)));
            self.merged.truncate(MERGED_KEPT_MAX);
            self.merged_latest = Some(name);
        }
        Ok(())
    }

    fn new(listing: SnapshotListing, latest: Option<SnapshotId>) -> Self {
        let mut ids = BTreeMap::new();
        let mut times = BTreeMap::new();
        let zone = TimeZone::system();
        // Older snapshots come first, so a new one never takes a name away.
        for (position, snapshot) in listing.iter().enumerate() {
            let short = snapshot.record.id.short();
            let time = time_name(snapshot, &zone);
            let id = if ids.contains_key(&short) { snapshot.record.id.to_string() } else { short };
            let time = if times.contains_key(&time) { format!("{time}-{id}") } else { time };
            ids.insert(id, position);
            times.insert(time, position);
        }
        let latest = listing.iter().position(|snapshot| Some(snapshot.record.id) == latest);
        Self { listing, ids, times, latest, merged: VecDeque::new(), merged_latest: None }
    }

    fn child(&self, parent: &Arc<MountNode>, name: &str) -> Option<Arc<MountNode>> {
        match (&parent.role, name) {
            (MountNodeRole::MountPoint, IDS_DIRECTORY) => Some(subdirectory(parent, name, MountNodeRole::ById)),
            (MountNodeRole::MountPoint, TIMES_DIRECTORY) => Some(subdirectory(parent, name, MountNodeRole::ByTime)),
            (MountNodeRole::MountPoint, LATEST) => self.latest_link(parent, &self.ids, &format!("{IDS_DIRECTORY}/")),
            (MountNodeRole::ByTime, LATEST) => self.latest_link(parent, &self.times, ""),
            (MountNodeRole::ByTime, _) => Some(snapshot_root(parent, name, self.by_time(name)?)),
            (MountNodeRole::ById, _) => Some(match self.merged.iter().find(|(other, _)| other == name) {
                Some((_, tree)) => tree_root(parent, name, tree.clone()),
                None => snapshot_root(parent, name, self.by_id(name)?),
            }),
            _ => None,
        }
    }

    fn by_time(&self, name: &str) -> Option<&ListedSnapshot> {
        self.listing.get(*self.times.get(name)?)
    }

    /// The snapshot with this name in `ids`. It also accepts the full id, which scripts have.
    fn by_id(&self, name: &str) -> Option<&ListedSnapshot> {
        match self.ids.get(name) {
            Some(position) => self.listing.get(*position),
            None => self.listing.iter().find(|snapshot| snapshot.record.id.to_string() == name),
        }
    }

    /// The link `latest`, whose target is `prefix` and the latest snapshot's name in `names`. The key of its node
    /// includes the target, because the kernel caches the target of an inode.
    fn latest_link(
        &self,
        parent: &Arc<MountNode>,
        names: &BTreeMap<String, usize>,
        prefix: &str,
    ) -> Option<Arc<MountNode>> {
        let (name, position) = names.iter().find(|(_, position)| Some(**position) == self.latest)?;
        let target = match &self.merged_latest {
            Some(merged) => format!("{}{IDS_DIRECTORY}/{merged}", if prefix.is_empty() { "../" } else { "" }),
            None => format!("{prefix}{name}"),
        };
        let key = node::child_key(parent.key, format!("{LATEST}/{target}").as_bytes());
        let what = EntryContent::Symlink { target: Blob(target.into()) };
        let entry = node::synthetic_entry(LATEST, what, self.listing.get(*position)?.record.taken_at());
        Some(MountNode::new(key, MountNodeRole::Latest, entry, Some(parent.clone())))
    }
}

fn subdirectory(parent: &Arc<MountNode>, name: &str, role: MountNodeRole) -> Arc<MountNode> {
    let mut entry = parent.entry.clone();
    entry.name = Blob(name.into());
    MountNode::new(node::child_key(parent.key, name.as_bytes()), role, entry, Some(parent.clone()))
}

/// The top directory of a snapshot, under `name`. Its key changes when the snapshot's manifest becomes readable or
/// unreadable.
fn snapshot_root(parent: &Arc<MountNode>, name: &str, listed: &ListedSnapshot) -> Arc<MountNode> {
    let record = &listed.record;
    match &listed.contents {
        Ok(snapshot) => tree_root(parent, name, Arc::new(MachineTree::of_snapshot(record.clone(), snapshot.clone()))),
        Err(error) => {
            let key = node::child_key(parent.key, format!("{name}/{}/unreadable", record.id).as_bytes());
            let entry = directory_entry(name, record.taken_at());
            MountNode::new(key, MountNodeRole::Unreadable(error.clone()), entry, Some(parent.clone()))
        }
    }
}

fn tree_root(parent: &Arc<MountNode>, name: &str, tree: Arc<MachineTree>) -> Arc<MountNode> {
    let record = tree.state.snapshot();
    let key = node::child_key(parent.key, format!("{name}/{}", record.id).as_bytes());
    let mut entry = tree.snapshot.root_if_backed_up().unwrap_or_else(|| directory_entry(name, record.taken_at()));
    entry.name = Blob(name.into());
    entry.what = EntryContent::Directory { content: tree.snapshot.manifest.root_directory() };
    MountNode::new(key, MountNodeRole::Stored(Arc::new(MountedSnapshot { key, tree })), entry, Some(parent.clone()))
}

fn directory_entry(name: &str, time: UnixMillis) -> Entry {
    node::synthetic_entry(name, EntryContent::Directory { content: Directory::new() }, time)
}

/// Returns the local time in RFC 3339 format, marked if the snapshot may lack files.
fn time_name(snapshot: &ListedSnapshot, zone: &TimeZone) -> String {
    let time = Timestamp::from_second((snapshot.record.taken_at().0 / 1000).cast_signed()).unwrap_or(Timestamp::MAX);
    let mark = match (snapshot.is_committed, snapshot.record.commit.complete) {
        (false, _) => "-uncommitted",
        (true, false) => "-partial",
        (true, true) => "",
    };
    format!("{}{mark}", time.display_with_offset(zone.to_offset(time)))
}
