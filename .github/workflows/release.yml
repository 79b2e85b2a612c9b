name: Release

# Every commit on main builds what a release contains. A tag such as v0.1.0 also publishes it: the image and
# the chart in the repository's registry, and the other files in a draft of a release.
on:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: never

jobs:
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    outputs:
      image: ${{ steps.names.outputs.image }}
      version: ${{ steps.names.outputs.version }}
    steps:
      - uses: actions/checkout@v7
      - uses: azure/setup-helm@v4
      - name: Pack the chart and the wheel
        id: names
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
        run: |
          version=$(deploy/package version "$TAG")
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          printf '%s\n' "image=$image" "version=$version" >>"$GITHUB_OUTPUT"
          deploy/package chart "$image:$version"
          deploy/package wheel
      - uses: actions/upload-artifact@v4
        with: { name: dist-packages, path: target/dist, if-no-files-found: error }

  binaries:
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
      - uses: actions/checkout@v7
      - run: rustup target add "$TARGET"
      # A release is built from the sources alone, so that its provenance does not depend on a cache.
      - uses: Swatinem/rust-cache@v2
        if: github.ref_type != 'tag'
        with:
          key: ${{ matrix.target }}
      - name: Install the C library of the static binary
        if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install --yes musl-tools
      - run: cargo build --release --locked --target "$TARGET"
      - name: Simulate a short run, unless the binary is for another processor
        if: matrix.target != 'x86_64-apple-darwin'
        run: target/"$TARGET"/release/synod sim --protocol raft --nodes 5 --seed 7 --for 10s
      - run: deploy/package archive "target/$TARGET/release/synod" "$TARGET"
      - uses: actions/upload-artifact@v4
        with: { name: "dist-${{ matrix.target }}", path: target/dist, if-no-files-found: error }

  images:
    strategy:
      matrix:
        include:
          - { runner: ubuntu-latest, architecture: amd64 }
          - { runner: ubuntu-24.04-arm, architecture: arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v7
      - name: Build the image, and its variant that replaces etcd
        run: |
          docker build -f deploy/Containerfile -t "synod:$ARCHITECTURE" .
          docker build -f deploy/Containerfile -t "synod-etcd:$ARCHITECTURE" --target etcd .
          docker run --rm "synod:$ARCHITECTURE" --version
          docker run --rm "synod-etcd:$ARCHITECTURE" etcd --version
          docker save -o "$ARCHITECTURE.tar" "synod:$ARCHITECTURE" "synod-etcd:$ARCHITECTURE"
      - uses: actions/upload-artifact@v4
        with: { name: "image-${{ matrix.architecture }}", path: "*.tar", retention-days: 7 }

  publish-images:
    if: github.ref_type == 'tag'
    needs: [packages, binaries, images]
    strategy:
      matrix:
        variant: ["", -etcd]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions: { packages: write, id-token: write, attestations: write }
    env:
      VARIANT: ${{ matrix.variant }}
      NAME: ${{ needs.packages.outputs.image }}:${{ needs.packages.outputs.version }}${{ matrix.variant }}
    steps:
      - uses: actions/download-artifact@v4
        with: { pattern: image-*, merge-multiple: true }
      - name: Push both architectures under one tag
        id: push
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker load -i "$architecture.tar"
            docker tag "synod$VARIANT:$architecture" "$NAME-$architecture"
            docker push "$NAME-$architecture"
          done
          docker buildx imagetools create --tag "$NAME" "$NAME-amd64" "$NAME-arm64"
          manifest=$(docker buildx imagetools inspect --format '{{json .Manifest}}' "$NAME")
          echo "digest=$(jq -r .digest <<<"$manifest")" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ needs.packages.outputs.image }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true

  publish:
    needs: [packages, publish-images]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions: { contents: write, packages: write, id-token: write, attestations: write }
    steps:
      - uses: actions/checkout@v7
      - uses: azure/setup-helm@v4
      - uses: actions/download-artifact@v4
        with: { pattern: dist-*, merge-multiple: true, path: target/dist }
      - run: deploy/package checksums
      - uses: actions/attest-build-provenance@v3
        with: { subject-checksums: target/dist/SHA256SUMS }
      - name: Push the chart, and create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          IMAGE: ${{ needs.packages.outputs.image }}
        run: |
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push target/dist/synod-*.tgz "oci://$IMAGE/charts"
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Synod $GITHUB_REF_NAME" \
            --notes "See CHANGELOG.md for the changes." target/dist/*
