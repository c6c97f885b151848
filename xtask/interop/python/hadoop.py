"""Topics loaded by `ottla-load` into a real HDFS, a bucket and a folder, killed, cut off and stopped on the way, and read back
by others.

usage: hadoop.py BOOTSTRAP LOADER FOLDER [NAME]. Prints `ok NAME` or `FAILED NAME: why` a check; ends with status 1 if any
failed. KILLS: about how often a loader is killed (200: at each of its steps). SEED: of what is drawn. OTTLA: a broker's binary, without
which one check is left out."""

import collections
import contextlib
import http.server
import io
import itertools
import json
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
import uuid
from unittest import mock

import fastavro
import pyarrow.fs
import pyarrow.parquet
from confluent_kafka import OFFSET_END, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from pyiceberg.table import StaticTable

from hdfs import Gate, Hdfs, free_ports
from kerberos import Kdc
from suite import expect, kafka, play, run
from yarn import Yarn

BOOTSTRAP, LOADER, FOLDER = sys.argv[1], sys.argv[2], pathlib.Path(sys.argv[3]).absolute()
KILLS = int(os.environ.get("KILLS", "200"))
SEED = int(os.environ.get("SEED", random.randrange(1 << 32)))
draw = random.Random(SEED)
PARTITIONS = 4
ADMIN = AdminClient({"bootstrap.servers": BOOTSTRAP})
# The day before yesterday at noon: brokers refuse what is to come, and delete what is old.
NOON = int(time.time()) // 86_400 * 86_400 - 2 * 86_400 + 43_200


def topic(records=0, partitions=PARTITIONS):
    """A topic with records, some of them without key or value, some with headers."""
    name = "load-" + uuid.uuid4().hex[:10]
    made = ADMIN.create_topics([NewTopic(name, partitions, 1)])
    made[name].result(30)
    write(name, records)
    return name


def write(name, records):
    producer = Producer({"bootstrap.servers": BOOTSTRAP, "linger.ms": 5, "compression.type": "lz4"})
    for at in range(records):
        key = None if at % 7 == 0 else f"k{at % 100}"
        value = None if at % 11 == 0 else f'{{"page": "/{at}", "by": "{uuid.UUID(int=at)}"}}'
        headers = [("source", b"web"), ("source", None)] if at % 5 == 0 else None
        while True:
            try:
                producer.produce(name, value, key, headers=headers, timestamp=(NOON + at) * 1000)
                break
            except BufferError:
                producer.poll(0.1)
    assert producer.flush(60) == 0


def log(name):
    """What a consumer reads, by partition and offset."""
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": "unused", "enable.auto.commit": False})
    partitions = consumer.list_topics(name, 30).topics[name].partitions
    ends = {at: consumer.get_watermark_offsets(TopicPartition(name, at), 30)[1] for at in partitions}
    consumer.assign([TopicPartition(name, at, 0) for at in partitions])
    left, records = {at for at, end in ends.items() if end > 0}, {}
    while left:
        for record in consumer.consume(10_000, 1):
            assert not record.error(), record.error()
            row = (record.key(), record.value(), record.timestamp()[1], record.headers() or [])
            records[record.partition(), record.offset()] = row
            if record.offset() + 1 == ends[record.partition()]:
                left.discard(record.partition())
    consumer.close()
    return records


def command(name, *words, to=None):
    return [LOADER, "--bootstrap-server", BOOTSTRAP, "--topic", name, "--to", to or f"{HDFS.address}/topics", *map(str, words)]


def started(name, *words, to=None):
    return subprocess.Popen(command(name, *words, to=to), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def load(name, *words, status=0, to=None, within=120):
    """Runs a load to its end, and gives what it says."""
    done = subprocess.run(command(name, *words, to=to), capture_output=True, text=True, timeout=within, check=False)
    assert done.returncode == status, f"the load ended with {done.returncode}: {done.stdout[-500:]} {done.stderr[-1500:]}"
    return done.stdout + done.stderr


def files(name):
    """The files of a topic as Hadoop's own shell copies them: those that readers of tables see."""
    copy = FOLDER / f"copy-{uuid.uuid4().hex[:6]}"
    HDFS.fs("-get", f"{HDFS.address}/topics/{name}", copy)
    seen = [file for file in copy.rglob("*") if file.is_file() and not file.name.startswith(".")]
    return [file for file in seen if not any(part.startswith("_") for part in file.relative_to(copy).parts)]


def local(folder, name):
    """The same of a folder of this machine."""
    return sorted((folder / name).glob("0*"))


def rows_of(files, **where):
    for file in files:
        yield from pyarrow.parquet.read_table(file, partitioning=None, **where).to_pylist()


def is_loaded_once(name, rows=None):
    """Whether the files have the log's records, each once and as it is there."""
    found = collections.Counter()
    wanted = log(name)
    for row in rows or rows_of(files(name)):
        at = row["partition"], row["offset"]
        found[at] += 1
        headers = [(header["key"], header["value"]) for header in row["headers"]]
        got = (row["key"], row["value"], int(row["timestamp"].timestamp() * 1000 + 0.5), headers)
        assert got == wanted.get(at), f"{at}: {got} in a file, {wanted.get(at)} in the log (seed {SEED})"
    twice = [at for at, times in found.items() if times > 1]
    missing = sorted(wanted.keys() - found.keys())
    assert not twice and not missing, f"{len(missing)} missing, as {missing[:3]}; {len(twice)} repeated, as {twice[:3]} (seed {SEED})"


def verified(name, status=0, to=None):
    words = [LOADER, "verify", "--bootstrap-server", BOOTSTRAP, "--topic", name, "--to", to or f"{HDFS.address}/topics"]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == status, f"verify ended with {done.returncode}: {done.stdout} {done.stderr}"
    return done.stdout + done.stderr


def a_topic_is_loaded_once_and_read_by_others():
    name = topic(50_000)
    expect("left", load(name, "--dry-run"))
    expect("50,000 records", load(name))
    is_loaded_once(name)
    expect("each is stored exactly once", verified(name))
    write(name, 3_000)
    expect("3,000 records", load(name))
    # Somebody was killed over it long ago.
    state = f"{HDFS.address}/topics/{name}/_ottla"
    HDFS.fs("-touch", "-t", "20200101:000000", f"{state}/load.00af00000000002b.tmp")
    expect(" 0 records", load(name))
    assert ".tmp" not in HDFS.fs("-ls", state)
    is_loaded_once(name)


def check_migration(to, upload, listing):
    """Uploads a directory of format version 1 to a store, and continues its load there."""
    name, old = topic(100), FOLDER / uuid.uuid4().hex[:6]
    load(name, "--values", "json", to=old)
    settings = old / name / "_ottla/load"
    settings.write_text(settings.read_text().replace("ottla-load 2", "ottla-load 1"))
    for columns in list(old.rglob("*.columns")):
        columns.rename(columns.with_suffix(".parquet"))
    upload(old / name)
    write(name, 50)
    expect("50 records", load(name, "--values", "json", to=to))
    state = listing(f"{name}/_ottla")
    assert "value-columns/00000.columns" in state and ".parquet" not in state, state
    expect("150 records of the log .* each is stored exactly once", verified(name, to=to))


def hdfs_directories_of_format_1_are_migrated():
    to = f"{HDFS.address}/migrated"
    HDFS.fs("-mkdir", to)
    check_migration(to, lambda old: HDFS.fs("-put", old, to), lambda path: HDFS.fs("-ls", "-R", f"{to}/{path}"))


def folders_are_named_for_the_records_days():
    name = topic(90_000)
    load(name, "--folders", "day", "--keys", "text", "--values", "text")
    days = {file.parent.name for file in files(name)}
    wanted = {f"date={time.strftime('%Y-%m-%d', time.gmtime(NOON + after))}" for after in (0, 86_400)}
    assert days == wanted, days
    expect("each is stored exactly once", verified(name))


def load_and_kill(name, times, *more, to=None):
    """Loaders that are killed at some moment, so many times, of a topic that grows when one has come to its end before."""
    killed = 0
    while killed < times:
        words = command(name, "--file-size", "20kB", *more, to=to)
        loader = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            loader.wait(draw.uniform(0.02, 0.4))
            write(name, 3_000)
        except subprocess.TimeoutExpired:
            loader.kill()
            loader.wait()
            killed += 1


def loaders_killed_at_any_moment_lose_and_repeat_nothing():
    name = topic(20_000)
    load_and_kill(name, KILLS // 3)
    load(name)
    is_loaded_once(name)
    expect("each is stored exactly once", verified(name))
    told = run([sys.executable, pathlib.Path(__file__).parent / "spark.py", "check", f"{HDFS.address}/topics/{name}"])
    expect(f"(?m)^{len(log(name))} records, each once$", told)
    left = HDFS.fs("-ls", "-R", f"{HDFS.address}/topics/{name}/_ottla/loading")
    assert not re.search(r"(?m)^-", left), left


def loaders_killed_before_and_after_each_request_to_the_name_node_lose_and_repeat_nothing():
    """Or at every second or third, where there are to be fewer kills than that takes."""
    name, port = topic(partitions=1), HDFS.name_nodes["nn0"][0]
    whole = Gate(port)
    assert whole.run(command(topic(50, partitions=1), to=f"{whole.address}/topics"))
    stride = -(-2 * whole.requests // KILLS)
    for turn in itertools.count():
        write(name, 50)
        gate = Gate(port, 1 + turn // 2 * stride, passes_on=turn % 2 == 1)
        if gate.run(command(name, to=f"{gate.address}/topics")):
            break
    assert turn * stride > whole.requests, f"{turn} kills in steps of {stride}, where a load has {whole.requests} requests"
    is_loaded_once(name)
    expect("each is stored exactly once", verified(name))


def loaders_of_a_group_share_the_work_and_take_over_from_the_dead():
    name = topic(20_000)
    words = command(name, "--group", name, "--follow", "--file-age", "1s")
    logs = [open(FOLDER / f"member{at}.log", "wb") for at in range(3)]
    members = [subprocess.Popen(words, stdout=log, stderr=log) for log in logs]
    try:
        time.sleep(5)
        members[0].kill()
        write(name, 5_000)
        members[1].send_signal(signal.SIGTERM)
        assert members[1].wait(60) == 0
    finally:
        members[2].terminate()
        ended = members[2].wait(60)
        members[0].wait()
    assert ended == 0, (FOLDER / "member2.log").read_text()
    load(name)
    is_loaded_once(name)


def where_loaders_of_a_group_begin_at_once_with_two_places_one_ends_and_the_other_loads_all():
    name, places = topic(2_000), [FOLDER / uuid.uuid4().hex[:6] for _ in range(2)]
    words = ["--group", name, "--follow", "--file-age", "1s"]
    loaders = [started(name, *words, to=to) for to in places]
    ends_by = time.monotonic() + 90
    try:
        while len(going := [at for at, loader in enumerate(loaders) if loader.poll() is None]) == 2:
            assert time.monotonic() < ends_by, "both go on"
            time.sleep(0.1)
        assert len(going) == 1, "both have ended"
        other, one = loaders[1 - going[0]], loaders[going[0]]
        expect(r"(?m)^ottla-load: the group loads this topic into .*$", other.communicate()[0])
        loaded = places[going[0]]
        while sum(pyarrow.parquet.read_metadata(file).num_rows for file in local(loaded, name)) < 2_000:
            assert one.poll() is None and time.monotonic() < ends_by, "it does not take over"
            time.sleep(0.1)
        one.terminate()
        assert one.wait(60) == 0
    finally:
        for loader in loaders:
            loader.kill()
    is_loaded_once(name, rows_of(local(loaded, name)))


def a_load_that_follows_tells_prometheus_how_far_it_is():
    name, port = topic(1_000), free_ports(1)[0]
    loader = started(name, "--follow", "--file-age", "1s", "--metrics", f"127.0.0.1:{port}")
    ends_by, loaded = time.monotonic() + 60, 0
    try:
        while loaded < 1_000:
            assert loader.poll() is None and time.monotonic() < ends_by, f"{loaded} records are loaded"
            time.sleep(0.1)
            with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=5) as answer:
                found = re.findall(rf'(?m)^ottla_load_records_total{{topic="{name}",partition="\d"}} (\d+)$', answer.read().decode())
                loaded = sum(map(int, found))
        loader.terminate()
        assert loader.wait(60) == 0
    finally:
        loader.kill()
    is_loaded_once(name)


def stopped_while_it_is_written_to(loader, node):
    """Stops a data node that has half of a block, from a loader that goes on."""
    while True:
        assert loader.poll() is None, f"nothing is stopped in the middle of it: {loader.stdout.read()[-1500:]}"
        HDFS.processes[node].send_signal(signal.SIGSTOP)
        # The blocks that are being written.
        if any((HDFS.folder / node / "data").glob("current/BP-*/current/rbw/blk_*")):
            return
        HDFS.processes[node].send_signal(signal.SIGCONT)
        time.sleep(0.01)


def a_data_node_that_stands_still_in_the_middle_of_a_write_is_not_waited_for():
    name = topic(60_000)
    loader = started(name, "--file-size", "100kB")
    stopped_while_it_is_written_to(loader, "dn1")
    try:
        told, _ = loader.communicate(timeout=300)
        assert loader.returncode == 0, told
    finally:
        HDFS.processes["dn1"].send_signal(signal.SIGCONT)
    HDFS.wait()
    is_loaded_once(name)


def a_data_node_that_dies_and_a_name_node_in_safe_mode_are_waited_for():
    name = topic(60_000)
    loader = started(name, "--file-size", "100kB")
    stopped_while_it_is_written_to(loader, "dn1")
    HDFS.end("dn1")
    told, _ = loader.communicate(timeout=180)
    assert loader.returncode == 0, told
    HDFS.start("dn1")
    HDFS.wait()
    HDFS.admin("-safemode", "enter")
    write(name, 1_000)
    loader = started(name)
    time.sleep(2)
    HDFS.admin("-safemode", "leave")
    told, _ = loader.communicate(timeout=180)
    assert loader.returncode == 0, told
    expect("safe mode", told)
    is_loaded_once(name)


def a_load_whose_active_name_node_is_killed_ends_with_the_one_that_takes_over():
    partitions = 100
    name = topic(partitions=partitions)
    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    for at in range(20_000):
        producer.produce(name, f"/{at}", partition=at % partitions)
    assert producer.flush(60) == 0
    with contextlib.closing(Hdfs(FOLDER / "pair", 1, name_nodes=2)) as pair, mock.patch.dict(os.environ, HADOOP_CONF_DIR=str(pair.conf)):
        to = f"{pair.address}/topics"
        # Partition after partition: the first files are there long before the last.
        loader = started(name, "--parallel", 2, to=to)
        while pair.state("nn0").get("FilesTotal", 0) < partitions // 2:
            assert loader.poll() is None, f"nothing is killed in the middle of it: {loader.stdout.read()[-1500:]}"
        pair.end("nn0")
        assert loader.poll() is None, "the load was faster than the kill"
        pair.activate("nn1")
        told, _ = loader.communicate(timeout=180)
        assert loader.returncode == 0, told[-1500:]
        expect("20000 records of the log .* each is stored exactly once", verified(name, to=to))


def with_kerberos_a_ticket_lets_a_load_in_and_without_one_it_ends_with_a_line():
    name = topic(5_000)
    kdc = Kdc(FOLDER / "kdc", free_ports(1)[0], "hdfs/localhost", "HTTP/localhost", "loader")
    with (contextlib.closing(kdc), mock.patch.dict(os.environ, kdc.environment),
          contextlib.closing(Hdfs(FOLDER / "secured", 1, kdc=kdc)) as secured):
        os.environ["HADOOP_CONF_DIR"] = str(secured.conf)
        to = f"{secured.address}/topics"
        # That nothing was loaded, and why not, is all that it says.
        wanted = r"\A.* 0 records .*\nottla-load: .*\(a Kerberos ticket may be missing; run kinit\)\n\Z"
        expect(wanted, load(name, to=to, status=1))
        kdc.log_in("loader")
        expect("5,000 records", load(name, to=to))
        expect("each is stored exactly once", verified(name, to=to))


def missing_and_repeated_records_are_told():
    name = topic(5_000)
    load(name)
    root = f"{HDFS.address}/topics/{name}"
    first, second = [f"{root}/{file.name}" for file in sorted(files(name))][:2]
    HDFS.fs("-mv", first, f"{root}/_away")
    HDFS.fs("-cp", second, f"{root}/again.parquet")
    told = verified(name, status=1)
    expect("offsets .* are missing", told)
    expect("are duplicated", told)


def avro_files_and_record_batches_are_read_by_others():
    name, folder = topic(5_000), FOLDER / uuid.uuid4().hex[:6]

    def loaded(form):
        load(name, "--format", form, "--file-size", "20kB", to=folder / form)
        expect("each is stored exactly once", verified(name, to=folder / form))
        return local(folder / form, name)

    def avro():
        for file in loaded("avro"):
            with open(file, "rb") as opened:
                yield from fastavro.reader(opened)

    is_loaded_once(name, avro())
    # The files of a partition, one behind the other, are a segment.
    segments = {}
    for file in loaded("log"):
        segment = segments.setdefault(file.name.split("-")[0], folder / file.name.split("-")[0] / f"{0:020}.log")
        segment.parent.mkdir(exist_ok=True)
        with open(segment, "ab") as opened:
            opened.write(file.read_bytes())
    told = kafka("dump-log", "--deep-iteration", "--files", ",".join(map(str, segments.values())))
    assert len(re.findall(r"(?m)^\| offset: ", told)) == 5_000 and "isvalid: false" not in told, told[:800]


class Registry(http.server.BaseHTTPRequestHandler):
    """A schema registry that knows schemas by their numbers: of Avro, but for the last."""

    schemas = {
        1: {"type": "record", "name": "View", "fields": [{"name": "page", "type": "string"}, {"name": "by", "type": ["null", "long"]}]},
        2: {"type": "record", "name": "View", "fields": [
            {"name": "page", "type": "string"}, {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
            {"name": "tags", "type": {"type": "array", "items": "string"}}]},
        3: {"properties": {"page": {"type": "string"}, "size": {"type": "number"}, "by": {"type": ["null", "string"]}}},
    }

    def do_GET(self):
        number = self.path.rpartition("/schemas/ids/")[2]
        schema = self.schemas.get(int(number)) if number.isdigit() else None
        self.send_response(200 if schema else 404)
        self.end_headers()
        kind = {"schemaType": "JSON"} if schema is self.schemas[3] else {}
        self.wfile.write(json.dumps({"schema": json.dumps(schema)} | kind if schema else {"error_code": 40403}).encode())

    def log_message(self, *words):
        pass

    @classmethod
    @contextlib.contextmanager
    def served(cls):
        """One that answers, by its address."""
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), cls)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def avro_of_a_schema_registry_becomes_columns_that_grow():
    name, wanted = topic(), {}
    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    for at in range(4_000):
        # The second schema comes in the middle, and the first goes on beside it.
        number = 2 if at > 1_500 and at % 3 else 1
        view = {"page": f"/{at}"} | ({"by": at if at % 2 else None} if number == 1 else {"at": at, "tags": ["a"] * (at % 4)})
        value = io.BytesIO(b"")
        value.write(b"\0" + number.to_bytes(4, "big"))
        fastavro.schemaless_writer(value, Registry.schemas[number], view)
        producer.produce(name, value.getvalue(), partition=at % PARTITIONS)
        wanted[f"/{at}"] = view
    assert producer.flush(60) == 0
    with Registry.served() as address:
        to = FOLDER / uuid.uuid4().hex[:6]
        words = ["--values", "avro", "--schema-registry", address]
        expect("4,000 records", load(name, *words, to=to))
        expect("each is stored exactly once", verified(name, to=to))
        for row in rows_of(local(to, name)):
            view = {key: value for key, value in row["value"].items() if value is not None}
            if "at" in view:
                view["at"] = int(view["at"].timestamp() * 1000 + 0.5)
            there = {key: value for key, value in wanted.pop(view["page"]).items() if value is not None}
            assert view == there, f"{view} in a file, {there} was written"
        assert not wanted, f"{len(wanted)} are missing"
        write(name, 10)
        expect("no schema's number stands before it", load(name, *words, to=to, status=1))
        load(name, *words, "--on-invalid", "dead-letter", to=to)
        # One of the ten has no value, which is valid.
        expect("4001 loaded once, 9 not loaded but in _dead", verified(name, to=to))


def json_has_the_columns_of_its_schema_from_a_registry_or_a_file():
    name = topic()
    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    for at in range(400):
        # The first sizes are whole numbers, and nobody has said who came.
        view = {"page": f"/{at}", "size": at if at < 200 else at + 0.5}
        producer.produce(name, b"\0\0\0\0\3" + json.dumps(view).encode(), partition=at % PARTITIONS)
    assert producer.flush(60) == 0
    schema = FOLDER / "view.json"
    schema.write_text(json.dumps(Registry.schemas[3]))
    with Registry.served() as address:
        for words in (["--schema-registry", address], ["--value-schema", schema]):
            to = FOLDER / uuid.uuid4().hex[:6]
            expect("400 records", load(name, "--values", "json", *words, to=to))
            rows = [row["value"] for row in rows_of(local(to, name))]
            wanted = [{"page": f"/{at}", "size": at if at < 200 else at + 0.5, "by": None} for at in range(400)]
            assert sorted(rows, key=lambda row: row["size"]) == wanted, rows[:3]


def a_field_names_folders_that_readers_of_tables_know():
    name, cities = topic(), ["Bern", "a/b", None]
    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    for at in range(600):
        value = {"city": cities[at % 3], "at": at}
        producer.produce(name, json.dumps(value, indent=1), partition=at % PARTITIONS)
    assert producer.flush(60) == 0
    words = ["--values", "json", "--folder-field", "city"]
    for form in ("parquet", "json-lines"):
        to = FOLDER / uuid.uuid4().hex[:6]
        expect("600 records", load(name, *words, "--format", form, to=to))
        expect("each is stored exactly once", verified(name, to=to))
        if form == "parquet":
            rows = pyarrow.parquet.read_table(to / name, partitioning="hive").to_pylist()
            found = [(row["city"], row["value"]["city"], row["value"]["at"]) for row in rows]
        else:
            folders = {"city=Bern": "Bern", "city=a%2Fb": "a/b", "city=__HIVE_DEFAULT_PARTITION__": None}
            lines = [(folders[file.parent.name], json.loads(line)) for file in (to / name).glob("city=*/*.jsonl")
                     for line in file.read_text().splitlines()]
            found = [(folder, line["value"]["city"], line["value"]["at"]) for folder, line in lines]
        wanted = [(cities[at % 3], cities[at % 3], at) for at in range(600)]
        assert sorted(found, key=lambda row: row[2]) == wanted, found[:5]
    expect("cannot partition by offset", load(name, "--values", "json", "--folder-field", "offset", to=to, status=1))


def table_of(metadata, version, **settings):
    return StaticTable.from_metadata(f"{metadata}/v{version}.metadata.json", settings)


def an_iceberg_table_has_each_record_once_whoever_was_killed():
    """Of the columns that came, too, and of the files that a question needs no more are looked at."""
    name, to = topic(20_000), FOLDER / uuid.uuid4().hex[:6]
    load_and_kill(name, KILLS // 4, "--table", "iceberg", to=to)
    load(name, "--table", "iceberg", to=to)
    expect(" 0 records added to the table", load(name, "--table", "iceberg", to=to))
    metadata = to / name / "_iceberg/metadata"
    table = table_of(f"file://{metadata}", (metadata / "version-hint.text").read_text())
    is_loaded_once(name, table.scan().to_arrow().to_pylist())
    few = table.scan(row_filter="partition = 1 and offset < 10")
    assert few.to_arrow().num_rows == 10 and len(list(few.plan_files())) == 1
    later = table.scan(row_filter=f"timestamp >= '{time.strftime('%Y-%m-%dT%H:%M:%S+00:00', time.gmtime(NOON + 19_990))}'")
    assert later.to_arrow().num_rows == 10 and len(list(later.plan_files())) <= PARTITIONS
    expect("each is stored exactly once", verified(name, to=to))


def yarn_runs_loaders_that_spark_launches_and_spark_reads_brokers_files_and_table():
    """As the loader's examples do it."""
    name, to = topic(20_000), f"{HDFS.address}/topics"
    submit = [sys.executable, pathlib.Path(__file__).parent / "spark.py", "submit"]
    examples = pathlib.Path(__file__).parents[3] / "client/load/examples"
    given = ["--bootstrap-server", BOOTSTRAP, "--topic", name, "--to", to, "--table", "iceberg", "--group", name]
    with contextlib.closing(Yarn(HDFS)) as yarn, mock.patch.dict(os.environ, HADOOP_CONF_DIR=str(yarn.conf)):
        run([*submit, "--master", "yarn", "--num-executors", 2, "--files", LOADER, examples / "launch.py", 2, *given], within=600)
    told = run([*submit, examples / "read.py", BOOTSTRAP, to, name], within=600)
    for way in ("brokers", "files", "table"):
        expect(f"(?m)^{way}: 20000 records with 20000 offsets$", told)
    is_loaded_once(name)


def a_bucket_takes_files_and_table_as_well():
    """S3's protocol, of a server that keeps all in memory."""
    port, name = free_ports(1)[0], topic(20_000)
    os.environ |= {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}", "AWS_REGION": "eu-north-1",
                   "AWS_ACCESS_KEY_ID": "someone", "AWS_SECRET_ACCESS_KEY": "secret"}
    program = pathlib.Path(sys.executable).parent / "moto_server"
    with open(FOLDER / "s3.log", "wb") as told:
        server = subprocess.Popen([program, "-p", str(port)], stdout=told, stderr=told)
    try:
        bucket = pyarrow.fs.S3FileSystem(endpoint_override=f"127.0.0.1:{port}", scheme="http", allow_bucket_creation=True)
        answers_by = time.monotonic() + 60
        while True:
            try:
                bucket.create_dir("lake")
                break
            except OSError:
                assert time.monotonic() < answers_by, (FOLDER / "s3.log").read_text()[-800:]
                time.sleep(0.2)
        load_and_kill(name, KILLS // 4, "--table", "iceberg", to="s3://lake/topics")
        expect("records", load(name, "--table", "iceberg", to="s3://lake/topics"))
        below = bucket.get_file_info(pyarrow.fs.FileSelector(f"lake/topics/{name}", recursive=True))
        seen = [file.path for file in below if file.path.endswith(".parquet") and "/_" not in file.path]
        is_loaded_once(name, rows_of(seen, filesystem=bucket))
        metadata = f"lake/topics/{name}/_iceberg/metadata"
        with bucket.open_input_stream(f"{metadata}/version-hint.text") as hint:
            version = hint.read().decode()
        # Without a region, PyIceberg asks AWS for it.
        settings = {"s3.endpoint": os.environ["AWS_ENDPOINT_URL"], "s3.region": os.environ["AWS_REGION"]}
        table = table_of(f"s3://{metadata}", version, **settings)
        is_loaded_once(name, table.scan().to_arrow().to_pylist())
        check_migration(
            "s3://lake/migrated",
            lambda old: pyarrow.fs.copy_files(str(old), f"lake/migrated/{old.name}", destination_filesystem=bucket),
            lambda path: str(bucket.get_file_info(pyarrow.fs.FileSelector(f"lake/migrated/{path}", recursive=True))))
        expect("NoSuchBucket|does not exist", load(name, to="s3://nowhere/topics", status=1))
    finally:
        server.kill()
        server.wait()


def what_is_wrong_is_told_in_one_line():
    name = topic(100)
    expect("there is no topic nowhere", load("nowhere", status=1))
    expect(r"(?m)^ottla-load: .*topic \.\./x\b", load("../x", status=1))
    expect("(?i)refused", load(name, to="hdfs://127.0.0.1:1/topics", status=1))
    HDFS.fs("-mkdir", "/small")
    HDFS.admin("-setSpaceQuota", "1m", "/small")
    expect("(?m)^ottla-load: .*quota exceeded: .*quota", load(name, to=f"{HDFS.address}/small", status=1))
    load(name)
    expect("was loaded here with .*flat.* this load uses .*day", load(name, "--folders", "day", status=1))
    write(name, 100)
    ends = [TopicPartition(name, at, OFFSET_END) for at in range(PARTITIONS)]
    for deleted in ADMIN.delete_records(ends).values():
        deleted.result(30)
    expect("were deleted before they were loaded", load(name, status=1))
    load(name, "--on-gap", "skip")
    told = verified(name)
    expect("offsets .* were skipped: deleted", told)
    expect("each is stored exactly once, except for skipped offsets", told)


def of_transactions_in_logs_of_apache_kafkas_what_was_committed_is_loaded_once():
    """Out of Ottla, which has none itself, and goes on with the directory."""
    folder, ports = FOLDER / "transactions", free_ports(9)
    shutil.rmtree(folder, ignore_errors=True)
    # Its controller has the next one.
    port = next(port for port in ports if port + 1 in ports)
    address, wanted = f"127.0.0.1:{port}", {"plain": [f"/{at}" for at in range(100)], "paid": []}
    # What it says when the broker is stopped is of no interest.
    client = {"bootstrap.servers": address, "log_level": 0}
    broker = int(kafka("start", folder, port))
    try:
        admin = AdminClient(client)
        for made in admin.create_topics([NewTopic(name, 1, 1) for name in wanted]).values():
            made.result(30)
        plain = Producer(client | {"compression.type": "zstd"})
        for value in wanted["plain"]:
            plain.produce("plain", value)
        assert plain.flush(60) == 0
        paying = Producer(client | {"transactional.id": "payments"})
        paying.init_transactions(60)
        for turn in range(4):
            paying.begin_transaction()
            values = [f"{turn}: {at}" for at in range(100)]
            for value in values:
                paying.produce("paid", value)
            # What is taken back is in the log as well.
            assert paying.flush(60) == 0
            if turn % 2:
                paying.abort_transaction(60)
            else:
                paying.commit_transaction(60)
                wanted["paid"] += values
    finally:
        os.kill(broker, signal.SIGTERM)
        run(["tail", f"--pid={broker}", "-f", "/dev/null"])
    with open(folder / "ottla.err", "wb") as errors:
        served = subprocess.Popen([os.environ["OTTLA"], "server", folder / "server.properties"], stdout=subprocess.PIPE, stderr=errors)
    try:
        assert any(b"listening" in line for line in served.stdout), (folder / "ottla.err").read_text()[-1500:]
        with mock.patch.dict(globals(), BOOTSTRAP=address):
            for name, values in wanted.items():
                expect(f"{len(values)} records", load(name, to=folder / "loaded"))
                found = [row["value"].decode() for row in rows_of(local(folder / "loaded", name))]
                assert found == values, f"{len(found)} records of {name}, as {found[:3]}"
                expect("each is stored exactly once", verified(name, to=folder / "loaded"))
    finally:
        served.kill()
        served.wait()


CHECKS = [
    a_topic_is_loaded_once_and_read_by_others, folders_are_named_for_the_records_days,
    hdfs_directories_of_format_1_are_migrated,
    loaders_killed_at_any_moment_lose_and_repeat_nothing,
    loaders_killed_before_and_after_each_request_to_the_name_node_lose_and_repeat_nothing,
    loaders_of_a_group_share_the_work_and_take_over_from_the_dead,
    where_loaders_of_a_group_begin_at_once_with_two_places_one_ends_and_the_other_loads_all,
    a_load_that_follows_tells_prometheus_how_far_it_is,
    a_data_node_that_stands_still_in_the_middle_of_a_write_is_not_waited_for,
    a_data_node_that_dies_and_a_name_node_in_safe_mode_are_waited_for,
    a_load_whose_active_name_node_is_killed_ends_with_the_one_that_takes_over,
    with_kerberos_a_ticket_lets_a_load_in_and_without_one_it_ends_with_a_line, missing_and_repeated_records_are_told,
    avro_files_and_record_batches_are_read_by_others, avro_of_a_schema_registry_becomes_columns_that_grow,
    json_has_the_columns_of_its_schema_from_a_registry_or_a_file,
    a_field_names_folders_that_readers_of_tables_know, an_iceberg_table_has_each_record_once_whoever_was_killed,
    yarn_runs_loaders_that_spark_launches_and_spark_reads_brokers_files_and_table, a_bucket_takes_files_and_table_as_well, what_is_wrong_is_told_in_one_line,
]
if "OTTLA" in os.environ:
    CHECKS.append(of_transactions_in_logs_of_apache_kafkas_what_was_committed_is_loaded_once)

only = sys.argv[4] if len(sys.argv) > 4 else ""
HDFS = Hdfs(FOLDER / "hdfs", 2)
try:
    failed = play([check for check in CHECKS if only in check.__name__])
finally:
    HDFS.close()
sys.exit(failed)
