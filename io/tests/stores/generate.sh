#!/usr/bin/env bash
# Generates the stores that ../tls.rs reads. They protect nothing: every password is "secret".
set -euo pipefail
cd "$(dirname "$0")"
rm -f ./*.pem ./*.key ./*.p12 ./*.jks ./*.jceks
p256=(-newkey ec -pkeyopt ec_paramgen_curve:P-256)
certify() { openssl req -x509 -nodes -days 36500 -keyout "$1.key" -out "$1.pem" "${@:2}" 2> /dev/null; }
issue() {
  certify "$@" -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost
}
keytool() { command keytool -noprompt "$@" 2> /dev/null; }

certify ca "${p256[@]}" -subj /CN=ca
certify self-signed "${p256[@]}" -subj /CN=localhost
issue rsa -newkey rsa:2048 -subj '/O=Acme, Inc./CN=rsa'
issue ec "${p256[@]}" -subj /CN=ec
issue ed25519 -newkey ed25519 -subj /CN=ed25519
# Kafka's documentation once led to version 1 certificates, which have no alternative names.
openssl req -new -key ec.key -subj /CN=localhost | openssl x509 -req -days 36500 -CA ca.pem -CAkey ca.key -out v1.pem
certify intermediate "${p256[@]}" -subj /CN=intermediate -CA ca.pem -CAkey ca.key
certify constrained "${p256[@]}" -subj /CN=constrained -CA ca.pem -CAkey ca.key -addext 'nameConstraints=permitted;DNS:example.org'
cp ec.key v1.key
for issuer in intermediate constrained v1 ec; do
  openssl req -new -key ec.key -subj /CN=below | openssl x509 -req -days 36500 -CA $issuer.pem -CAkey $issuer.key |
    cat - $issuer.pem > below-$issuer.pem
done

openssl rsa -in rsa.key -traditional -out rsa-pkcs1.key
openssl ec -in ec.key -out ec-sec1.key
encrypt() { openssl pkcs8 -topk8 -in ec.key -passout pass:secret -provider default -provider legacy -out "ec-$1.key" "${@:2}"; }
encrypt aes
encrypt pbes2-3des -v2 des3 -v2prf hmacWithSHA1
encrypt 3des -v1 PBE-SHA1-3DES
encrypt des -v1 PBE-MD5-DES
encrypt rc4 -v1 PBE-SHA1-RC4-128

bundle() { openssl pkcs12 -export -in ec.pem -inkey ec.key -certfile ca.pem -passout pass:secret "$@"; }
bundle -out openssl.p12
bundle -legacy -out legacy.p12
import=(-importkeystore -srckeystore openssl.p12 -srcstorepass secret -deststorepass secret)
keytool "${import[@]}" -destkeystore keytool.p12 -deststoretype PKCS12
keytool "${import[@]}" -destkeystore keytool.jks -deststoretype JKS -srcalias 1 -destkeypass key-secret
keytool -J-Djdk.jceks.iterationCount=10000 "${import[@]}" -destkeystore keytool.jceks -deststoretype JCEKS
keytool -importcert -file ca.pem -storepass secret -keystore trust.p12 -storetype PKCS12
keytool -importcert -file ca.pem -storepass secret -keystore trust.jks -storetype JKS
rm ca.key v1.key constrained.key constrained.pem
