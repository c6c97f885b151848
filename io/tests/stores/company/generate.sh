#!/usr/bin/env bash
# Generates a company's CAs and key stores for ../../tls.rs. They protect nothing.
set -euo pipefail
out=$(realpath "$(dirname "$0")")
cd "$(mktemp -d)"
trap 'rm -r "$PWD"' EXIT
curve='ec -pkeyopt ec_paramgen_curve'
ca=basicConstraints=critical,CA:TRUE
# issue NAME ISSUER EXTENSION...; the variables key, subject and signing change the defaults.
issue() {
  local signer="-CA $2.chain -CAkey $2.key"
  [ "$1" != "$2" ] || signer="-signkey $1.key"
  openssl req -new -nodes -newkey ${key:-$curve:P-256} -keyout "$1.key" -subj "${subject:-/O=Acme/CN=$1}" -out request 2> /dev/null
  openssl x509 -req -in request -days 36500 $signer ${signing:-} -extfile <(printf '%s\n' "${@:3}") -out "$1.chain"
  [ "$2" = root ] || cat "$2.chain" >> "$1.chain"
}
store() { issue "$@" && cat "$1.key" "$1.chain" > "$out/$1.pem"; }

issue root root $ca
cp root.chain "$out/root.pem"
issue named root $ca 'nameConstraints=critical,permitted;dirName:own' '[own]' O=ACME
issue strict root $ca certificatePolicies=2.999.1 policyConstraints=critical,requireExplicitPolicy:0
issue printer root $ca keyUsage=digitalSignature
subject=/O=Acme/CN=root issue new-root root $ca
key=rsa:2048 issue rsa root $ca
key=$curve:P-384 issue p384 root $ca

store inside named extendedKeyUsage=anyExtendedKeyUsage
store policy strict certificatePolicies=critical,2.999.1
store rollover new-root 2.25.329800735698586629295641978511506172918=ASN1:NULL
signing='-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max' store long-salt rsa
signing=-sha512 store sha512 p384
signing=-sha224 store sha224 rsa
key=$curve:P-521 store p521 root
key='rsa-pss -pkeyopt rsa_keygen_bits:2048 -pkeyopt rsa_pss_keygen_md:sha384 -pkeyopt rsa_pss_keygen_mgf1_md:sha384' store pss root

subject=/O=Other/CN=outside store outside named
store no-policy strict
store below-printer printer
store for-servers root $ca extendedKeyUsage=serverAuth
store for-encryption root keyUsage=keyAgreement
store for-mail root nsCertType=email
store critical root 2.999.2=critical,ASN1:NULL
signing=-sha1 store sha1 rsa
