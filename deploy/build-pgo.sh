#!/usr/bin/env bash
# Builds the program with profile-guided (PGO) and link-time optimisation, as target/pgo/synod.
#
#   bash deploy/build-pgo.sh [TARGET]
#
# It builds the program with counters, runs typical work for about two minutes, and builds it again with the
# counts. TARGET must run on this machine, and is the compiler's own by default. The script needs
# `llvm-profdata` of the compiler's LLVM version: `rustup component add llvm-tools` installs it.
set -euo pipefail
cd "$(dirname "$0")/.."

root=$PWD
out=$root/target/pgo
host=$(rustc -vV | sed -n 's/^host: //p')
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
target=${1:-$host}
profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
if [ ! -x "$profdata" ] && ! profdata=$(command -v "llvm-profdata-$llvm"); then
  echo "llvm-profdata of LLVM $llvm is missing. Install it with: rustup component add llvm-tools" >&2
  exit 2
fi
# Ports for clients, then for members.
read -r c1 c2 c3 p1 p2 p3 <<< "${PORTS:-12571 12572 12573 12581 12582 12583}"
# Settings for another cluster must not send this load there.
unset "${!SYNOD_@}"

build() { # option of the compiler
  CARGO_PROFILE_RELEASE_LTO=thin RUSTFLAGS=$1 \
    cargo build --release --locked --target "$target" --target-dir "$out"
}

synod() {
  echo "training: synod $*" >&2
  "$out/$target/release/synod" "$@" > /dev/null
}

serve() { # number of the member, options
  "$out/$target/release/synod" serve --name "n$1" --data-dir "n$1.data" --auto-compaction-retention 5s \
    --member "n1=127.0.0.1:$p1,127.0.0.1:$c1" --member "n2=127.0.0.1:$p2,127.0.0.1:$c2" \
    --member "n3=127.0.0.1:$p3,127.0.0.1:$c3" "${@:2}" >> "n$1.log" 2>&1 &
  pids+=($!)
}

start() { # options of the members
  rm -rf ./*.data
  for n in 1 2 3; do serve $n "$@"; done
  for _ in $(seq 60); do
    kill -0 "${pids[@]}" || break
    synod put ready yes 2> /dev/null && return
    sleep 0.5
  done
  tail -n 5 ./*.log >&2
  exit 1
}

# Code that does not run here is optimised for size. So each kind of work whose speed matters needs a line.
train() {
  for protocol in raft multi-paxos zab viewstamped; do
    synod sim --protocol $protocol --for 60s
    synod sim --protocol $protocol --swarm --seeds 10 --threads 1
  done
  synod sim bank --seeds 10
  synod sim weak --seeds 4

  export SYNOD_ENDPOINTS="127.0.0.1:$c1,127.0.0.1:$c2,127.0.0.1:$c3"
  start --protocol raft
  for workload in register kv append bank lock watch lease; do
    synod test --endpoints "$SYNOD_ENDPOINTS" --workload $workload --for 1s --rate 10000 --dir $workload
  done
  synod bench --for 6s --keep
  synod get --prefix ''
  synod snapshot save backup
  synod bench --clients 64 --reads 90 --for 2s
  synod bench --clients 8 --value-bytes 100000 --keys 100 --for 2s
  synod bench watchers --watchers 1000 --for 2s
  synod bench leases --leases 5000 --for 2s
  stop
  for protocol in multi-paxos zab viewstamped; do
    start --protocol $protocol
    synod bench --clients 64 --reads 20 --for 2s
    stop
  done

  synod cert --out certs --host 127.0.0.1
  export SYNOD_ENDPOINTS="https://127.0.0.1:$c1,https://127.0.0.1:$c2,https://127.0.0.1:$c3"
  export SYNOD_CACERT=certs/ca.pem
  start --cert-file certs/member.pem --key-file certs/member.key
  synod bench --clients 64 --for 2s
  stop
}

build -Cprofile-generate
source "$root/benches/processes.sh" "$out"
# Each process adds its counts to this file when it exits.
export LLVM_PROFILE_FILE=$folder/%m.profraw
train
# Cargo builds again only if the option changes, so the name of the file depends on its contents.
"$profdata" merge --output merged ./*.profraw
counts=$out/$(cksum < merged | cut -d ' ' -f 1).profdata
rm -f "$out"/*.profdata
mv merged "$counts"
cd "$root"
build "-Cprofile-use=$counts"
cp "$out/$target/release/synod" "$out/synod"
echo "built $out/synod"
