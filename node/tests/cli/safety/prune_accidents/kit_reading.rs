//! Reading directly from a storage that prunes have left many records in.

use std::{fs, path::PathBuf};

use protocol::{
    format::pruned::{self, PruneRecord},
    ids::{Sha256, SnapshotId},
};

use super::{PRUNE, server::Server};
use crate::support::fleet::put;

fn prune_records(server: &Server) -> Vec<PathBuf> {
    server.objects().into_iter().filter(|object| object.iter().any(|part| part == "pruned")).collect()
}

#[test]
#[ignore = "variation"]
fn readers_skip_the_commits_in_a_merged_prune_record_and_verify_reads_them() {
    let server = Server::new();
    let [first, purged, last] = ["one", "two", "three"].map(|text| {
        put(&server.path("source/file"), text);
        server.back_up()
    });
    server.run(&format!("snapshot forget --client a {purged} --now --yes")).well();
    server.run(PRUNE).well();

    // These stand for the prunes of sixteen weeks.
    let any = prune_records(&server).remove(0);
    for week in 1..=16_u8 {
        let bytes = pruned::encode(&[SnapshotId([week; 32])]);
        fs::write(any.with_file_name(format!("{week:024x}-{}=", Sha256::of(&bytes))), bytes).unwrap();
    }
    server.run(PRUNE).well();
    let is_plain = |path: &PathBuf| PruneRecord::decode(&fs::read(path).unwrap()).unwrap().included.is_empty();
    let (plain, merged): (Vec<_>, Vec<_>) = prune_records(&server).into_iter().partition(is_plain);
    assert_eq!(merged.len(), 1);
    for path in plain.iter() {
        fs::remove_file(path).unwrap();
    }

    let readers = ["--from-storage disk", "--from-storage disk --kit-file kit"];
    for reader in readers {
        let shown = server.run(&format!("snapshot show {} {reader}", &purged[..8])).well();
        assert_eq!(shown["id"], *purged);
        assert!(shown["notes"].to_string().contains("was purged"), "{shown}");
        assert_eq!(server.run(&format!("snapshot list --forgotten {reader}")).well()["snapshots"][0]["id"], *purged);
        server.run(&format!("verify {reader}")).well();
    }

    let commit = server.objects().into_iter().find(|object| object.to_string_lossy().contains(&purged)).unwrap();
    fs::write(commit, "damaged").unwrap();
    for reader in readers {
        let listed = server.run(&format!("snapshot list {reader}")).well();
        let ids: Vec<_> = listed["snapshots"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap()).collect();
        assert_eq!(ids, [&first, &last]);
        let verified = server.run(&format!("verify {reader}"));
        assert_eq!(verified.code, 1, "{verified:?}");
        assert!(verified.json()["damage_list"][0]["object"].as_str().unwrap().contains(&purged), "{verified:?}");
    }
}
