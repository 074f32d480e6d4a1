//! Pruning when the orchestrator's cache of pack tables is damaged, or disagrees with the storage.

use std::{collections::BTreeSet, fs, path::PathBuf};

use super::{PRUNE, Server, kind_of, number};

/// Fills the cache, and returns its path.
fn filled_cache(server: &Server) -> PathBuf {
    server.run("storage usage").well();
    let mut files = fs::read_dir(server.path("home/server")).unwrap().map(|entry| entry.unwrap());
    files.find(|file| file.file_name().to_string_lossy().starts_with("pack-tables-")).unwrap().path()
}

fn packs(server: &Server) -> BTreeSet<PathBuf> {
    server.objects().into_iter().filter(|object| matches!(kind_of(object), Some("pack" | "tree pack"))).collect()
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn a_prune_deletes_the_same_packs_whatever_happened_to_the_cache() {
    let foreign = {
        let other = Server::new();
        other.back_up();
        fs::read(filled_cache(&other)).unwrap()
    };
    let mut server = Server::new();
    let kept = server.make_half_used_pack(1);
    let cache = filled_cache(&server);
    let before = packs(&server);
    let intact = fs::read(&cache).unwrap();
    let truncated = intact[..intact.len() / 2].to_vec();
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    server.stop();
    // The orchestrator would refuse to start with a copy of its identity file.
    server.tool("tar", "cf saved.tar --exclude identity disk home/server");
    let outcomes = [None, Some(intact), Some(truncated), Some(flipped), Some(foreign)].map(|content| {
        server.stop();
        server.tool("rm", "-r disk");
        server.tool("tar", "xf saved.tar");
        content.map_or_else(|| fs::remove_file(&cache), |bytes| fs::write(&cache, bytes)).unwrap();
        server.start();
        let result = server.run(PRUNE).well();
        assert!(number(&result, "bytes_downloaded") > 1 << 20);
        (&before - &packs(&server), number(&result, "bytes_copied"))
    });
    assert!(!outcomes[0].0.is_empty() && outcomes.iter().all(|outcome| *outcome == outcomes[0]), "{outcomes:#?}");
    server.assert_restores(&kept);
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn cached_table_alone_never_causes_a_pack_to_be_deleted() {
    for damages_copy in [false, true] {
        let server = Server::new();
        server.make_half_used_pack(1);
        let data_packs = || packs(&server).into_iter().filter(|pack| kind_of(pack) == Some("pack"));
        let source = data_packs().next().unwrap();
        server.run("storage prune --max-unused 0").well();
        filled_cache(&server);
        let damaged = data_packs().find(|pack| (*pack != source) == damages_copy).unwrap();
        let mut bytes = fs::read(&damaged).unwrap();
        let in_table = bytes.len() - 40;
        bytes[in_table] ^= 1;
        fs::write(&damaged, &bytes).unwrap();
        let pruned = server.run("storage prune --now --max-unused 100");
        assert_eq!(pruned.code, 3, "the run finishes, and reports the damage: {pruned:?}");
        assert!(source.exists(), "the copy is damaged: {damages_copy}");
        assert_eq!(server.run("storage usage").well()["domains"][0]["bytes_unreadable"], bytes.len());
    }
}
