# Writes a node's configuration, which Sentinel rewrites later. The first node begins as the primary.
host=$1
port=$2
sentinel_port=$3
primary=$(echo "${4%%,*}" | tr : ' ')

cat >valkey.conf <<END
bind $host
port $port
protected-mode no
appendonly yes
appendfsync always
repl-diskless-sync-delay 0
END
[ "$primary" = "$host $port" ] || echo "replicaof $primary" >>valkey.conf

cat >sentinel.conf <<END
bind $host
port $sentinel_port
sentinel monitor main $primary 2
sentinel down-after-milliseconds main 5000
sentinel failover-timeout main 10000
END
