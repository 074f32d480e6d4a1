//! Planted faults in retention and pruning.

use super::Fault;
use crate::scenario::pruning::directed::{hostile, races, rebuilds, repack, retention};

pub const FAULTS: &[Fault] = &[
    Fault {
        name: "FloodDisplacesDays",
        wrong: "a flood of snapshots displaces those of earlier days",
        breaks: "I13",
        scenarios: &[&retention::SCENARIO],
    },
    Fault {
        name: "SignedDatesIgnored",
        wrong: "snapshots expire by the ledger's dates alone",
        breaks: "I13",
        scenarios: &[&retention::SCENARIO],
    },
    Fault {
        name: "StatementReplayed",
        wrong: "the number of a signed statement is not checked, so an old one can be replayed",
        breaks: "I13",
        scenarios: &[&retention::SCENARIO],
    },
    Fault {
        name: "PurgeUnevaluated",
        wrong: "expired snapshots are purged without evaluating the policy again",
        breaks: "I13",
        scenarios: &[&retention::SCENARIO],
    },
    Fault {
        name: "ForgottenParent",
        wrong: "a backup is given a forgotten snapshot as its parent",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "PurgeDuringBatch",
        wrong: "snapshots are purged while a batch is open",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "HeldNodesSkipped",
        wrong: "the mark skips the held nodes of a partial snapshot",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "LeftPacksRetired",
        wrong: "the packs of an interrupted backup are retired although it can be resumed",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "RetiredStillIndexed",
        wrong: "the rewritten index still names retired packs",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "FenceReadsOneSegment",
        wrong: "only the first segment of an index run is searched for retired packs",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "CompleteCommitAbandoned",
        wrong: "a complete commit under a lease that has ended is given up at once",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "ReplacedSegmentsHidden",
        wrong: "a restore is not shown the segments that an open batch has replaced",
        breaks: "I15",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "OpenLeasesIgnored",
        wrong: "a batch is deleted while a backup from before its fence still runs",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "FenceIgnored",
        wrong: "a backup continues across a fence under a new lease",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "SecondMarkSkipped",
        wrong: "retired packs are deleted although the second mark finds them needed",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "BatchNeverCancelled",
        wrong: "a batch stays open after pruning was disabled",
        breaks: "I14",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "CondemnedRevived",
        wrong: "a condemned pack is published again while its delete is under way",
        breaks: "I13",
        scenarios: &[&races::SCENARIO],
    },
    Fault {
        name: "UnreadableNodeSkipped",
        wrong: "the mark skips a tree node that it cannot read",
        breaks: "I13",
        scenarios: &[&repack::SCENARIO],
    },
    Fault {
        name: "CopyUnread",
        wrong: "a pack is deleted without reading the copies of its needed chunks",
        breaks: "I13",
        scenarios: &[&repack::SCENARIO],
    },
    Fault {
        name: "PrivateCopyAccepted",
        wrong: "a copy that only one member can find replaces one that all can find",
        breaks: "I15",
        scenarios: &[&repack::SCENARIO],
    },
    Fault {
        name: "RepackedUnderNewestKey",
        wrong: "the table of a repacked pack is encrypted with the newest index key",
        // The second mark refuses such a copy, which keeps I8. The source then stays for good.
        breaks: "I14",
        scenarios: &[&repack::SCENARIO],
    },
    Fault {
        name: "DeletedIsSuspect",
        wrong: "objects that a prune has deleted count as damage",
        breaks: "I16",
        scenarios: &[&repack::SCENARIO],
    },
    Fault {
        name: "RepairFromOwnSegments",
        wrong: "the index of a pruned domain is repaired from the clients' own segments",
        breaks: "I15",
        scenarios: &[&rebuilds::SCENARIO],
    },
    Fault {
        name: "PruneRecordsIgnored",
        wrong: "a rebuild does not read the prune records",
        breaks: "I15",
        scenarios: &[&rebuilds::SCENARIO],
    },
    Fault {
        name: "DeletedSegmentsOffered",
        wrong: "a rebuild keeps index segments that a prune has deleted",
        breaks: "I16",
        scenarios: &[&rebuilds::SCENARIO],
    },
    Fault {
        name: "UnknownCommitsIgnored",
        wrong: "a ledger that does not know all commits in the storage is used to prune",
        breaks: "I13",
        scenarios: &[&rebuilds::SCENARIO],
    },
    Fault {
        name: "AnyKeyForgets",
        wrong: "a statement about snapshots counts although no admin has signed it",
        breaks: "I13",
        scenarios: &[&hostile::SCENARIO],
    },
    Fault {
        name: "OnlyLeaderAudits",
        wrong: "only the leader audits the storage",
        breaks: "I13",
        scenarios: &[&hostile::SCENARIO],
    },
    Fault {
        name: "DelayNotRequired",
        wrong: "a storage that deletes at once is pruned without the admin's waiver",
        breaks: "I13",
        scenarios: &[&hostile::SCENARIO],
    },
];
