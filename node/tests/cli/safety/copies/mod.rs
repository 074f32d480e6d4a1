//! Copies of a storage, with a second built-in storage as the copy.

mod checks;
mod commands;
mod incomplete;
mod lagging;
mod promotion;
mod rebuilds;
mod recovery;
mod retired_keys;
mod takeovers;
mod upkeep;

use std::fs;

use node_session::storage::{args::BucketArgs, location::read_location, storages};
use protocol::{record::LocationSettings, replicated::CopyRequest};
use serde_json::Value;

use crate::{
    safety::retention::admin,
    support::{
        fleet::{Done, Fleet, Node, put},
        host::split_line,
        trees::{files_below as files, put_small_files},
        waits::{await_published, with_session},
    },
};

/// A cluster with the client `a`, and a second storage that is not a copy yet.
pub struct Sites {
    far: Node,
    pub fleet: Fleet,
}

impl Sites {
    pub fn new() -> Self {
        let fleet = Fleet::ready();
        fleet.enroll("a", &fleet.token(&[])).well();
        let config = fleet.path("far.toml");
        let storage = "[storage]\nlisten = \"127.0.0.1:0\"\n";
        put(&config, &format!("data_dir = {:?}\nroles = [\"storage\"]\n{storage}", fleet.path("far")));
        let far = Node::start(&config, &["serving "]);
        Self { far, fleet }
    }

    /// The same with one snapshot, made with seed 1, that the copy `far` has too.
    fn copied() -> Self {
        let sites = Self::new();
        sites.back_up(1);
        sites.fill_copy();
        sites
    }

    /// Does the work of `storage copy add far` and `storage copy run far`, without the costly probe of the location.
    pub fn fill_copy(&self) {
        let address = format!("{}/nuthatch/copy", self.far.said[0]);
        let mut options = BucketArgs { region: Some("us-east-1".into()), ..BucketArgs::default() };
        options.credential.credentials_file = Some(self.fleet.path("far/objects/access/credentials"));
        with_session(&self.fleet.path("home"), async |session| {
            let (mut copy, credential) = read_location(&address, &options, "far").await.unwrap();
            let repository = storages(session).await.unwrap()[0].repository;
            copy.repository = repository;
            let location = session.operator.add_copy(copy, &credential, LocationSettings::default()).await.unwrap();
            session.operator.run_copy(repository, location.slot, CopyRequest::default(), |_| ()).await.unwrap();
        });
    }

    /// The address of the copy, followed by the option for its credential.
    pub fn far_location(&self) -> String {
        let credential = self.fleet.file("far/objects/access/credentials");
        format!("{}/nuthatch/copy --credentials-file {credential}", self.far.said[0])
    }

    pub fn copy(&self, line: &str) -> Done {
        admin(&self.fleet, &format!("storage copy {line}"))
    }

    /// Backs up files that depend on `seed`, and returns the snapshot's id.
    fn back_up(&self, seed: u64) -> Value {
        put_small_files(&self.fleet.path("source"), seed);
        let id = self.fleet.back_up("a").well()["snapshot"].clone();
        await_published(&self.fleet.path("home"));
        id
    }

    /// Restores `latest` without a cache, and compares it with the files of `seed`.
    #[track_caller]
    fn assert_restores(&self, seed: u64, options: &str) -> Done {
        let fleet = &self.fleet;
        let target = self.fleet.file("target");
        for stale in ["target", "a/cache"] {
            _ = fs::remove_dir_all(fleet.path(stale));
        }
        let args: Vec<&str> = ["restore", "latest", &target].into_iter().chain(split_line(options)).collect();
        let done = fleet.client("a", &args);
        done.well();
        put_small_files(&fleet.path("source"), seed);
        fleet.assert_restored("source", "target");
        done
    }
}
