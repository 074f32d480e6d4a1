# Checks Cargo.lock against the RustSec advisory database. An advisory can appear without any change to this repository,
# so the check runs every week, and is not a part of .ci/run.
name: Advisories

on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.95.0

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - run: cargo install --locked --debug cargo-deny@0.19.0
      - run: cargo deny --locked check advisories
