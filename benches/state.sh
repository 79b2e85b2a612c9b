#!/usr/bin/env bash
# Measures three members with a large state: the bytes that a put writes, the start of a member, and the
# pauses of writes while the history is compacted and while a new member receives the state.
#
#   bash benches/state.sh [--quick] [MEGABYTES [FOLDER [OTHER]]]
#
# `synod` must be in the PATH. Needs Linux and curl. MEGABYTES is the size of the state on one member, 200 by
# default. FOLDER is a folder on the disk to measure; the default is the current one. It needs room for about
# six times the size. With 10000, the script takes 20 minutes or more.
# --quick checks in seconds that everything works; its figures mean nothing.
# OTHER is a folder on another disk for the new member, whose writes then do not delay the others' syncs.
set -euo pipefail

megabytes=200 span=5s row=(--clients 16 --for 10s --warmup 0s --keep-keys)
if [ "${1:-}" = --quick ]; then
  shift
  megabytes=1 span=300ms row=(--clients 4 --for 300ms --warmup 0s)
fi
bytes=$((${1:-$megabytes} * 1000000))
# Ports for clients, then for members.
read -r c1 c2 c3 c4 p1 p2 p3 p4 <<< "${PORTS:-12471 12472 12473 12474 12481 12482 12483 12484}"
export SYNOD_ENDPOINTS="127.0.0.1:$c1,127.0.0.1:$c2,127.0.0.1:$c3"

other=$(realpath -e "${3:-${2:-.}}")
source "$(dirname "$0")/processes.sh" "${2:-.}"
other=$(mktemp -d "$other/synod-bench.XXXXXX")
trap 'stop; rm -rf "$folder" "$other"' EXIT

serve() { # number of the member
  synod serve --name "n$1" --data-dir "n$1.data" --member "n1=127.0.0.1:$p1,127.0.0.1:$c1" \
    --member "n2=127.0.0.1:$p2,127.0.0.1:$c2" --member "n3=127.0.0.1:$p3,127.0.0.1:$c3" >> "n$1.log" 2>&1 &
  pids[$1]=$!
}

fail() {
  tail -n 5 ./*.log >&2
  exit 1
}

check_members() {
  local pid
  # With several processes, `kill` succeeds if one of them runs.
  for pid in "${pids[@]}"; do kill -0 "$pid" || fail; done
}

await() { # client port
  until curl -sf "127.0.0.1:$1/readyz" > /dev/null; do
    check_members
    sleep 0.02
  done
}

millis() {
  date +%s%3N
}

figure() { # name in /metrics, client port; that of the first member by default
  curl -sf "127.0.0.1:${2:-$c1}/metrics" | awk -v name="$1" '$1 == name { print $2 }'
}

written() { # bytes that the first member has written to its disk
  awk '$1 == "write_bytes:" { print $2 }' "/proc/${pids[1]}/io"
}

size() {
  echo $(($(figure synod_state_disk_bytes) + $(figure synod_state_unstored_bytes)))
}

is_waiting() { # true while the command in the background runs
  kill -0 "$waiting" 2> /dev/null
}

is_compacting() { # true until all members have removed the compacted history
  local port
  is_waiting && return
  for port in "$c1" "$c2" "$c3" "$c4"; do
    [ "$(figure synod_state_sweeping "$port")" = 1 ] && return
  done
}

count_slow() { # name of a histogram in /metrics; prints the founders' number of durations above 64 ms
  curl -sf "127.0.0.1:"{"$c1","$c2","$c3"}/metrics | awk -v name="$1" '
    $1 == name "_count" { slow += $2 }
    $1 == name "_bucket{le=\"0.064\"}" { slow -= $2 }
    END { print slow }'
}

measure_while() { # command; prints a table with at least one row, the longest gap in it, and its likely cause
  local writes lags
  writes=$(count_slow synod_disk_seconds) lags=$(count_slow synod_event_loop_lag_seconds)
  while
    synod bench "${row[@]}" 2> bench.log || fail
    check_members
    "$1"
  do :; done | sed -u '1!{/^clients/d}' | tee rows
  awk 'NR > 1 && $NF > longest { longest = $NF } END { print "longest gap: " longest " ms" }' rows
  echo "log writes above 64 ms: $(($(count_slow synod_disk_seconds) - writes))"
  echo "lags of the event loop above 64 ms: $(($(count_slow synod_event_loop_lag_seconds) - lags))"
}

for n in 1 2 3; do serve $n; done
for port in "$c1" "$c2" "$c3"; do await "$port"; done

# Each round overwrites keys of its own, so most of the state is history.
empty=$(size)
while
  synod bench --clients 64 --outstanding 16 --value-size 1024 --key-size 24 --keys 10000 --keep-keys \
    --warmup 0s --for $span > /dev/null
  [ $(($(size) - empty)) -lt $bytes ]
do :; done
puts=$(figure etcd_mvcc_put_total)
echo "state: $(($(size) / 1000000)) MB after $puts puts of 1,024 bytes"
echo "written by a member: $(($(written) / puts)) bytes per put"

kill -9 "${pids[3]}"
wait "${pids[3]}" 2> /dev/null || true
began=$(millis)
serve 3
await "$c3"
echo "start after a crash: $(($(millis) - began)) ms"

# All keys: from the byte 0 to the end, in base64.
began=$(millis)
count=$(curl -sf -d '{"key": "AA==", "range_end": "AA==", "limit": 1}' "127.0.0.1:$c1/v3/kv/range" |
  sed 's/.*"count":"\([0-9]*\)".*/\1/')
echo "range with a limit, which counts $count keys: $(($(millis) - began)) ms"

printf '\nWrites without other work:\n'
measure_while false

printf '\nWrites while a new member receives the state:\n'
command=$(synod member add "127.0.0.1:$p4" --client-address "127.0.0.1:$c4" --name n4 --json |
  sed 's/.*"command":"\([^"]*\)".*/\1/')
began=$(millis)
(cd "$other" && eval "exec $command") > n4.log 2>&1 &
pids[4]=$!
(await "$c4" && millis > ready) &
waiting=$!
measure_while is_waiting
wait $waiting
echo "start of the new member until it was ready: $(($(cat ready) - began)) ms"

printf '\nWrites during a compaction of the history:\n'
revision=$(figure etcd_debugging_mvcc_current_revision)
began=$(millis)
# The first row includes the request.
(sleep 0.2 && curl -sf -d "{\"revision\": \"$revision\"}" "127.0.0.1:$c1/v3/kv/compaction" > /dev/null) &
waiting=$!
measure_while is_compacting
wait $waiting
echo "compaction until all members had removed the history: $(($(millis) - began)) ms"
echo "state: $(($(size) / 1000000)) MB; memory: $(($(figure process_resident_memory_bytes) / 1000000)) MB"
