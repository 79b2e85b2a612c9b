#!/usr/bin/env bash
# Measures etcd and Synod one after the other, without and with TLS. Each has three members on this machine.
#
#   bash benches/etcd.sh [--quick] [--kubernetes | --overwriting | --small-values | --large-values] [FOLDER]
#
# `etcd` and `synod` must be in the PATH. FOLDER is a folder on the disk to measure; the default is the current
# one. --quick checks in seconds that everything works; its figures mean nothing. On Debian,
# `tests/etcd/current-etcd` prints a folder with a current etcd.
#
# --kubernetes measures only puts, conditional updates and a list of 100,000 keys, without TLS.
# --overwriting measures only puts without TLS, after ten minutes of them with compaction of the history. It
# takes half an hour. On Linux, it also prints the bytes that the disk has received.
# --small-values measures the same rows on a new cluster, without compaction. It takes nine minutes.
# --large-values measures only puts of 100 kB and 1.4 MB without TLS. It takes two minutes.
#
# The variable PROTOCOLS selects Synod's protocols, as in PROTOCOLS='raft zab'. The default is Raft.
set -euo pipefail

rows=(--for 3s)
watchers=(--for 5s)
# With 100,000 leases, etcd 3.5.30 on two cores times out while they are revoked.
leases=(--leases 20000 --for 20s)
objects=(--keys 100000)
large=(--keys 1000 --clients 64)
load_seconds=600
row_seconds=60
pause_seconds=20
if [ "${1:-}" = --quick ]; then
  shift
  rows=(--clients 4 --for 200ms --warmup 100ms)
  watchers=(--watchers 20 --clients 4 --for 200ms --warmup 0s)
  leases=(--leases 20 --ttl 5s --for 200ms --warmup 0s)
  objects=(--keys 1200 --clients 4 --for 200ms)
  # With 64 clients, etcd may finish no large put in a second.
  large=(--keys 1000 --clients 2)
  load_seconds=1
  row_seconds=3
  pause_seconds=0
fi
case ${1:-} in
  --kubernetes) load=kubernetes schemes=(http) settings=() && shift ;;
  --overwriting) load=overwriting schemes=(http) settings=(--auto-compaction-retention 1m) && shift ;;
  # etcd's default quota of 2 GiB would end the load.
  --small-values) load=small_values schemes=(http) settings=(--quota-backend-bytes 8000000000) && shift ;;
  --large-values) load=large_values schemes=(http) settings=(--quota-backend-bytes 8000000000) && shift ;;
  *) load=all schemes=(http https) settings=() ;;
esac
# Ports for clients, then for members.
read -r c1 c2 c3 p1 p2 p3 <<< "${PORTS:-12371 12372 12373 12381 12382 12383}"

source "$(dirname "$0")/processes.sh" "${1:-.}"

etcd --version | sed -n 1p
synod cert --out certs --host 127.0.0.1 > /dev/null
export SYNOD_CACERT=certs/ca.pem SYNOD_CERT=certs/client.pem SYNOD_KEY=certs/client.key

# The options for certificates have the same names in etcd and Synod.
with_tls=(
  --cert-file certs/member.pem --key-file certs/member.key --trusted-ca-file certs/ca.pem --client-cert-auth
  --peer-cert-file certs/member.pem --peer-key-file certs/member.key --peer-trusted-ca-file certs/ca.pem
  --peer-client-cert-auth
)

start_etcd() { # scheme, options
  local scheme=$1 all="e1=$1://127.0.0.1:$p1,e2=$1://127.0.0.1:$p2,e3=$1://127.0.0.1:$p3" n client peer
  shift
  for n in 1 2 3; do
    client="c$n" peer="p$n"
    etcd --name "e$n" --data-dir "etcd-$scheme-$n" --initial-cluster "$all" \
      --listen-client-urls "$scheme://127.0.0.1:${!client}" \
      --advertise-client-urls "$scheme://127.0.0.1:${!client}" \
      --listen-peer-urls "$scheme://127.0.0.1:${!peer}" \
      --initial-advertise-peer-urls "$scheme://127.0.0.1:${!peer}" "$@" > "etcd-$scheme-$n.log" 2>&1 &
    pids+=($!)
  done
}

start_synod() { # scheme, options
  local scheme=$1 n
  shift
  for n in 1 2 3; do
    synod serve --name "n$n" --data-dir "synod-$scheme-$n" --member "n1=127.0.0.1:$p1,127.0.0.1:$c1" \
      --member "n2=127.0.0.1:$p2,127.0.0.1:$c2" --member "n3=127.0.0.1:$p3,127.0.0.1:$c3" "$@" \
      > "synod-$scheme-$n.log" 2>&1 &
    pids+=($!)
  done
}

measure() { # title, command and its options
  printf '\n## %s: synod %s\n\n' "$1" "${*:2}"
  synod "${@:2}" --server-pid "$(IFS=,; echo "${pids[*]}")"
}

sectors_written() { # prints nothing if they are unknown
  { awk '{ print $7 }' "/sys/dev/block/$(stat -c %Hd:%Ld .)/stat"; } 2> /dev/null || true
}

measure_puts() { # title, seconds, options
  local before
  before=$(sectors_written)
  measure "$1" bench --for "$2s" --warmup 0s --keep-keys "${@:3}" | tee row
  [ -z "$before" ] || awk -v bytes=$((($(sectors_written) - before) * 512)) -v seconds="$2" \
    '$3 + 0 > 0 { printf "bytes/put at the device: %d\n", bytes / ($3 * seconds); exit }' row
}

measure_overwriting() { # title
  measure_puts "$1" $load_seconds --clients 64 --outstanding 16
  measure_small_values "$1"
}

measure_small_values() { # title
  local endpoint
  measure_puts "$1" $row_seconds --clients 64 --outstanding 16
  measure_puts "$1" $row_seconds --clients 256
  measure_puts "$1" $row_seconds --clients 64
  # A single client is faster at the leader, so it uses each member.
  for endpoint in ${SYNOD_ENDPOINTS//,/ }; do
    measure_puts "$1" $((row_seconds / 3)) --clients 1 --endpoints "$endpoint"
  done
  synod status
}

measure_large_values() { # title
  measure_puts "$1" $((row_seconds / 3)) "${large[@]}" --outstanding 4 --value-size 100000
  measure_puts "$1" $((row_seconds / 3)) "${large[@]}" --value-size 1400000
  synod status
}

measure_kubernetes() { # title
  measure "$1" bench "${rows[@]}"
  measure "$1" bench kubernetes "${objects[@]}" --keep-keys
}

measure_all() { # title
  measure "$1" bench "${rows[@]}"
  measure "$1" bench "${rows[@]}" --reads 100
  if [ $scheme = http ]; then
    measure "$1" bench watchers "${watchers[@]}"
    measure "$1" bench watchers "${watchers[@]}" --rate 10
    measure "$1" bench leases "${leases[@]}"
    measure "$1" bench kubernetes "${objects[@]}" --keep-keys
  fi
}

for scheme in "${schemes[@]}"; do
  export SYNOD_ENDPOINTS="$scheme://127.0.0.1:$c1,$scheme://127.0.0.1:$c2,$scheme://127.0.0.1:$c3"
  options=("${settings[@]}")
  [ $scheme = http ] || options=("${with_tls[@]}")
  for server in etcd ${PROTOCOLS:-raft}; do
    case $server in
      etcd) start_etcd $scheme "${options[@]}" ;;
      *) start_synod $scheme --protocol "$server" "${options[@]}" ;;
    esac
    tries=0
    until synod put ready yes > /dev/null 2>&1; do
      tries=$((tries + 1))
      if [ $tries = 60 ]; then
        tail -n 5 ./*.log >&2
        exit 1
      fi
      sleep 0.5
    done
    "measure_$load" "$server, $scheme"
    stop
    rm -rf ./*-"$scheme"-[123]{,.log}
    # Freeing these files can delay syncs for a while, which the next server must not pay for.
    sync
    sleep $pause_seconds
  done
done
