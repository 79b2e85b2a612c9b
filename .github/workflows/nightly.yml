name: Nightly

on:
  schedule:
    - cron: "23 1 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: First seed; by default a different one each day

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: never

jobs:
  parts:
    # Together, the parts take longer than a runner may.
    strategy:
      fail-fast: false
      matrix:
        shard: [0, 1, 2, 3]
    runs-on: ubuntu-latest
    timeout-minutes: 350
    # The jobs install packages from Debian, and create namespaces and small file systems.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: Swatinem/rust-cache@v2
        with: { cache-on-failure: true }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - uses: taiki-e/install-action@nextest
      - run: .ci/tools --nightly
      - name: Run every fourth part
        shell: bash
        env:
          SEED: ${{ inputs.seed }}
          SHARD: ${{ matrix.shard }}
        run: |
          tests/nightly-jobs list | awk -v shard="$SHARD" '!/^build:/ && NR % 4 == shard { print $1 }' |
            xargs .ci/nightly ${SEED:+--seed "$SEED"}
      - name: Pack the logs, because the names in an artifact cannot contain colons
        if: always()
        run: tar -czf logs.tar.gz -C target nightly
      - uses: actions/upload-artifact@v4
        if: always()
        with: { name: "logs-${{ matrix.shard }}", path: logs.tar.gz }
