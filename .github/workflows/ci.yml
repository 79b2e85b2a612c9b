name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_TERM_COLOR: never

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        steps: [lints, test campaigns, generated, e2e, site]
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # .ci/run installs packages from Debian. A test of full disks mounts a small file system.
    container:
      image: rust:1.100-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with: { key: "${{ matrix.steps }}" }
      - uses: taiki-e/install-action@nextest
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: .ci/run ${{ matrix.steps }}

  oldest-rust:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - name: Use the version that Cargo.toml declares
        run: rustup default "$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
      - uses: Swatinem/rust-cache@v2
      - run: cargo check --workspace --locked

  macos:
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --workspace --locked
