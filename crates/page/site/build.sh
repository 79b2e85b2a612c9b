#!/usr/bin/env bash
# Builds the static site in target/site: the page, and the simulator and checker as a WebAssembly module.
# The manual goes into its directory `manual`, and needs Python 3. `docs/tools/mdbook` installs mdBook for it.
# Needs Rust from rustup with its target wasm32-unknown-unknown, or with Debian's packages rustc-web and
# rust-web-src. Also needs openssl, and Node.js 26 for a first picture that does not wait for the simulator.
# SYNOD_SOURCE is the address of the source code; by default that of the repository on GitHub that builds it.
#
# Usage: crates/page/site/build.sh [PROFILE]
#   PROFILE  Cargo's profile for the module. `wasm`, the default, makes it small. `wasm-test` is faster to build,
#            for tests; the limit of the site's size does not apply.
set -euo pipefail
cd "$(dirname "$0")/../../.."

# The site's size when compressed. Visitors see the first picture at once, but a click waits for the download.
bytes_max=3600000
profile=${1:-wasm}
target=wasm32-unknown-unknown
site=target/site

std=()
if [ ! -d "$(rustc --print target-libdir --target $target)" ]; then
  if [ ! -d /usr/lib/rustlib/src/rust/library ]; then
    echo "Rust's target $target is missing: run 'rustup target add $target'." >&2
    exit 1
  fi
  # Debian has neither the libraries for this target nor a linker. The libraries are built from its sources,
  # and the Rust from rustup has a linker. Their default features read debug information for backtraces, which
  # WebAssembly does not have. Each sorted type has its own copy of the sorting algorithm, so a small one is
  # selected.
  tools=$(rustc --print sysroot)/lib/rustlib/$(rustc -vV | sed -n 's/^host: //p')/bin
  if [ ! -x "$tools/rust-lld" ]; then
    echo "The linker rust-lld is missing: install Rust with https://rustup.rs." >&2
    exit 1
  fi
  export PATH="$PATH:$tools" RUSTC_BOOTSTRAP=1 RUSTC=/usr/bin/rustc
  std=(--ignore-rust-version -Zbuild-std=std,panic_abort -Zbuild-std-features=optimize_for_size)
fi
cargo build --profile "$profile" --target $target --package synod-site ${std[@]+"${std[@]}"}

rm -rf $site
mkdir -p $site
cp -R crates/page/lab/web/* $site
cp -R crates/page/site/web/* $site
cp "${CARGO_TARGET_DIR:-target}/$target/$profile/synod_site.wasm" $site/synod.wasm
cd $site
rm jsconfig.json offline.js

source=${SYNOD_SOURCE-${GITHUB_REPOSITORY:+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY}}
if [ -n "$source" ]; then
  sed -i.old "s|<span id=\"source\">\(.*\)</span>|<a href=\"$source\">\1</a>|" install.html
  rm install.html.old
fi

if command -v node >/dev/null; then
  node ../../crates/page/site/record.mjs >data/recorded.json
else
  echo 'Node.js is missing. Visitors will see the first picture only when the simulator has loaded.' >&2
  echo '{}' >data/recorded.json
fi

# Prints a module's name and those of all that it imports.
imports() {
  local modules=("$1") i name path
  for ((i = 0; i < ${#modules[@]}; i++)); do
    for name in $(sed -n "s/.* from '\(.*\)';/\1/p" "${modules[i]}"); do
      path=$(cd "$(dirname "${modules[i]}")/$(dirname "$name")" && pwd)/$(basename "$name")
      path=${path#"$PWD/"}
      [[ " ${modules[*]} " == *" $path "* ]] || modules+=("$path")
    done
  done
  printf '%s\n' "${modules[@]}"
}

# Browsers load all files at once, in this order. The landing view needs only the first ones.
policy="default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; style-src 'self'; img-src 'self' data:; \
connect-src 'self'; worker-src 'self'; base-uri 'none'; form-action 'none'"
{
  echo "<meta http-equiv=\"Content-Security-Policy\" content=\"$policy\" />"
  echo '<link rel="preload" href="data/recorded.json" as="fetch" crossorigin />'
  { imports page/early.js && imports main.js; } | awk '!seen[$0]++' |
    sed 's|.*|<link rel="modulepreload" href="&" />|'
} >head.html
sed -i.old '/<meta charset=/r head.html' index.html
rm head.html index.html.old

# Prints the entry of a file in the list of the service worker: its address and its hash.
entry() {
  echo "'$1': 'sha256-$(openssl dgst -sha256 -binary "$2" | openssl base64 -A)',"
}
files=$(find . -type f | sort)
{
  echo "const VERSION = '$(cat $files | cksum)';"
  echo "const FILES = {"
  entry ./ index.html
  for file in $files; do entry "$file" "$file"; done
  echo "};"
  cat ../../crates/page/site/web/offline.js
} >offline.js

bytes=$(for file in $files offline.js; do gzip -9 <"$file"; done | wc -c)
echo "$site: $bytes bytes compressed"
if [ "$profile" = wasm ] && [ "$bytes" -gt $bytes_max ]; then
  echo "The site is larger than $bytes_max bytes. Find what grew in synod.wasm." >&2
  exit 1
fi

# The manual comes last, so that the service worker does not download it for every visitor.
python3 ../../crates/page/site/manual/build.py
