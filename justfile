# `just check` is the part of .ci/run that needs no root and no storage server.

default: check

check: format lint test audit simulate

format:
    cargo fmt --all --check

lint:
    cargo clippy --workspace --all-targets -- -D warnings

# The first tier and its variations, and as root also the rest of the second tier; needs jq.
test:
    cargo test --workspace --config "target.'cfg(unix)'.runner = '.ci/tiers'"

# Branch coverage of both tiers, with the processes that they start; needs root and what .ci/run installs.
coverage *ARGS:
    .ci/coverage/run {{ARGS}}

audit:
    cargo deny --offline check licenses bans sources

simulate:
    cargo run -p sim -- run --seeds 30 --from "$(date +%s)000"
    cargo run -p sim -- meta --seeds 8 --from "$(date +%s)000"

# Fresh seeds for so long, in an optimized build that keeps all assertions.
soak MINUTES="60":
    cargo run --profile sim -p sim -- soak --minutes {{MINUTES}}

# Fresh histories of a household, through an optimized program; needs root and libfaketime.
histories SEEDS="10":
    test -n "${NUTHATCH_TEST_PROGRAM:-}" || cargo build --release -p node
    NUTHATCH_TEST_PROGRAM="${NUTHATCH_TEST_PROGRAM:-$(realpath "${CARGO_TARGET_DIR:-target}")/release/nuthatch}" \
        NUTHATCH_HISTORY_SEEDS={{SEEDS}} cargo test -p node --test cli -- --ignored --nocapture histories::fresh_seeds

# Builds a copy with the bugs of sim/faults, and reports which check finds each: `just planted --fault VoteForgotten`.
planted *ARGS:
    cargo run --profile sim -p sim -- planted {{ARGS}}

# Small mistakes drawn at random, and which check finds each: `just mutants --count 20`; needs cargo-mutants.
mutants *ARGS:
    sim/mutants {{ARGS}}

# Real processes under chaos; root, and a release build and the judge first.
lab *ARGS:
    cargo build --release -p node
    cargo build -p sim
    python3 .ci/lab {{ARGS}}

# A fleet on three orchestrators: `just load --enrolled 2000 --live 500`; some ten minutes and 3 GiB at its full size.
load *ARGS:
    cargo build --profile dist -p node
    cargo run --profile dist -p benches --bin load -- {{ARGS}}

# A cluster begins again from the backup of a large ledger: `just ledger --clients 100000 --snapshots 1000000`.
ledger *ARGS:
    cargo build --profile dist -p node
    cargo run --profile dist -p benches --bin ledger -- {{ARGS}}

# The rate of backups, and the costs that grow with age, beside another build: `just history --against PROGRAM`.
history *ARGS:
    cargo build --profile dist -p node
    cargo run --profile dist -p benches --bin history -- {{ARGS}}

# The commands that read snapshots: `just everyday find --files 100000`.
everyday *ARGS:
    cargo build --profile dist -p node
    cargo run --profile dist -p benches --bin everyday -- {{ARGS}}

# Backup, prune and restore on MinIO, SeaweedFS, Garage, `rclone serve s3` and Ceph RGW: `just storages garage`.
storages *SERVERS:
    .ci/storages {{SERVERS}}

# What is handed out, installed and run: in a container, under systemd, and on arm64. Root, and half an hour.
platforms:
    PROFILE=dist .ci/platforms x86_64
    PROFILE=dist .ci/platforms aarch64

bench:
    cargo bench -p benches

# Beside restic, rustic, borg, vykar and bupstash, as far as they are installed: `just compare --seeds 1-3`.
compare *ARGS:
    cargo build --profile dist -p node
    cargo run --profile dist -p benches --bin compare -- {{ARGS}}

# Forget and prune beside restic, on one S3 server: `just compare-prune --s3 URL --bucket NAME`.
compare-prune *ARGS: (compare "--prune 30 --tools nuthatch,restic" ARGS)

# Old, large and distant backups beside restic: `just distant aged transfer --against PROGRAM`.
distant *ARGS: (compare "distant" ARGS)

# What daily backups of real databases, an image and Linux's source store; needs root: `just churn sqlite --against PROGRAM`.
churn *ARGS: (compare "churn" ARGS)

# First backups with empty page caches; needs root: `just cold linux --rounds 3`.
cold *ARGS: (compare "cold" ARGS)

# The processor time of four jobs on a changing file of 100 MB, and on one of 1 GB.
scaling *ARGS: (compare "scaling" ARGS)

# The rounds of a copy beside `rclone copy`: `just compare-copy --s3 URL --bucket NAME`.
compare-copy *ARGS: (compare "--copy" ARGS)

# The rounds of an SFTP copy beside `rclone copy`, at a round trip of 30 ms. It needs root, sshd and sshfs.
compare-sftp *ARGS: (compare "--sftp 30" ARGS)

# The CPU time of idle orchestrators in one minute, and the time of a fail-over.
idle *ARGS: (compare "--idle 60" ARGS)

# The mark of a prune run, with 40 million and 200 million chunks; it needs 16 GB of temporary space.
mark *ARGS:
    cargo run --profile dist -p benches --bin scale -- mark 40000000 {{ARGS}}
    cargo run --profile dist -p benches --bin scale -- mark 200000000 {{ARGS}}

# Time and peak memory of a first backup of 10 million generated files; it needs 1.5 GB of temporary space.
many-files *ARGS:
    cargo run --profile dist -p benches --bin scale -- files {{ARGS}}

# The same lookups in indexes of 1, 10 and 100 million chunks; it needs 2 GB of temporary space.
large-index *ARGS:
    cargo run --profile dist -p benches --bin scale -- index {{ARGS}}

# A verification and a restore of 1 and 10 million chunks; it needs 5 GB of temporary space.
many-chunks *ARGS:
    cargo run --profile dist -p benches --bin scale -- read {{ARGS}}

# Every decoder, for so many seconds each; needs a nightly toolchain and cargo-fuzz.
fuzz SECONDS="60":
    fuzz/run {{SECONDS}}
