"""Apache Iceberg's reference REST catalog, behind a gateway that adds what hosted catalogs have: a warehouse, a prefix and
OAuth2. The gateway also injects faults."""

import json
import os
import pathlib
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable

from lake_fixture import SECRET, Request, serve

SOURCES = pathlib.Path(__file__).absolute().parent.parent / "iceberg"
LIBS = pathlib.Path.home() / ".cache/apache-iceberg/1.12.0/libs"
WAREHOUSE, PREFIX, TOKEN = "main lake", "catalogs/7", f"{SECRET}-token"

Response = tuple[int, object]
# Gets a request and a function that forwards it to the catalog.
Interceptor = Callable[[Request, Callable[[], Response]], Response]


def install() -> None:
    if not LIBS.exists():
        part = LIBS.with_name(f"libs.{os.getpid()}")
        subprocess.run(["mvn", "-q", "-B", "-f", SOURCES / "pom.xml", "dependency:copy-dependencies", f"-DoutputDirectory={part}"],
                       check=True, stdout=sys.stderr)
        part.rename(LIBS)


def error(status: int, kind: str, message: str) -> Response:
    return status, {"error": {"code": status, "type": kind, "message": message}}


class RestCatalog:
    def __init__(self, folder: pathlib.Path) -> None:
        install()
        folder.mkdir(parents=True)
        java = ["java", "-Xmx400m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{LIBS}/*"]
        with (folder / "log").open("wb") as log:
            self.process = subprocess.Popen([*java, SOURCES / "Catalog.java", folder], stdout=subprocess.PIPE, stderr=log, text=True)
        assert self.process.stdout
        port = self.process.stdout.readline().strip()
        assert port, (folder / "log").read_text()
        self.backend = f"http://127.0.0.1:{port}"
        self.intercept: Interceptor | None = None
        self.url = serve(self.respond)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def respond(self, request: Request) -> Response:
        path, _, query = request.target.partition("?")
        if path == "/v1/oauth/tokens":
            form = urllib.parse.parse_qs(request.body.decode())
            if (form.get("client_id"), form.get("client_secret")) != (["loader"], [SECRET]):
                return 401, {"error": "invalid_client"}
            return 200, {"access_token": TOKEN, "token_type": "bearer", "expires_in": 3600}
        if request.headers["Authorization"] != f"Bearer {TOKEN}":
            return error(401, "NotAuthorizedException", f"rejected {request.headers['Authorization']}")
        if path == "/v1/config":
            if urllib.parse.parse_qs(query).get("warehouse") != [WAREHOUSE]:
                return error(404, "NoSuchWarehouseException", "the warehouse does not exist")
            config = json.loads(self.forward(request, path)[1])
            config["overrides"]["prefix"] = PREFIX
            return 200, config
        if not path.startswith(f"/v1/{PREFIX}/"):
            return error(400, "BadRequestException", "the prefix is missing")
        target, intercept = request.target.replace(f"/{PREFIX}", "", 1), self.intercept
        if intercept and request.headers["User-Agent"].startswith("ottla-load"):
            return intercept(request, lambda: self.forward(request, target))
        return self.forward(request, target)

    def forward(self, request: Request, target: str) -> tuple[int, bytes]:
        headers = {"Content-Type": "application/json"}
        forwarded = urllib.request.Request(self.backend + target, request.body or None, headers, method=request.method)
        try:
            with urllib.request.urlopen(forwarded, timeout=120) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as failure:
            return failure.code, failure.read()
