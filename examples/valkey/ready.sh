# Succeeds if the server is a primary with two replicas or a connected replica, and its Sentinel knows the
# other nodes. Before that, it could not fail over.
valkey-cli -h "$1" -p "$2" info replication | grep -qE '^slave1:.*state=online|^master_link_status:up' &&
  valkey-cli -h "$1" -p "$3" info sentinel | grep -q 'status=ok.*slaves=[2-8],sentinels=[3-9]'
