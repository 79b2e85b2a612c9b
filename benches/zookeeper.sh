#!/usr/bin/env bash
# Measures ZooKeeper and Synod one after the other: writes, reads, and memory with a million nodes. Each has
# three members on this machine. It takes about four minutes.
#
#   bash benches/zookeeper.sh [--quick] [FOLDER]
#
# `java` and `synod` must be in the PATH. CLASSPATH has ZooKeeper; the default is Debian's package.
# FOLDER is a folder on the disk to measure; the default is the current one. --quick checks that everything
# works; its figures mean nothing. The variable PROTOCOL selects Synod's protocol. The default is Zab.
set -euo pipefail

# Java compiles the server while it runs, so each load has a long warm-up.
writes=(--warmup 25s --for 12s --keys 10000)
reads=(--warmup 10s --for 8s)
nodes=1000000
pause_seconds=5
if [ "${1:-}" = --quick ]; then
  shift
  writes=(--warmup 1s --for 2s --keys 100) reads=(--warmup 1s --for 2s) nodes=2000 pause_seconds=0
fi
# The last digit of a port is the member's number.
clients=${PORTS:-124}1 peers=${PORTS:-124}2 others=${PORTS:-124}3
export CLASSPATH=${CLASSPATH:-/usr/share/java/zookeeper.jar}
endpoints=127.0.0.1:${clients}1,127.0.0.1:${clients}2,127.0.0.1:${clients}3

source "$(dirname "$0")/processes.sh" "${1:-.}"

start_zookeeper() { # number
  mkdir -p "data/$1"
  echo "$1" > "data/$1/myid"
  printf '%s\n' tickTime=2000 initLimit=10 syncLimit=5 maxClientCnxns=0 admin.enableServer=false \
    "dataDir=$PWD/data/$1" "clientPort=$clients$1" clientPortAddress=127.0.0.1 > "$1.cfg"
  for n in 1 2 3; do echo "server.$n=127.0.0.1:$peers$n:$others$n"; done >> "$1.cfg"
  # This is the heap limit of zkServer.sh.
  exec java -Xmx1000m org.apache.zookeeper.server.quorum.QuorumPeerMain "$PWD/$1.cfg"
}

start_synod() { # number
  local members=()
  for n in 1 2 3; do members+=(--member "n$n=127.0.0.1:$peers$n,127.0.0.1:$others$n"); done
  exec synod serve --name "n$1" --data-dir "data/$1" --protocol "${PROTOCOL:-zab}" "${members[@]}" \
    --listen-zookeeper "127.0.0.1:$clients$1"
}

await() { # number
  for _ in {1..240}; do
    if (exec 3<> "/dev/tcp/127.0.0.1/$clients$1" && printf srvr >&3 && grep -q Mode: <&3) 2> /dev/null; then
      return
    fi
    sleep 0.5
  done
  tail -n 5 ./*.log >&2
  exit 1
}

bench() { synod bench --api zookeeper --endpoints "$endpoints" --clients 64 "$@"; }

measure() { # name, options
  printf '\n## %s: %s\n\n' "$server" "$1"
  bench "${@:2}" --server-pid "$(IFS=,; echo "${pids[*]}")" | tee row
  awk '$3 + 0 > 0 { print $3; exit }' row > "$server.$1"
}

java org.apache.zookeeper.version.VersionInfoMain
for server in zookeeper synod; do
  for number in 1 2 3; do
    "start_$server" $number > "$number.log" 2>&1 &
    pids+=($!)
  done
  for number in 1 2 3; do await $number; done
  measure writes "${writes[@]}"
  measure reads "${reads[@]}" --reads 100 --allow-stale
  # Seven digits need keys of 19 bytes.
  bench --keys $nodes --key-size 19 --value-size 100 --warmup 0s --for 3s --keep-keys > /dev/null
  sleep $pause_seconds
  ps -o rss= -p "$(IFS=,; echo "${pids[*]}")" | awk '{ sum += $1 } END { print sum / NR / 1024 }' \
    > "$server.memory"
  stop
  rm -rf data
  # Freeing these files can delay syncs for a while, which the next server must not pay for.
  sync
  sleep $pause_seconds
done

compare() { # name, title
  paste "zookeeper.$1" "synod.$1" |
    awk -v title="$2" '{ printf "| %s | %d | %d | %.2f |\n", title, $1, $2, $2 / $1 }'
}
printf '\n| | ZooKeeper | Synod | ratio |\n|---|---|---|---|\n'
compare writes 'writes per second, 64 clients'
compare reads 'reads per second, 64 clients'
compare memory "resident MiB of a member, $nodes nodes of 100 bytes"
