name: Release

# A tag such as v0.1.0 creates a draft of a release with the programs and their checksums.
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: never

jobs:
  build:
    strategy:
      matrix:
        include:
          - { runner: ubuntu-latest, target: x86_64-unknown-linux-musl }
          - { runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl }
          - { runner: macos-latest, target: x86_64-apple-darwin }
          - { runner: macos-latest, target: aarch64-apple-darwin }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v5
      - run: rustup target add "$TARGET"
      - name: Install the C library of the static program
        if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install --yes musl-tools
      - name: Build
        run: cargo build --release --locked --target "$TARGET" && cp "target/$TARGET/release/synod" .
      - name: Simulate a short run, except for Intel's program on Apple's processor
        if: matrix.target != 'x86_64-apple-darwin'
        run: ./synod sim --protocol raft --nodes 5 --seed 7 --for 10s
      - name: Pack
        run: |
          name="synod-${GITHUB_REF_NAME}-${TARGET}"
          mkdir "$name"
          cp -R synod LICENSE-* README.md CHANGELOG.md deploy "$name"
          tar -czf "$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: synod-*.tar.gz
          if-no-files-found: error

  release:
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum synod-*.tar.gz > SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: >
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag
          --title "Synod $GITHUB_REF_NAME" --notes "See CHANGELOG.md for the changes."
          synod-*.tar.gz SHA256SUMS
