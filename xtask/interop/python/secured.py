"""Fixtures of the security suites: certificates, an identity provider, and nodes."""

import base64
import http.server
import json
import shlex
import socket
import subprocess
import threading
import time

from suite import KAFKA, run

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qk"
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
MODULES = {
    "PLAIN": "org.apache.kafka.common.security.plain.PlainLoginModule",
    "SCRAM": "org.apache.kafka.common.security.scram.ScramLoginModule",
    "OAUTHBEARER": "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
    "GSSAPI": "com.sun.security.auth.module.Krb5LoginModule",
}
STORE_PASSWORD = "store-s3cret"


def jaas(mechanism, **options):
    pairs = "".join(f' {key}="{value}"' for key, value in options.items())
    return f"{MODULES[mechanism.split('-')[0]]} required{pairs};"


def write_properties(path, properties):
    path.write_text("".join(f"{key}={value}".replace("\n", "\\n") + "\n" for key, value in properties.items()))
    return path


def free_ports(count, first):
    """Each suite starts at its own port, below the range of outgoing connections."""
    ports = []
    for port in range(first, first + 200):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        ports.append(port)
        if len(ports) == count:
            return ports
    raise OSError("no free ports")


def eventually(attempt, seconds=60):
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


class Authority:
    """A certificate authority in `folder`: ca.pem, and for each issued NAME, NAME.pem and NAME.key."""

    NAMES = "subjectAltName=DNS:localhost,IP:127.0.0.1"

    def __init__(self, folder):
        self.folder = folder
        folder.mkdir(parents=True)
        self.shell(f"openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.pem -days 2 -subj /CN={folder.name}")
        (folder / "names.ext").write_text(self.NAMES)

    def shell(self, script):
        return run(["bash", "-ec", f"cd {shlex.quote(str(self.folder))}; {script}"])

    def keytool(self, words):
        self.shell(f"keytool -J-XX:TieredStopAtLevel=1 -noprompt -storepass {STORE_PASSWORD} {words}")

    def sign(self, name, days=2):
        self.shell(f"openssl x509 -req -in {name}.csr -CA ca.pem -CAkey ca.key -days {days} -extfile names.ext -out {name}.pem")

    def issue(self, name, subject, key="rsa:2048", days=2):
        """Also writes NAME.p12, and NAME.encrypted.key."""
        self.shell(f"openssl req -newkey {key} -nodes -keyout {name}.key -out {name}.csr -subj {subject}")
        self.sign(name, days)
        secret = f"-passout pass:{STORE_PASSWORD}"
        self.shell(f"openssl pkcs12 -export -in {name}.pem -inkey {name}.key -certfile ca.pem -out {name}.p12 {secret}")
        self.shell(f"openssl pkcs8 -topk8 -in {name}.key -out {name}.encrypted.key {secret}")

    def issue_with_keytool(self, name, subject, kind):
        """Follows Kafka's documentation. `kind` is JKS or PKCS12."""
        store = f"-keystore {name}.store -storetype {kind}"
        self.keytool(f"{store} -genkeypair -alias key -keyalg RSA -keysize 2048 -keypass {STORE_PASSWORD} -dname {subject}")
        self.keytool(f"{store} -certreq -alias key -file {name}.csr")
        self.sign(name)
        self.shell(f"cat {name}.pem ca.pem > {name}.chain.pem")
        self.keytool(f"{store} -importcert -alias key -file {name}.chain.pem")
        return {"ssl.keystore.location": self.folder / f"{name}.store", "ssl.keystore.type": kind, "ssl.keystore.password": STORE_PASSWORD}

    def trust_store(self, kind):
        self.keytool(f"-keystore trust.{kind} -storetype {kind} -importcert -alias ca -file ca.pem")
        return {"ssl.truststore.location": self.folder / f"trust.{kind}", "ssl.truststore.type": kind, "ssl.truststore.password": STORE_PASSWORD}


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class IdentityProvider(http.server.ThreadingHTTPServer):
    """Serves a JWKS, and a token endpoint that accepts one secret for every client id."""

    SECRET = "oauth-s3cret"

    def __init__(self, key):
        super().__init__(("127.0.0.1", 0), ProviderHandler)
        self.key, self.url = key, f"http://127.0.0.1:{self.server_port}"
        modulus = run(["openssl", "rsa", "-in", key, "-noout", "-modulus"]).strip().removeprefix("Modulus=")
        self.jwks = {"keys": [{"kty": "RSA", "kid": "k1", "use": "sig", "alg": "RS256", "e": "AQAB", "n": base64url(bytes.fromhex(modulus))}]}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def token(self, subject, algorithm="RS256", **changes):
        now = int(time.time())
        claims = {"sub": subject, "iss": self.url, "aud": "kafka", "iat": now, "exp": now + 600, "scope": "kafka"} | changes
        text = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": algorithm, "kid": "k1"}, claims))
        signed = subprocess.run(["openssl", "dgst", "-sha256", "-sign", self.key], input=text.encode(), capture_output=True, check=True)
        return f"{text}.{'' if algorithm == 'none' else base64url(signed.stdout)}"


class ProviderHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(200, self.server.jwks)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        client, secret = base64.b64decode(self.headers["Authorization"].split()[1]).decode().split(":")
        if secret == self.server.SECRET:
            self.respond(200, {"access_token": self.server.token(client), "token_type": "Bearer", "expires_in": 600})
        else:
            self.respond(401, {"error": "invalid_client"})

    def respond(self, status, value):
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Node:
    """One directory and one properties file, which either Ottla or Apache Kafka runs."""

    def __init__(self, folder, properties):
        folder.mkdir(parents=True)
        self.log_file, self.process = folder / "log", None
        self.properties = write_properties(folder / "server.properties", {"log.dirs": folder / "data"} | properties)

    def start(self, *words):
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen([*words, self.properties], stdout=log, stderr=log)

    def start_kafka(self):
        self.start("env", "KAFKA_OPTS=-Xmx400m -XX:+UseSerialGC -XX:TieredStopAtLevel=1", KAFKA, "class", "kafka.Kafka")

    def log(self):
        return self.log_file.read_text()

    def stop(self):
        self.process.terminate()
        self.process.wait(90)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait(90)
