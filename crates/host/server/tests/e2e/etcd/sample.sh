#!/usr/bin/env bash
# Records the sample for `migration.rs`: `sample.snapshot`, a snapshot of etcd, and the keys at some of its
# revisions, as etcd returns them. Needs etcd and etcdctl.
set -euo pipefail
cd "$(dirname "$0")"

export ETCDCTL_API=3 ETCDCTL_ENDPOINTS=127.0.0.1:32379
folder=$(mktemp -d)
etcd --data-dir "$folder" --log-level error --initial-cluster default=http://127.0.0.1:32380 \
  --listen-client-urls http://$ETCDCTL_ENDPOINTS --advertise-client-urls http://$ETCDCTL_ENDPOINTS \
  --listen-peer-urls http://127.0.0.1:32380 --initial-advertise-peer-urls http://127.0.0.1:32380 &
trap 'kill %1; wait %1 || true; rm -r "$folder"' EXIT
until etcdctl endpoint health; do sleep 0.2; done

# Enough keys for several pages, and a value that is longer than a page.
for i in {10..54}; do etcdctl put "k$i" "a value of the key $i"; done
head -c 5000 /dev/zero | tr '\0' x | etcdctl put long
for i in {10..19}; do etcdctl put "k$i" again; done
etcdctl del k20 k30
etcdctl put k25 'created again'
etcdctl compaction 58
# One revision with several changes.
printf '\nput first 1\nput second 2\ndel k40 k42\n\n\n' | etcdctl txn
etcdctl del k11
lease=$(etcdctl lease grant 3600 | cut -d' ' -f2)
etcdctl put leased 'until the lease ends' --lease="$lease"
etcdctl role add reader
etcdctl user add ada:secret
etcdctl user add bob:secret

rm -f sample.snapshot sample.[0-9]*
etcdctl snapshot save sample.snapshot
for revision in 58 62; do
  etcdctl get '' --from-key --rev "$revision" --write-out protobuf >"sample.$revision"
done
