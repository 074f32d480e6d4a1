//! Every bound of the system, with its reason.

/// Largest RPC frame, in bytes: a push of records or a batch of log commands fits
/// well, and a peer cannot make us hold more than this per stream.
pub const FRAME_BYTES_MAX: usize = 4 << 20;
/// Largest gossip message, in bytes. chitchat's own messages stay under the size
/// of a UDP datagram.
pub const GOSSIP_BYTES_MAX: usize = 65_507;
/// Compressed blocks in a gossip message. chitchat closes a block at 16 KiB, and all
/// that is gossiped is a few; a message made of nothing but blocks of zeros would be
/// hundreds of mebibytes.
pub const GOSSIP_BLOCKS_MAX: usize = 16;
/// Streams that one peer may have open at once: bounds the work in flight per peer.
pub const STREAMS_PER_PEER_MAX: u32 = 256;
/// Largest signed record, in bytes: a keyset of five orchestrators and fifty admins is under 16 KiB.
pub const RECORD_BYTES_MAX: usize = 64 << 10;
/// Largest head of a record, in bytes: ids, numbers and hashes are 130, the rest is room to grow.
pub const RECORD_HEAD_BYTES_MAX: usize = 4 << 10;
/// The longest id of what a record is about, in bytes: that of a token.
pub const SUBJECT_BYTES_MAX: usize = 32;
/// Records in one push or fetch: their hashes are few, and with `RECORDS_BYTES_MAX` it bounds the work that one frame makes.
pub const RECORDS_PER_FRAME_MAX: usize = 512;
/// Bytes of records in one push or fetch.
pub const RECORDS_BYTES_MAX: usize = 2 << 20;
/// Commands in one entry of the log: one fsync serves them all, and an entry stays far below a frame.
pub const COMMANDS_PER_ENTRY_MAX: usize = 256;
/// Proposals waiting for the log on one orchestrator: beyond that callers are told to retry.
pub const PROPOSALS_WAITING_MAX: usize = 4096;
/// Tickets asked for in one call: enough for a client's packs in flight.
pub const TICKETS_PER_CALL_MAX: usize = 64;
/// Longest lifetime of a lease, in seconds. Leases are never renewed.
pub const LEASE_SECS_MAX: u64 = 2 * 3600;
/// Leases without a commit that a client may use the packs of: with retries this is days
/// of interruptions. What older ones left is garbage.
pub const LEFT_LEASES_MAX: usize = 64;
/// Attempts at a lease that the log remembers of one client in one repository: a
/// repetition comes within minutes, and that many leases take hours.
pub const ATTEMPTS_KEPT_MAX: usize = 16;
/// Sealed chunk bytes that a pack gathers before it is closed. Large enough that
/// requests are few, small enough that four in flight fit in memory.
pub const PACK_BYTES_TARGET: usize = 16 << 20;
/// The smallest size at which packs are split for a slow link, in bytes: about two chunks.
pub const PACK_BYTES_TARGET_MIN: usize = 2 << 20;
/// The time that an upload should take on a slow link, in seconds. An interruption loses half of it on average.
pub const UPLOAD_SECS_TARGET: u64 = 20;
/// Largest object of any kind, in bytes. A pack overshoots its target by at most one chunk.
pub const OBJECT_BYTES_MAX: usize = 64 << 20;
/// A commit object: orchestrators read each, and a rebuild all of them.
pub const COMMIT_BYTES_MAX: usize = 8 << 20;
/// Snapshots per client, repository and day (one a minute): every orchestrator keeps all of them in memory.
pub const SNAPSHOTS_A_DAY_MAX: usize = 24 * 60;
/// Largest chunk of plaintext, in bytes.
pub const CHUNK_BYTES_MAX: usize = 8 << 20;
/// Longest path, in bytes, that a tree entry's name may have (POSIX NAME_MAX is 255).
pub const NAME_BYTES_MAX: usize = 4096;
/// Deepest tree that is walked or restored: bounds the stack of open directories.
pub const TREE_DEPTH_MAX: usize = 4096;
/// Longest path of a directory that is walked: many of them are kept at the same time.
pub const PATH_BYTES_MAX: usize = 16 << 10;
/// Largest file that is backed up. A larger one is mostly holes, and probably made to stall the backup.
pub const FILE_BYTES_MAX: u64 = 1 << 50;
/// Segments that one commit may add: a two-hour lease at full speed writes fewer packs than one holds.
pub const SEGMENTS_PER_COMMIT_MAX: usize = 64;
/// Longest human-given name (domain, token, client, host), in bytes.
pub const LABEL_BYTES_MAX: usize = 128;
/// Uses that one token may have.
pub const TOKEN_USES_MAX: u32 = 100_000;
/// Orchestrators in a roster: more add latency to every decision and no safety.
pub const ROSTER_MAX: usize = 9;
/// Orchestrator addresses that a token carries.
pub const TOKEN_ADDRESSES_MAX: usize = 9;
/// Addresses of one orchestrator that are kept and tried: the two at which it last proved its key, the three that it can
/// announce, and the keyset's.
pub const ADDRESSES_PER_NODE_MAX: usize = 6;
/// Longest `host:port`, in bytes: a domain name has 253 at most.
pub const ADDRESS_BYTES_MAX: usize = 253 + 6;
/// Bytes of commands in one entry of the log, so that several fit in one frame of replication.
pub const ENTRY_BYTES_MAX: usize = 256 << 10;
/// A client's own segments that one lease names: at 47 bytes each, 1.5 MiB of a frame.
/// Of more, the newest are named, and older ones only cost savings; and the next commit waits until some are
/// published. They are few, since published ones soon take their place.
pub const VIEW_SEGMENTS_MAX: usize = 32_768;
/// A client's backoff after an orchestrator's first failure, in milliseconds.
pub const FAILOVER_BACKOFF_MIN_MS: u64 = 100;
/// Longest backoff, in milliseconds: long enough that a fleet does not overload the first orchestrator to return, and
/// short enough to go unnoticed.
pub const FAILOVER_BACKOFF_MAX_MS: u64 = 8_000;
/// Problems that an outcome names; all are counted. Enough for a person to read.
pub const PROBLEMS_NAMED_MAX: usize = 1000;
/// Plaintext that a backup reads before it hands it on, in bytes: few enough hops
/// that their cost vanishes, small enough that all cores get work early.
pub const BATCH_BYTES: usize = 4 << 20;
/// Entries in a batch: bounds what a tree of empty files puts into one.
pub const BATCH_ITEMS_MAX: usize = 4096;
/// Sealed tree chunks that a pack of their own gathers, in bytes. Smaller than
/// data packs, since two are open at a time and most backups have few trees.
pub const TREE_PACK_BYTES_TARGET: usize = 4 << 20;
/// Least memory budget of a backup or restore, in bytes: two open packs, and
/// batches of the largest chunks on their way to them.
pub const MEMORY_BYTES_MIN: usize = 96 << 20;
/// Most memory that a backup uses for contents on their way, in bytes: more gains nothing.
pub const MEMORY_BYTES_MAX: usize = 1 << 30;
/// Largest token redemption, in bytes: a few hundred are used, and the rest is for extensions.
pub const REDEMPTION_BYTES_MAX: usize = 8 << 10;
/// Entries of one index segment: 11 MiB. With `SEGMENTS_PER_COMMIT_MAX` one
/// commit may add 16 million chunks.
pub const SEGMENT_ROWS_MAX: usize = 256 << 10;
/// Segments after which a backup winds up and commits in part: the rest of
/// `SEGMENTS_PER_COMMIT_MAX` is for what is on its way by then. The most that can be is a
/// row for each 256 bytes of `MEMORY_BYTES_MAX`, 16 segments, and two open packs of tiny chunks.
pub const PARTIAL_COMMIT_SEGMENTS: usize = 32;
/// Packs of dead leases that a backup looks at: a tebibyte.
pub const LEFTOVER_PACKS_MAX: usize = 64 << 10;
/// Segments that a backup writes of packs that dead leases left; what is in more is
/// uploaded again.
pub const LEFTOVER_SEGMENTS_MAX: usize = 16;
/// Parts of trees in such packs that a backup remembers: 16 MiB.
pub const LEFTOVER_TREES_MAX: usize = 256 << 10;
/// Chunks that a backup knows by their keys, in two halves: 21 MiB at most. Each half fills seven eighths of a hash
/// table, which would double its size at the next entry.
pub const KNOWN_CHUNKS_MAX: usize = 224 << 10;
/// Blocks of index segments kept open in memory: 16 MiB.
pub const INDEX_BLOCKS_OPEN_MAX: usize = 256;
/// Objects read ahead or written at the same time, at most. That fills 10 Gbit/s at 75 ms.
pub const TRANSFERS_MAX: usize = 32;
/// The transfers with which a run starts, and which it keeps on a slow link.
pub const TRANSFERS_INITIAL: usize = 4;
/// Lifetime of an upload ticket, in seconds: the clock skew that S3 allows for a signed request.
pub const PUT_TICKET_SECS: u64 = 15 * 60;
/// Lifetime of a read ticket, in seconds: long enough that a restore rarely needs a new batch.
pub const READ_TICKET_SECS: u64 = 3600;
/// Longest path of an object with its prefix, in bytes: S3's own bound.
pub const OBJECT_PATH_BYTES_MAX: usize = 1024;
/// A client's own suspect index segments that are reported to it: the last ones are sufficient.
pub const SUSPECT_SEGMENTS_MAX: usize = 1024;
/// Suspect commits kept per client. At the limit, anything before the first may be lost.
pub const SUSPECTS_PRIVATE_MAX: usize = 1024;
/// Longest time without any byte from or to a storage, in seconds: some write
/// to slow disks before they answer.
pub const STORE_STALL_SECS_MAX: u64 = 60;
/// Slowest useful transfer to or from a storage, in bytes a second: below it the
/// transfer is given up, so that a trickle cannot hold memory for ever. Many machines may share
/// one slow line, and each has several transfers on it.
pub const STORE_BYTES_PER_SEC_MIN: u64 = 4 << 10;
/// Bytes read of a storage's error answer: it is an XML document of a few lines.
pub const STORE_ERROR_BYTES_MAX: usize = 64 << 10;
/// Bytes of one page of a storage's listing: a thousand of the longest keys, each
/// with what else S3 says of an object.
pub const STORE_LIST_BYTES_MAX: usize = 4 << 20;
/// Certificates that a storage's record carries, in bytes: a root, its successor and
/// some intermediates, of at most 4 KiB each, within `RECORD_BYTES_MAX`.
pub const STORAGE_CA_BYTES_MAX: usize = 16 << 10;
/// Longest session token of a storage, in bytes: they stand in URLs and headers,
/// of which common servers take 8 KiB.
pub const SESSION_TOKEN_BYTES_MAX: usize = 4 << 10;
/// Connections that the built-in storage serves at once; others wait to be accepted.
pub const STORAGE_CONNECTIONS_MAX: usize = 256;
/// Objects on one page of the built-in storage's listings: S3's own bound.
pub const STORAGE_LIST_PAGE_MAX: usize = 1000;
/// Segments in the path of an object in the built-in storage: bounds how deep its directories go.
pub const STORAGE_PATH_DEPTH_MAX: usize = 32;
/// Bytes of a page of a list: with one item more it still fits in a frame.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Items that are fetched of one list: ten times what is normal, against a callee
/// whose lists never end.
pub const LIST_ITEMS_MAX: usize = 1_000_000;
/// Calls that a client may have under way on one connection: a backup has a few.
pub const STREAMS_PER_CLIENT_MAX: u32 = 64;
/// Concurrent calls of an unauthenticated peer: enrollment makes one at a time.
pub const STREAMS_PER_UNAUTHENTICATED_MAX: u32 = 8;
/// Largest request of a client or unauthenticated peer, in bytes: twice a keyset, or `TICKETS_PER_CALL_MAX` tickets.
pub const REQUEST_BYTES_MAX: usize = 128 << 10;
/// Receive window for clients and unauthenticated peers, in bytes: eight of their largest requests.
pub const WINDOW_BYTES_MIN: u32 = 1 << 20;
/// Receive window between orchestrators, and for replies, in bytes: two frames.
pub const WINDOW_BYTES_MAX: u32 = 8 << 20;
/// Connections that one orchestrator keeps: a fleet of 100,000 when it is the last one up.
pub const CONNECTIONS_MAX: usize = 120_000;
/// Connections of one key: an agent, a few commands, and what a crash left behind.
pub const CONNECTIONS_PER_KEY_MAX: usize = 16;
/// Connections of unauthenticated peers. Enrollment takes only seconds.
pub const UNAUTHENTICATED_PEERS_MAX: usize = 256;
/// Handshakes under way: bounds what callers that are not known yet make an orchestrator keep.
pub const HANDSHAKES_MAX: usize = 256;
/// Additional handshakes reserved for orchestrators: one abandoned attempt and one retry each.
pub const HANDSHAKES_OF_PEERS_MAX: usize = 2 * ROSTER_MAX;
/// Incoming connection attempts that may queue while an orchestrator is busy.
pub const QUEUED_CONNECTS_MAX: usize = 2048;
/// Bytes buffered for each queued attempt: the rest of its TLS hello.
pub const QUEUED_CONNECT_BYTES_MAX: u64 = 8 << 10;
/// Bytes buffered for all queued attempts.
pub const CONNECT_QUEUE_BYTES_MAX: u64 = 4 << 20;
/// Extended attributes of one entry, in bytes: twice the 64 KiB that Linux allows one
/// value, and what XFS and ext4 hold in practice.
pub const XATTRS_BYTES_MAX: usize = 128 << 10;
/// Largest range whose hashes are listed instead of split: about twice the size of its sixteen parts' fingerprints.
pub const RANGE_HASHES_MAX: usize = 32;
/// Ranges in one call of reconciliation. The answer about each has at most 1 KiB, so all fit well into a frame.
pub const PROBES_MAX: usize = 1024;
/// Calls of one reconciliation: enough for two sets of a million records that have
/// none in common, and an end for a peer whose answers never agree.
pub const RECONCILE_CALLS_MAX: usize = 1024;
/// Published segments of one domain in one repository: at 58 bytes each they take
/// 0.9 MiB of a lease's frame, and have room for four billion chunks.
pub const SHARED_SEGMENTS_MAX: usize = 16_384;
/// Suspect objects per domain and repository, excluding those private to one client. At 50 bytes each they take 0.8 MiB
/// of a lease's frame, and cover 250 GiB of packs. A storage that loses more is unreliable.
pub const SUSPECT_OBJECTS_MAX: usize = 16_384;
/// Snapshots per client that are listed as having missing chunks. The newest are kept.
pub const INCOMPLETE_SNAPSHOTS_MAX: usize = 1000;
/// Objects marked suspect or cleared at once. If the suspect set cannot take this many, losses may be unrecorded.
pub const SUSPECTS_AT_ONCE: usize = 1024;
/// Objects in one report of damage: the orchestrator that receives it reads each in full.
pub const REPORT_OBJECTS_MAX: usize = 16;
/// Own segments that one publication replaces: with the names of what it publishes, it
/// stays far below an entry of the log.
pub const PUBLISH_OWN_SEGMENTS_MAX: usize = 64;
/// A repository's marker is far smaller; whatever else is found under its name is not read.
pub const MARKER_BYTES_MAX: usize = 4096;
/// Objects that one client's unverified reports can make suspect, per receiving orchestrator and once more for the
/// leader. Further reports are not trusted, because they would fill the shared suspect set.
pub const UNVERIFIED_SUSPECTS_MAX: usize = SUSPECT_OBJECTS_MAX / 8;
/// Runs (sorted rows of published segments) of one size class; more are merged into one.
pub const RUNS_PER_CLASS_MAX: usize = 8;
/// Locations of one chunk that a published run keeps. More would matter only if all of these were lost.
pub const CHUNK_LOCATIONS_MAX: usize = 3;
/// Keeper keys of one client: one for each own secret that it has had.
pub const KEEPERS_MAX: usize = 64;
/// Memory for a restore's pending hard links, in bytes. Further links are restored as separate files, and reported.
pub const RESTORE_LINKS_BYTES_MAX: usize = 24 << 20;
/// Damaged or lost objects that a verification lists: beyond that a repository is lost.
pub const DAMAGED_OBJECTS_MAX: usize = 64 << 10;
/// Largest content stored inline in a file's entry, in bytes: a separate chunk would cost more.
pub const INLINE_BYTES_MAX: usize = 512;
/// The longest manifest of a snapshot.
pub const MANIFEST_BYTES_MAX: usize = 8 << 20;
/// File systems that a snapshot distinguishes. Hard links on further ones are not recorded.
pub const VOLUMES_MAX: usize = 4096;
/// Total bytes of those file systems' paths.
pub const VOLUMES_BYTES_MAX: usize = 1 << 20;
/// Users, and groups, whose names a snapshot has.
pub const OWNERS_MAX: usize = 4096;
/// Patterns that exclude files, given at once, and those of one `.nuthatchignore`: each is
/// tried on every name.
pub const EXCLUDES_MAX: usize = 4096;
/// Bytes of all those patterns, and of one `.nuthatchignore`: what a person would write by hand.
pub const EXCLUDES_BYTES_MAX: usize = 1 << 20;
/// Heads of index segments kept open in memory, in bytes: the filters of 130 million chunks. A large batch of lookups
/// needs every head, so beyond this limit each batch decrypts all of them again.
pub const INDEX_HEADS_BYTES_MAX: u64 = 160 << 20;
/// Chunks that are looked for by packs' own tables, where no index has them: 768 MiB of
/// memory, for 32 TiB of large files, or as many millions of small ones.
pub const PACK_TABLE_ROWS_MAX: usize = 32 << 20;
/// Chunks of lost packs that a backup remembers so as to read their files again: 16 MiB.
/// Of more, every file is read again.
pub const SUSPECT_CHUNKS_MAX: usize = 1 << 19;
/// Reused chunks that a backup reads again before it commits: of a domain in which one
/// chunk in ten is false, five backups in six notice.
pub const SAMPLE_CHUNKS_MAX: usize = 16;
/// Bytes of them.
pub const SAMPLE_BYTES_MAX: u64 = 8 << 20;
/// Private files below this size, and among strangers all, are encrypted under the client's own secret: short files
/// can be guessed, and their chunk lengths identify them.
pub const PRIVATE_FILE_BYTES_MAX: u64 = 64 << 10;
/// Memory for a backup's pending hard links, in bytes. Further links are read again, which only costs time.
pub const BACKUP_LINKS_BYTES_MAX: usize = 24 << 20;
/// Voters whose last promise is remembered: all that a roster can have had in several years
/// of replacements.
pub const PROMISES_KEPT_MAX: usize = 64;
/// Bytes that a volume of the ledger's backup gathers before the next begins.
pub const LEDGER_VOLUME_BYTES: usize = 4 << 20;
/// Volumes of one backup of the ledger: with 4 MiB each, 4 GiB, and a head of 50 KiB.
pub const LEDGER_VOLUMES_MAX: usize = 1024;
/// Backups of the ledger that are kept in a storage at least: the newest, and what was before a
/// mishap that nobody noticed at once.
pub const LEDGER_BACKUPS_KEPT: usize = 16;
/// Pieces of a ledger in one command: it stays below `ENTRY_BYTES_MAX` with the longest
/// names, and decodes to little memory.
pub const IMPORT_ITEMS_MAX: usize = 256;
/// The keyset numbers that a rebuild skips, because the lost cluster may have used them after its backup. Machines refuse
/// a lower number than they have seen, and a number that is used twice would give two domain secrets the same generation.
pub const KEYSETS_SKIPPED: u64 = 100;
/// Entries of the audit trail that are kept: years of what people do, and at most 10 MiB of
/// a ledger.
pub const AUDIT_ENTRIES_MAX: usize = 4096;
/// Bytes of the name of a person for whom a web service signs. Mail addresses fit, and the audit trail grows by half a MiB.
pub const PERSON_CLAIM_BYTES_MAX: usize = 128;
/// Entries about one client's shares and escrow in a day. Malware then needs over a year to flush the audit trail.
pub const AUDIT_ACCESS_PER_DAY_MAX: usize = 8;
/// The longest record that the audit trail keeps whole, in bytes; of others, the hash. A
/// keyset of five orchestrators and ten admins fits.
pub const AUDIT_RECORD_BYTES_MAX: usize = 2048;
/// The longest storage record that the audit trail keeps whole, in bytes: five locations with a
/// CA certificate each fit. Only admins sign such records, and rarely.
pub const AUDIT_STORAGE_BYTES_MAX: usize = 12 << 10;
/// Acts that wait on one orchestrator to be entered into the audit trail: as many as can be
/// submitted at once, four times.
pub const AUDIT_QUEUE_MAX: usize = 2048;
/// Largest skew at which two clocks agree, in milliseconds: far above NTP's error, and a third of S3's tolerance.
pub const CLOCKS_APART_MS_MAX: u64 = 5 * 60 * 1000;
/// Largest lead of cluster time over the clocks that is simply waited out, in milliseconds. Two proposers that each
/// agree with a majority differ by at most twice `CLOCKS_APART_MS_MAX`.
pub const TIME_AHEAD_MS_MAX: u64 = 3 * CLOCKS_APART_MS_MAX;
/// A clock that shows less than this, in milliseconds since 1970, has lost its battery: it is
/// the beginning of 2026, before which there was no such program.
pub const CLOCK_MS_MIN: u64 = 1_767_225_600_000;
/// Jumps of cluster time that are kept. Each is longer than all later ones, so there are few.
pub const TIME_LEAPS_MAX: usize = 64;
/// Interval between clock readings while cluster time is ahead, in milliseconds: the precision of corrected times.
pub const READING_MS: u64 = 60 * 1000;
/// Clock readings kept: eleven days' worth. At the limit, every second one is dropped.
pub const CLOCK_READINGS_MAX: usize = 16_384;
/// Machines that are remembered of one client: more than one is too many, and a disk may be put
/// back several times.
pub const MACHINES_PER_CLIENT_MAX: usize = 8;
/// The last marks of a machine by which a call that is repeated late is recognised: a repetition
/// comes within a minute, and a person runs few commands in that.
pub const MARKERS_KEPT: usize = 4;
/// Time after its last contact for which a machine counts as active, in seconds: enough for monthly backups.
pub const MACHINE_SILENT_SECS: u64 = 35 * 86_400;
/// Contacts by its clones after which a silent machine counts as gone: three weeks of daily backups.
pub const MACHINE_MISSED_MAX: u32 = 21;
/// Clients separated from one client, directly or indirectly. Each has the original's rights and survives its
/// revocation, so a thief must not be able to create hundreds.
pub const SEPARATED_MAX: usize = 16;
/// Successive root keys of a cluster: every keyset lists them all, and every connecting peer verifies them.
pub const ROOTS_MAX: usize = 32;
/// Generations of a domain: one a month for twenty years. Each is in every commit's key ring, and in every token.
pub const GENERATIONS_MAX: usize = 256;
/// Successive key certificates of one client: each has its own secret, and therefore a keeper key.
pub const KEY_CERTIFICATES_MAX: u64 = KEEPERS_MAX as u64;
/// Largest key ring deposition or succession, in bytes: the largest possible one, with a hybrid box, just fits.
pub const DEPOSITION_BYTES_MAX: usize = 32 << 10;
/// The former identities in a key ring, in bytes. The largest ring must still fit into a deposition with them.
pub const FORMER_IDENTITIES_BYTES_MAX: usize = 6 << 10;
/// Escrow keys to which one key ring is sealed: the first, and the newest others.
pub const ESCROWS_MAX: usize = 8;
/// Readers of one client: one for its recovery kit, and the others for recovery tokens.
pub const READERS_MAX: usize = 8;
/// The lifetime of a reader's admission: long enough for a slow restore.
pub const ADMISSION_SECS: u64 = 7 * 86_400;
/// The age from which an admission can be renewed. Each renewal takes an entry of the audit trail.
pub const ADMISSION_RENEWAL_SECS: u64 = 86_400;
/// Shares of one client that have not expired: all of them are in one answer.
pub const SHARES_MAX: usize = 32;
/// One share, in bytes: some thousand, and room for a directory with many extended attributes.
pub const SHARE_BYTES_MAX: usize = 32 << 10;

/// Changes of the policies that the ledger remembers: each may be as long as a record.
pub const AMENDMENTS_MAX: usize = 256;
/// Named jobs of one machine. Its report has the last run of each.
pub const JOBS_MAX: usize = 16;
/// Bytes of a job's name, which must fit a column of a table.
pub const JOB_NAME_BYTES_MAX: usize = 32;
/// Bytes of a client's report: the ledger has one of each.
pub const REPORT_BYTES_MAX: usize = 8 << 10;
/// Bytes of a signed release: it lists a few files, and is read before it is verified.
pub const RELEASE_BYTES_MAX: usize = 64 << 10;
/// Order results in one report, and pending orders for one client.
pub const ANSWERS_MAX: usize = 32;
/// Failed runs in the history of a client, on its machine and in the ledger. Good runs never displace them.
pub const FAILED_RUNS_MAX: usize = 32;
/// The other runs of a client that the ledger keeps: a week of hourly backups, in about 8 kB.
pub const GOOD_RUNS_MAX: usize = 168;
/// Bytes of a location's name in the result of a check: a report has one for each location.
pub const CHECK_LOCATION_BYTES_MAX: usize = 64;
/// Files that a check restores. Each is a restore of its own.
pub const CHECK_SAMPLE_FILES_MAX: usize = 16;
/// Bytes of those files together: about one pack, so that the sample adds little to the share that the policy sets.
pub const CHECK_SAMPLE_BYTES_MAX: u64 = 16 << 20;
/// Bytes of each file in an ordered test restore. The data directory must have space for one.
pub const TEST_RESTORE_FILE_BYTES_MAX: u64 = 64 << 20;
/// Orders that the ledger keeps.
pub const ORDERS_MAX: usize = 1024;
/// Orders kept for one author who is not an admin.
pub const ORDERS_OF_ONE_MAX: usize = 128;
/// Longest lifetime of an order, in seconds: clients remember completed orders for this long.
pub const ORDER_SECS_MAX: u64 = 30 * 24 * 3600;
/// Alerts that the ledger keeps: nobody would read more.
pub const ALERTS_MAX: usize = 20_000;
/// Changes of alerts in one command: it stays below `ENTRY_BYTES_MAX`.
pub const ALERT_CHANGES_MAX: usize = 32;
/// Snapshots, packs or clients in one command of retention or pruning: it stays far below `REQUEST_BYTES_MAX`.
pub const MARKS_AT_ONCE: usize = 1024;
/// The difference between the times of a rewritten snapshot and its original. Without its ledger record, a snapshot is
/// dated by the client's clock.
pub const REPLACEMENT_TIME_TOLERANCE_MS: u64 = 5 * 60_000;
/// Time during which a forgotten snapshot can be undeleted, in seconds: a week covers a holiday weekend and a mistake
/// that is only noticed at the next restore.
pub const GRACE_SECS: u64 = 7 * 86_400;
/// Time after `recover` during which nothing expires, in seconds: backups of the new, empty machine must not displace
/// the snapshots that its owner has yet to restore.
pub const RECOVERY_HOLD_SECS: u64 = 30 * 86_400;
/// The longest time between two log entries that counts towards a grace period. A running cluster notes a backup of its
/// ledger every day, so a longer gap means a wrong clock, or an outage during which nobody could undelete.
pub const GRACE_GAP_MS_MAX: u64 = 25 * 3_600_000;
/// Mount points, and emptied directories, that one commit names: at most 5 kB in the ledger for each snapshot.
pub const COVERAGE_MAX: usize = 256;
/// Holds of each kind in one series, so that a client cannot keep all of its snapshots from expiring.
pub const HOLDS_MAX: usize = 5;
/// Torn paths that one commit names: at most 2 kB in an orchestrator's memory for each snapshot.
pub const TORN_PATHS_MAX: usize = 256;
/// Snapshots of one series that stay for the last consistent versions of torn paths, so that a client cannot keep all
/// of its snapshots from expiring.
pub const LAST_CONSISTENT_MAX: usize = 10;
/// Series of one client whose holds are released one by one. Their record fits into the audit trail.
pub const RELEASED_SERIES_MAX: usize = 64;
/// Earlier snapshots that one is compared with. Each comparison reads the tree nodes in which the two differ.
pub const COMPARED_SNAPSHOTS_MAX: usize = 16;
/// Names in one prune or deletion record, and packs in one prune batch of an old log.
pub const PRUNE_BATCH_MAX: usize = 65_536;
/// Packs in one prune batch: a day's backups of 20,000 hourly machines, and 50 MB in the ledger.
pub const PRUNE_BATCH_LARGE_MAX: usize = 1 << 20;
/// Age from which a purged snapshot's record is dropped, in seconds: the fleet page shows the backups of 30 days, and an
/// interrupted commit stays in doubt for as long.
pub const DROP_AGE_SECS: u64 = 30 * 86_400;
/// Time for which the record stays after the purge, in seconds: integrity checks judge a purge for as long as the
/// storage keeps its data.
pub const DROP_PURGED_SECS: u64 = 15 * 86_400;
/// A loss is sudden if it happens within this many backups, because one may run in the middle of a deletion.
pub const SUDDEN_BACKUPS: usize = 3;
/// Bytes in the summary of a series: its remembered changes take at most 6 kB, and the rest suffices for 300 holds.
pub const SUMMARY_BYTES_MAX: usize = 16 << 10;
/// Steps that drop records and are proposed at once. The log applies them together, which bounds how long it is busy.
pub const DROPS_IN_FLIGHT: usize = 8;
/// Bytes that repacking copies for one batch: the storage needs this much spare room until the batch is deleted.
pub const PRUNE_COPY_BYTES_MAX: u64 = 64 << 30;
/// Time between the fence and the deletion, in seconds, in which running restores can finish.
pub const PRUNE_WAIT_SECS: u64 = 86_400;
/// Time between scheduled prune runs, and between integrity checks, in seconds. It is half of the 14 days for which a storage
/// keeps deleted objects.
pub const PRUNE_INTERVAL_SECS: u64 = 7 * 86_400;
/// Time after which the uploads of a silent client's interrupted backup are given up, in seconds.
pub const ABANDON_UPLOADS_SECS: u64 = 30 * 86_400;
/// Stored chunks in one of a mark's 256 partitions, which must fit into memory: 25 bytes each, 800 MiB in all.
pub const MARK_CHUNKS_MAX: usize = 32 << 20;
/// Distinct tree nodes of one client that a mark can hold: about 250 MB.
pub const MARK_NODES_MAX: usize = 4 << 20;
/// Leases of commit objects that pruning has been told to ignore, for one domain.
pub const IGNORED_COMMITS_MAX: usize = 16_384;

/// Copies of one storage: all are in its record, and each has its own transfers in the leader's memory.
pub const COPIES_MAX: usize = 4;
/// The highest slot of a location: with an offset of 16, it is one byte in the subject of its credential.
pub const SLOT_MAX: u8 = 239;
/// Locations whose state the ledger keeps, including removed ones: at most 32 kB each.
pub const LOCATIONS_MAX: usize = 4096;
/// Missing or corrupt objects that the ledger lists for a copy: 16 kB of its state. The rest are counted.
pub const COPY_DAMAGED_OBJECTS_MAX: usize = 256;
/// Ranges of incomplete snapshots that it lists for a copy: 9 kB. With more, no snapshot counts as copied there.
pub const COPY_SNAPSHOT_RANGES_MAX: usize = 400;
/// Corrupt objects that wait for a copy's next round: 4 kB. A scrub finds the others again.
pub const COPY_UNCHECKED_OBJECTS_MAX: usize = 64;
/// Unlisted backups that are named after a copy has returned them: enough for one sentence.
pub const COPY_RETURNED_BACKUPS_MAX: usize = 8;
/// Time between two rounds of a copy while clients commit, in seconds: listings cost money.
pub const COPY_ROUND_GAP_SECS: u64 = 3600;
/// Time between two rounds without commits, in seconds. Such a round finds lost objects.
pub const COPY_ROUND_INTERVAL_SECS: u64 = 86_400;
/// Time between two sweeps of a copy, in seconds: as often as prunes run.
pub const COPY_SWEEP_INTERVAL_SECS: u64 = PRUNE_INTERVAL_SECS;
/// Default time for which a copy keeps pruned objects, in seconds: two integrity checks can find a wrong prune in it.
pub const COPY_DELAY_SECS: u64 = 14 * 86_400;
/// Default time in which a scrub reads a whole disk, in seconds.
pub const COPY_READ_EVERY_SECS: u64 = 30 * 86_400;
/// The shortest Object Lock that is renewed. Two thirds of it always remain, which covers the 14 days of delayed deletion.
pub const LOCK_DAYS_MIN: u32 = 21;
/// Objects that one location's task works on at once: enough to hide latency, and fewer than a connection pool keeps.
pub const COPY_OBJECTS_IN_FLIGHT: usize = 16;
/// Bytes of those objects, which are held in memory to be verified: six packs.
pub const COPY_BYTES_IN_FLIGHT: u64 = 104 << 20;
/// Time for which a repair is reported, in seconds: it outlasts a long weekend.
pub const REPAIRS_RECENT_SECS: u64 = 7 * 86_400;

/// Bytes of a request on the agent's local socket. Every user can send one, and it holds a path at most.
pub const LOCAL_REQUEST_BYTES_MAX: usize = 64 << 10;
/// Bytes of an answer on that socket: more than a pack.
pub const LOCAL_ANSWER_BYTES_MAX: usize = 17 << 20;
/// Chunks in one request of a local user. Their ids fill half of a request.
pub const LOCAL_CHUNKS_MAX: usize = 1024;
/// Bytes of the chunks in one answer, unless it has only one. The agent holds that much for each connection.
pub const LOCAL_CHUNKS_BYTES_MAX: usize = 8 << 20;
/// The newest snapshots that a local user sees. Their records fit into one answer.
pub const LOCAL_SNAPSHOTS_MAX: usize = 40_000;
/// Requests for files that the agent works on at once, for all users together, so that a backup keeps its share.
pub const LOCAL_READS_MAX: usize = 3;
/// Connections of one user to that socket, so that one user cannot lock out the others.
pub const LOCAL_CONNECTIONS_PER_USER_MAX: usize = 16;
/// Connections of all users, so that a backup still has the file descriptors that it needs.
pub const LOCAL_CONNECTIONS_MAX: usize = 64;
/// Time between two backups that users start, in seconds: each runs the policy's hooks, and makes a snapshot.
pub const LOCAL_BACKUP_INTERVAL_SECS: u64 = 15 * 60;
/// The longest pause that a user can ask for, in seconds, so that a forgotten one costs a day at most.
pub const LOCAL_PAUSE_SECS_MAX: u64 = 86_400;

/// Machines on one page of the report about a period: the ledger is locked while they are evaluated.
pub const REPORT_PAGE_MACHINES_MAX: usize = 2000;
/// Scheduled runs after which such a page ends, for the same reason.
pub const REPORT_PAGE_SLOTS_MAX: usize = 200_000;
/// Scheduled runs of one machine among which a report counts the missed ones: two years of hourly backups.
pub const REPORT_SLOTS_MAX: usize = 20_000;
/// Rows of each table in the weekly report, which keep a mail below about a megabyte.
pub const REPORT_MESSAGE_ROWS_MAX: usize = 500;

/// Clients of one storage that attestation serves at once, and retention as many. They mostly wait for the storage.
pub const TASK_CLIENTS_PER_STORAGE_MAX: usize = 12;
/// The same for all storages together. Two storages that hang still leave room for the others.
pub const TASK_CLIENTS_MAX: usize = 32;
/// Bytes of tree nodes and ids that such a task reads of one snapshot. A client that needs more is served alone.
pub const TASK_SHARE_BYTES_MAX: usize = 8 << 20;
/// Bytes in the cache that attestation and retention share: the index heads of 40 million chunks, and some trees.
pub const READ_CACHE_BYTES_MAX: usize = 64 << 20;
/// The age of an entry in that cache, in seconds. It spans the attestation and the measuring of one backup.
pub const READ_CACHE_SECS_MAX: u64 = 60;
