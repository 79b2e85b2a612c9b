#!/usr/bin/env bash
# Records `bumped.snapshot`: an etcd with users that was once restored with a raised revision. Needs etcd,
# etcdctl and etcdutl 3.5.10 or later.
set -euo pipefail
cd "$(dirname "$0")"

export ETCDCTL_ENDPOINTS=127.0.0.1:32379
peers=http://127.0.0.1:32380
member=(--name n1 --initial-cluster n1=$peers --initial-advertise-peer-urls $peers)
folder=$(mktemp -d)
start() {
  etcd "${member[@]}" --data-dir "$folder/$1" --log-level error --listen-peer-urls $peers \
    --listen-client-urls http://$ETCDCTL_ENDPOINTS --advertise-client-urls http://$ETCDCTL_ENDPOINTS &
  until etcdctl endpoint health; do sleep 0.2; done
}
stop() { kill $! && wait $! || true; }
trap 'stop; rm -r "$folder"' EXIT

start old
etcdctl put a 1
etcdctl snapshot save "$folder/snapshot"
stop
etcdutl snapshot restore "$folder/snapshot" "${member[@]}" --data-dir "$folder/new" \
  --bump-revision 1000 --mark-compacted
start new
for command in 'put a 2' 'put a 3' 'compact 1004 --physical' 'user add root:secret' 'user add app:secret' \
  'role add root' 'role add app' 'user grant-role root root' 'user grant-role app app' \
  'role grant-permission app read a --prefix' defrag 'auth enable'; do
  etcdctl $command
done
etcdctl --user root:secret snapshot save bumped.snapshot
