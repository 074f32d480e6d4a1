//! Lists the places that still have the removed data after a rewrite, each with the time at which it goes.

use std::path::PathBuf;

use actors_client::{RewritePlan, state};
use node_host::{human, text::safe_path};
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{
    ids::ClientId,
    limits,
    record::{Location, Storage},
    replicated::Forgotten,
};

/// The facts about the places that a rewrite does not reach.
pub struct Remains {
    pub client: ClientId,
    /// The storage of the snapshots, with its copies.
    pub storage: Storage,
    /// The client's forgotten and expired snapshots.
    pub forgotten: Vec<Forgotten>,
    /// The client's data directory, if it is on this machine.
    pub data_dir: Option<PathBuf>,
}

impl Remains {
    /// Gathers them without the client. None if no snapshot is affected.
    pub async fn for_admin(admin: &OperatorSession, plan: &RewritePlan) -> Result<Option<Self>, CliError> {
        let Some(record) = plan.affected.last().map(|affected| &affected.record) else { return Ok(None) };
        let records = admin.operator.storages_and_domains().await?;
        let review = admin.operator.review_snapshots(record.client, None).await?;
        let forgotten = review.snapshots.items.iter().filter_map(|it| it.disposition?.forgotten().copied()).collect();
        let storage = records.storage(&record.repository).cloned();
        Ok(storage.map(|storage| Self { client: record.client, storage, forgotten, data_dir: None }))
    }

    /// One paragraph for each place.
    pub fn places(&self, has_listed_originals: bool) -> Vec<String> {
        let mut places = vec![self.in_snapshots(has_listed_originals)];
        places.push(format!(
            "Among the storage's deleted objects, in its trash or as old versions, for 14 days after that prune.\n    \
             {} says how to empty a built-in storage's trash sooner.",
            command!("nuthatch node empty-trash --help").as_written()
        ));
        places.extend(self.storage.copies().iter().map(in_copy));
        for location in self.storage.locations().iter().filter(|it| it.settings.renews_locks_since().is_some()) {
            places.push(format!(
                "Under Object Lock in {:?}, for up to one lock period after it has been deleted there.",
                location.storage.name
            ));
        }
        places.push(self.in_caches());
        places.push(
            "In the snapshots of any other machine that had the same files, until those are rewritten too.".into(),
        );
        places
    }

    fn in_snapshots(&self, has_listed_originals: bool) -> String {
        let unpurged = self.forgotten.iter().filter(|forgotten| forgotten.purged.is_none());
        let prune = command!("nuthatch storage prune {} --max-unused 0", self.storage.name).as_written().line();
        let place = match unpurged.map(Forgotten::grace_ends).max() {
            _ if has_listed_originals => {
                "In the originals, until a prune seven days after they are forgotten.".to_owned()
            }
            Some(end) => format!("In the forgotten and expired snapshots, until a prune after {}.", human::time(end)),
            None => return format!("In partly used packs, unless this has run since the last purge: {prune}"),
        };
        let forget = command!("nuthatch snapshot forget --client {} --forgotten --now --yes", self.client.short());
        format!(
            "{place}\n    A weekly prune leaves some unused data, so an admin must then run: {prune}\n    \
             To erase it without waiting or undo, run: {} && {prune} --now",
            forget.as_written().line()
        )
    }

    fn in_caches(&self) -> String {
        let names = [state::CACHE.name, state::AGENT_CACHE.name];
        let caches = match &self.data_dir {
            Some(data_dir) => names.map(|name| safe_path(&data_dir.join(name))).join(" and "),
            None => format!("{} in its data directory", names.join(" and ")),
        };
        format!(
            "In the machine's cache, which has names and files of up to {} bytes, until you delete {caches}.",
            limits::INLINE_BYTES_MAX
        )
    }
}

fn in_copy(copy: &Location) -> String {
    let name = &copy.storage.name;
    let when = match copy.settings.delay_secs {
        0 => "after that prune".to_owned(),
        secs => format!("{} after that prune", human::span(secs.saturating_mul(1000))),
    };
    let connected = if copy.settings.is_disk() { ", once the disk is plugged in" } else { "" };
    format!(
        "In the copy {name:?}, until {} or its weekly sweep {when}{connected}, and then among its deleted \
         objects.\n    To erase it sooner, see \"Delete it from each copy\" in docs/erasing.md.",
        command!("nuthatch storage copy run {} --prune", name).as_written()
    )
}
