//! Faults that are planted in the product.
//!
//! What each of them breaks, and where it has to be found, stands in the simulator's
//! list (`sim/src/planted/list/`).

use crate::names::named;

named! {
    /// One fault: a mistake that somebody could have made at this place.
    Plant {
        // The log.
        /// Entries are acknowledged before they are on disk.
        LogAppendsUnsynced,
        /// A vote is not written down.
        VoteForgotten,
        /// A leader that was started again leads on by its old vote.
        RestartedLeaderLeads,
        /// A linearizable look does not ask a majority whether this node still leads.
        ReadUnconfirmed,
        /// A look shares the result of one that began before it was asked for.
        LookTooOld,
        /// The outcomes of an entry go to its proposers in another order.
        AnswersSwapped,
        /// A snapshot of the ledger says that it has one entry more than it has.
        SnapshotMisnumbered,
        /// An image of the ledger counts before it is on disk.
        ImageUnsynced,
        /// A database that a crash left half made counts as damaged.
        HalfMadeIsDamage,
        /// A voter whose log is gone votes again, with an empty one.
        LostLogVotes,
        /// A voter whose disk was put back votes by what that disk says.
        OldDiskVotes,
        /// The log is dated by the clock of its leader, whatever the others' show.
        ClockAlone,

        // The ledger.
        /// Whoever redeems again after an interruption takes another use of the token.
        RedeemedTwice,
        /// Each orchestrator counts a token's uses in what it has applied so far.
        UsesCountedHere,
        /// A repeated attempt at a lease is a new one.
        AttemptForgotten,
        /// A backup whose place was taken takes it back.
        AfterIgnored,
        /// A lease is granted at the epoch of the client's last snapshot.
        EpochStale,
        /// The view leaves out what was doubted last.
        DoubtedForgotten,
        /// A lease that was closed stays open.
        CloseForgotten,
        /// A commit's place in the chain is not checked.
        CommitUnordered,
        /// Tickets are minted under a lease that has ended, if another one is open.
        AnyLeaseMints,
        /// Tickets are minted for another domain's packs.
        TicketOtherDomain,
        /// Tickets are minted for another client's snapshots.
        TicketOtherClient,

        // Converging records.
        /// Of two records of one version, the one that came first is kept.
        MergeByArrival,
        /// Terms of a token that are newer than its revocation undo it.
        RevocationOutbid,
        /// Reconciliation leaves out the last range that differs.
        LastRangeSkipped,
        /// Records are acknowledged before they are on disk.
        RecordsUnsynced,

        // Orchestrators.
        /// A commit is decided without reading its object.
        CommitUnread,
        /// A commit is decided because a listing names its object.
        CommitFromListing,
        /// A release value is given to a client that did not redeem its token.
        ReleaseToStranger,
        /// A release value is kept when nobody needs it any more.
        ReleaseKept,
        /// The log goes up a level that not all orchestrators speak.
        LevelRaisedAlone,
        /// Clients that wait are not woken by a change.
        NewsUntold,
        /// A stranger is refused by what this replica has applied so far.
        DeniedUnseen,
        /// A lease ends for an orchestrator when its own clock says so.
        LeaseByOwnClock,
        /// The connections of a revoked client stay.
        RevokedStays,
        /// A revoked client is served like any other.
        RevokedServed,
        /// What an admin did is given up if no majority answers.
        ActGivenUp,
        /// Snapshots are listed as this replica has applied them so far.
        ListUnsynced,
        /// As many strangers stay as come.
        StrangersUnbounded,
        /// Places for handshakes go to whoever comes first.
        PlacesByArrival,
        /// The last row of each block is lost when runs are merged.
        LastRowDropped,
        /// A client's rows are published without looking into its packs.
        RowsUnchecked,
        /// Strangers' packs are published for all without reading them.
        PromotedUnread,
        /// The log never takes a token for expired.
        TokenLastsForever,
        /// The ledger's backups leave out who was revoked.
        RevocationNotKept,
        /// Several machines with the same keys are not noticed.
        CopyUnnoticed,

        // Clients.
        /// Keys are shown to the cluster before they are on disk.
        KeysSavedLate,
        /// A client acknowledges its welcome before that is on its disk.
        WelcomeSavedLate,
        /// An older version of a policy is taken after a newer one.
        PolicyRollsBack,
        /// An older keyset is believed after a newer one.
        KeysetRollsBack,
        /// An upload of which nobody knows whether it worked counts as stored.
        UnclearIsStored,
        /// An upload to a name that exists already is reported as stored without a look.
        ExistsIsStored,
        /// A client uses whatever ticket it is handed.
        TicketBelieved,
        /// After a fail-over, the ticket is taken for the answer of the storage.
        FailoverIsStored,
        /// The commit does not wait for the uploads that are under way.
        CommitBeforeUploads,
        /// A part of a backup calls itself complete.
        PartialIsComplete,
        /// A file of the same length counts as unchanged.
        UnchangedByLength,
        /// What could not be fetched is zeros in the restored file, and nobody is told.
        LossHidden,
        /// A draft gets the file's name before it is whole.
        DraftNamedEarly,
        /// Who reads takes a chunk for lost that is in no published segment at this moment.
        PublishedUnawaited,
        /// A client that missed a keyset does not believe the next one.
        KeysetMissed,
        /// Packs in doubt are relied upon.
        DoubtedRelied,
        /// What a parent snapshot needs counts as whole, whatever was lost since.
        ParentTakenWhole,
        /// Chunks that a changed file had count as stored.
        FormerTrusted,
        /// The third name of a file is restored as a file of its own.
        ThirdNameParted,
        /// Where a hole belongs, what a file has there is left.
        HoleKeepsBytes,
        /// What a look found counts only if its caller still waits.
        LookUnheard,
        /// An object that only the storage refuses is not bad.
        RefusedUnjudged,
        /// What was in doubt stays so, though it is there again.
        DoubtEndless,
        /// A client is believed however much it says is lost.
        ExcessBelieved,
        /// What one orchestrator knows counts as all that was signed.
        OneKnowsAll,
        // Keys that change.
        /// Keys whose place was taken go on working.
        ReplacedServed,
        /// A succession counts whichever kit has signed it.
        AnyKitSucceeds,
        /// A key ring that is left with the orchestrators takes the place of the one before.
        RingReplaced,
        /// Two rotations of a domain may have one number.
        RotatedTwice,
        /// A machine that takes a client's place forgets the own secrets before its own.
        SecretsForgotten,
        /// A person's machine follows the escrow key of its domain without consent.
        EscrowUnasked,
        /// A client goes on believing a root key that was followed by another.
        RootStays,
        // The fleet.
        /// A change of the policies is decided though another has come between.
        EditOverwrites,
        /// A client follows what is left when a policy is kept back.
        PolicyWithheld,
        /// A client carries out an order again after a restart.
        OrderRepeated,
        /// A client's word for its last backup counts as a snapshot.
        ReportBelieved,
        /// A target counts as told before it has been.
        AlertNotedFirst,
        /// Only the leader tells of a machine that is late.
        LeaderBelieved,
        /// A leader hands a voter that lags a ledger without the clients.
        ImageForged,

        // Retention.
        /// A flood of snapshots displaces those of earlier days.
        FloodDisplacesDays,
        /// Snapshots expire by the ledger's dates alone.
        SignedDatesIgnored,
        /// The number of a signed statement is not checked, so an old one can be replayed.
        StatementReplayed,
        /// Expired snapshots are purged without evaluating the policy again.
        PurgeUnevaluated,

        // Pruning.
        /// A backup is given a forgotten snapshot as its parent.
        ForgottenParent,
        /// Snapshots are purged while a batch is open.
        PurgeDuringBatch,
        /// The mark skips the held nodes of a partial snapshot.
        HeldNodesSkipped,
        /// The packs of an interrupted backup are retired although it can be resumed.
        LeftPacksRetired,
        /// The rewritten index still names retired packs.
        RetiredStillIndexed,
        /// A restore is not shown the segments that an open batch has replaced.
        ReplacedSegmentsHidden,
        /// A batch is deleted while a backup from before its fence still runs.
        OpenLeasesIgnored,
        /// A backup continues across a fence under a new lease.
        FenceIgnored,
        /// Retired packs are deleted although the second mark finds them needed.
        SecondMarkSkipped,
        /// A batch stays open after pruning was disabled.
        BatchNeverCancelled,
        /// A condemned pack is published again while its delete is under way.
        CondemnedRevived,
        /// The mark skips a tree node that it cannot read.
        UnreadableNodeSkipped,
        /// A pack is deleted without reading the copies of its needed chunks.
        CopyUnread,
        /// A copy that only one member can find replaces one that all can find.
        PrivateCopyAccepted,
        /// The table of a repacked pack is encrypted with the newest index key.
        RepackedUnderNewestKey,
        /// Objects that a prune has deleted count as damage.
        DeletedIsSuspect,
        /// The index of a pruned domain is repaired from the clients' own segments.
        RepairFromOwnSegments,
        /// A rebuild does not read the prune records.
        PruneRecordsIgnored,
        /// A rebuild keeps index segments that a prune has deleted.
        DeletedSegmentsOffered,
        /// A ledger that does not know all commits in the storage is used to prune.
        UnknownCommitsIgnored,
        /// A statement about snapshots counts although no admin has signed it.
        AnyKeyForgets,
        /// Only the leader audits the storage.
        OnlyLeaderAudits,
        /// A storage that deletes at once is pruned without the admin's waiver.
        DelayNotRequired,
    }
}
