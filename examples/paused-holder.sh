#!/usr/bin/env bash
# The holder of a lock is paused for longer than its lease. When it writes again, somebody else has the lock.
# A fencing token keeps the late write out.
#
# Needs a running cluster: start `synod demo` first.
set -euo pipefail
folder=$(mktemp -d)
export folder
trap 'kill -KILL $(jobs -p) 2> /dev/null || true; rm -r "$folder"' EXIT

# The document remembers the highest token that it has seen, and refuses lower ones.
echo 0 > "$folder/token"
write() {
  if [ "$SYNOD_FENCING_TOKEN" -lt "$(cat "$folder/token")" ]; then
    echo "refused: \"$1\", because the token $SYNOD_FENCING_TOKEN is old"
  else
    echo "$SYNOD_FENCING_TOKEN" > "$folder/token"
    echo "$1" > "$folder/document"
    echo "written: \"$1\", with the token $SYNOD_FENCING_TOKEN"
  fi
}

ann() {
  write "by Ann"
  touch "$folder/begun"
  while [ -e "$folder/begun" ] && [ ! -e "$folder/taken" ]; do sleep 0.1; done
  write "by Ann, too late"
  touch "$folder/ended"
}
export -f write ann

synod lock run document --ttl 5s -- bash -c ann &
until [ -e "$folder/begun" ]; do sleep 0.1; done
echo "The process that renews Ann's lease is paused. Her program does not notice."
kill -STOP $!

synod lock run document -- bash -c 'write "by Ben"'
touch "$folder/taken"
until [ -e "$folder/ended" ]; do sleep 0.1; done
kill -CONT $!
wait $! || true

echo "The document was written $(cat "$folder/document")."
[ "$(cat "$folder/document")" = "by Ben" ]
