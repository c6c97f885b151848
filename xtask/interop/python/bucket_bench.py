"""An S3 server with the bucket `bench`, for the benchmark. It ends with its standard input.

A real bucket uses neither the broker's device nor its processors. So this server keeps its objects in
memory, if there is enough, and has the lowest priority.

It prints one line for each line of input:
  environment   the variables that give a broker access
  download      the bytes per second of a parallel download of all large objects
"""

import pathlib
import shutil
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from records import INSTALLED
from s3_server import S3Server

FIRST_PORT = 12_500
THREADS, PIECE_BYTES = 8, 8 << 20
MEMORY, MEMORY_BYTES_MIN = pathlib.Path("/dev/shm"), 10 << 30


def download(server: S3Server) -> float:
    objects = {path: size for path, size in server.objects("bench").items() if size >= PIECE_BYTES}
    pieces = [(path, at) for path, size in objects.items() for at in range(0, size, PIECE_BYTES)]
    files = {path: server.files.open_input_file(path) for path in objects}

    def read(piece: tuple[str, int]) -> int:
        path, at = piece
        return len(files[path].read_at(min(PIECE_BYTES, objects[path] - at), at))

    started = time.monotonic()
    with ThreadPoolExecutor(THREADS) as pool:
        total = sum(pool.map(read, pieces))
    return total / (time.monotonic() - started)


def main() -> None:
    fits = MEMORY.is_dir() and shutil.disk_usage(MEMORY).free >= MEMORY_BYTES_MIN
    if not fits:
        print(f"warning: {MEMORY} is too small, so the bucket shares the broker's device", file=sys.stderr)
    folder = pathlib.Path(tempfile.mkdtemp(prefix="ottla-bucket-", dir=MEMORY if fits else INSTALLED))
    server = S3Server(folder / "s3", FIRST_PORT, niceness=19)
    try:
        server.create_bucket("bench")
        for line in sys.stdin:
            is_download = line.strip() == "download"
            print(download(server) if is_download else " ".join(server.environment()), flush=True)
    finally:
        server.kill()
        shutil.rmtree(folder)


if __name__ == "__main__":
    main()
