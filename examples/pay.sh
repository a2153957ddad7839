#!/bin/sh
# Pay at most once, with only curl, jq, xxd and OpenSSL 3. It is safe to run this again.
#
# Usage: pay.sh URL KEY_FILE TO MINOR_UNITS IDEMPOTENCY_KEY
#
# This signs bytes that the node built. Use it only with your own node, over loopback or TLS.
set -eu
[ $# = 5 ] || { echo "usage: $0 URL KEY_FILE TO MINOR_UNITS IDEMPOTENCY_KEY" >&2; exit 2; }
url=${1%/} key_file=$2 to=$3 amount=$4 idempotency_key=$5
message=$(mktemp)
trap 'rm "$message"' EXIT

# A pending, failed or rejected attempt does not show that nothing is paid.
fail() {
    echo "$response" >&2
    echo "Not confirmed. An attempt with this idempotency key may have paid, or may still pay." >&2
    echo "Inspect the original_id if there is one. Otherwise repeat with the same key." >&2
    exit 1
}
call() {
    response=$(curl -sS --fail-with-body "$@") && return
    echo "the request to ${1##*@} failed" >&2 # This omits any password in the URL.
    fail
}
field() { printf '%s' "$response" | jq -r ".$1"; }

ed25519_header=302a300506032b6570032100 # In DER, these bytes precede the public key (RFC 8410).
der=$(openssl pkey -in "$key_file" -pubout -outform DER | xxd -p -c 64)
case $der in
    "$ed25519_header"*) public_key=${der#"$ed25519_header"} ;;
    *) echo "nothing was sent, because $key_file is not a readable Ed25519 key" >&2; exit 1 ;;
esac
request=$(jq -n --arg key "$public_key" --arg to "$to" --arg amount "$amount" \
    --arg id "$idempotency_key" '{public_key: $key, idempotency_key: $id,
    operations: [{type: "transfer", to: $to, asset: "issuer/MYR", amount: $amount}]}')
call "$url/v1/transactions/prepare" --json "$request"
prefix=$(field prefix)

field message | xxd -r -p >"$message"
signature=$(openssl pkeyutl -sign -rawin -inkey "$key_file" -in "$message" | xxd -p -c 64)
call "$url/v1/transactions?wait=finalized&timeout=30" --json "{\"tx\": \"$prefix$signature\"}"

# HTTP status 200 does not mean that the payment succeeded.
case $(field status) in
    finalized) echo "paid in $(field id)" ;;
    duplicate) echo "paid earlier in $(field original_id)" ;;
    *) fail ;;
esac
