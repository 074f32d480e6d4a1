//! Coverage points of the simulated world and of scenarios, in addition to those in the product. A scenario's points
//! begin with its name.

/// All coverage points. One that is never reached shows that a scenario no longer exercises that case.
pub const POINTS: &[&str] = &[
    "a PUT finds that an earlier one took effect",
    "a PUT is acknowledged, and nothing is stored",
    "a PUT is acknowledged, and the object is truncated",
    "a PUT takes effect, and its answer is lost",
    "a change finds no majority, and is tried again",
    "a client goes on with a data directory that was put back",
    "a client that asks in a loop has to wait",
    "a machine and its copy part",
    "a member lies to the others, whose backups come back all the same",
    "a prune deletes a pack",
    "a snapshot does not come back, as the storage has lost what it needs",
    "a snapshot expires in the background of a scenario",
    "a snapshot that does not restore is called lacking",
    "an orchestrator lies in a ticket",
    "backups go on beside a copy of an orchestrator",
    "power is lost after a packet has left",
    "power is lost after a request to the storage has left",
    "power is lost between a sync and what follows it",
    "power is lost between a write and its sync",
    "the storage holds another cluster's repository",
    "cluster: a failover in mid-backup",
    "copies: a damaged object is deleted, and another location has it intact",
    "copies: a sweep deletes an object",
    "copy-disks: a snapshot is restored from a damaged primary and a disk",
    "copy-rounds: a full disk is swept without a complete round",
    "fleet: a change of the policies is refused for want of a majority",
    "hostile: a client joins while all orchestrators are besieged",
    "hostile: a stranger wants to adopt a node before its owner",
    "hostile: a vote in another's name is answered",
    "hostile: strangers are turned away",
    "interruptions: a backup completes although another took over",
    "interruptions: a backup makes way for another",
    "interruptions: a part is restored",
    "joins: a client loses its power in the middle of a redemption",
    "joins: all power is lost in the middle of a redemption",
    "minority: two orchestrators have an image of the same place",
    "prune-races: a partial snapshot holds a part of a file",
    "prune-rebuilds: the cluster is lost while a batch is open",
    "rebuilds: a replacement by token is lost with the ledger",
    "rebuilds: snapshots are found beside the backup",
    "rebuilds: the command fails, and is run again",
    "removals: a client believes an admin who is being removed",
    "removals: one orchestrator alone knows whom an admin has revoked",
    "residents: a change is made where the last one has not arrived",
    "residents: a client hears of the last of several changes",
    "roster: the operator is interrupted in the middle of a change",
    "rotations: a lost kit is replaced with a token",
    "rotations: a lost machine is replaced through escrow",
    "rotations: a succession is gone on with after an interruption",
    "sharing: a backup fails, and is made again",
    "sharing: a restore fails, and goes on",
    "split: a minority keeps a keyset, and does not acknowledge it",
];

/// Records that a coverage point was reached.
pub fn sometimes(name: &'static str) {
    debug_assert!(POINTS.contains(&name), "{name:?} is not on the list");
    probe::sometimes(name);
}
