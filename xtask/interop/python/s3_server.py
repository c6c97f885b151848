"""SeaweedFS as an S3 server on loopback, with one dummy identity."""

import json
import os
import pathlib
import subprocess

from pyarrow import fs
from records import INSTALLED
from secured import eventually, free_ports

WEED = pathlib.Path(os.environ.get("WEED", INSTALLED / "seaweedfs/bin/weed"))
KEY, SECRET, REGION = "dummy-key", "dummy-secret", "eu-north-1"


class S3Server:
    def __init__(self, folder: pathlib.Path, first_port: int, niceness: int = 0) -> None:
        folder.mkdir(parents=True)
        self.folder, self.ports = folder, free_ports(8, first_port)
        self.endpoint = f"127.0.0.1:{self.ports[0]}"
        identity = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin", "Read", "Write", "List"]}
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        self.files = fs.S3FileSystem(access_key=KEY, secret_key=SECRET, region=REGION, endpoint_override=self.endpoint, scheme="http", allow_bucket_creation=True)
        services = ["s3", "master", "volume", "filer"]
        names = [f"{service}.port{suffix}" for suffix in ("", ".grpc") for service in services]
        words = ["nice", f"-n{niceness}", WEED, "server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3.port.iceberg=0",
                 "-volume.max=100", "-master.volumeSizeLimitMB=1024", f"-dir={folder}", f"-s3.config={folder / 's3.json'}"]
        with (folder / "log").open("ab") as log:
            self.process = subprocess.Popen([*words, *(f"-{name}={port}" for name, port in zip(names, self.ports, strict=True))], cwd=folder, stdout=log, stderr=log)

    def create_bucket(self, name: str) -> None:
        eventually(lambda: self.files.create_dir(name), 120)

    def environment(self, secret: str = SECRET) -> list[str]:
        """The start of a command that gives a program access."""
        return ["env", f"AWS_ENDPOINT_URL=http://{self.endpoint}", f"AWS_REGION={REGION}", f"AWS_ACCESS_KEY_ID={KEY}", f"AWS_SECRET_ACCESS_KEY={secret}"]

    def objects(self, prefix: str) -> dict[str, int]:
        """The size of each object."""
        found = self.files.get_file_info(fs.FileSelector(prefix, recursive=True, allow_not_found=True))
        return {file.path: file.size for file in found if file.is_file}

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
