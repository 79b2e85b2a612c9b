# Creates the certificates for `switching.rs` in the current folder.
set -e
echo subjectAltName=IP:127.0.0.1 >names
request() {
  openssl req -newkey ec -pkeyopt "ec_paramgen_curve:$2" -nodes -keyout "$1.key" -subj "/CN=$1" $3
}
issue() {
  request "$1" "$2" | openssl x509 -req -CA ca.crt -CAkey ca.key -CAcreateserial -out "$1.crt" $3
}
request ca P-256 "-x509 -addext $(cat names) -out ca.crt"
issue usual P-256 '-extfile names'
issue p521 P-521 '-extfile names'
issue v1 P-256
