"""A Kafka connection that encodes any request from the JSON schemas in Kafka's client jar."""

import io
import json
import pathlib
import re
import socket
import struct
import zipfile

from suite import kafka

NUMBERS = {"bool": "?", "int8": "b", "int16": "h", "uint16": "H", "int32": "i", "int64": "q", "float64": "d"}


def load_schemas():
    (jar,) = pathlib.Path(kafka("libs").strip()).glob("kafka-clients-*.jar")
    with zipfile.ZipFile(jar) as files:
        names = [name for name in files.namelist() if re.fullmatch(r"common/message/\w+\.json", name)]
        schemas = [json.loads(re.sub(r"(?m)^\s*//.*$", "", files.read(name).decode())) for name in names]
    return {schema["name"]: schema for schema in schemas}


SCHEMAS = load_schemas()
API_NAMES = {it["apiKey"]: name.removesuffix("Request") for name, it in SCHEMAS.items() if it["type"] == "request"}


def includes(versions, version):
    if versions in (None, "none"):
        return False
    low, plus, high = re.fullmatch(r"(\d+)(\+)?(?:-(\d+))?", versions).groups()
    return int(low) <= version and (bool(plus) or version <= int(high or low))


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(source):
    byte = source.read(1)[0]
    return byte if byte < 128 else byte & 127 | read_varint(source) << 7


def read_number(source, form):
    return struct.unpack(">" + form, source.read(struct.calcsize(form)))[0]


class Codec:
    """One version of one message."""

    def __init__(self, name, version):
        self.schema, self.version = SCHEMAS[name], version
        self.is_flexible = includes(self.schema["flexibleVersions"], version)
        self.common = {it["name"]: it["fields"] for it in self.schema.get("commonStructs", [])}

    def fields(self, parent):
        fields = parent.get("fields") or self.common[parent["type"].removeprefix("[]")]
        return [field for field in fields if includes(field["versions"], self.version)]

    def is_tagged(self, field):
        return includes(field.get("taggedVersions"), self.version)

    def encode(self, values, parent=None):
        """`values` maps field names to values at every depth. A list of structs has one element,
        unless `values` has a list of further maps for it. A nullable struct is null unless it has
        a map. Other fields default to zero or empty."""
        fields = self.fields(parent or self.schema)
        body = b"".join(self.encode_field(it, values) for it in fields if not self.is_tagged(it))
        tagged = [(it["tag"], self.encode_field(it, values)) for it in fields if self.is_tagged(it) and it["name"] in values]
        tags = b"".join(varint(tag) + varint(len(data)) + data for tag, data in sorted(tagged))
        return body + (varint(len(tagged)) + tags if self.is_flexible else b"")

    def encode_field(self, field, values):
        kind = field["type"].removeprefix("[]")
        is_struct = kind[0].isupper()
        if field["type"].startswith("[]"):
            items = values.get(field["name"], [{}] if is_struct else [])
            if items is None:
                return self.length(-1, "i")
            parts = [self.encode(values | it, field) if is_struct else self.encode_value(kind, it) for it in items]
            return self.length(len(parts), "i") + b"".join(parts)
        if is_struct:
            if not includes(field.get("nullableVersions"), self.version):
                return self.encode(values, field)
            return b"\xff" if values.get(field["name"]) is None else b"\1" + self.encode(values | values[field["name"]], field)
        default = field.get("default", "")
        if kind in NUMBERS:
            default = default in ("true", True) if kind == "bool" else int(str(default or 0), 0)
        else:
            default = None if default == "null" and includes(field.get("nullableVersions"), self.version) else ""
        return self.encode_value(kind, values.get(field["name"], default))

    def encode_value(self, kind, value):
        if kind in NUMBERS:
            return struct.pack(">" + NUMBERS[kind], value)
        if kind == "uuid":
            return value or bytes(16)
        data = value.encode() if isinstance(value, str) else value
        return self.length(-1 if data is None else len(data), "h" if kind == "string" else "i") + (data or b"")

    def length(self, count, form):
        return varint(count + 1) if self.is_flexible else struct.pack(">" + form, count)

    def decode(self, source, parent=None):
        """Skips tagged fields."""
        fields = [it for it in self.fields(parent or self.schema) if not self.is_tagged(it)]
        values = {field["name"]: self.decode_value(source, field, field["type"]) for field in fields}
        for _ in range(read_varint(source) if self.is_flexible else 0):
            read_varint(source)
            source.read(read_varint(source))
        return values

    def decode_value(self, source, field, kind):
        if kind in NUMBERS:
            return read_number(source, NUMBERS[kind])
        if kind == "uuid":
            return source.read(16)
        if kind[0].isupper():
            is_nullable = kind == field["type"] and includes(field.get("nullableVersions"), self.version)
            return None if is_nullable and read_number(source, "b") < 0 else self.decode(source, field)
        count = read_varint(source) - 1 if self.is_flexible else read_number(source, "h" if kind == "string" else "i")
        if count < 0:
            return None
        if kind.startswith("[]"):
            return [self.decode_value(source, field, kind[2:]) for _ in range(count)]
        return source.read(count).decode() if kind == "string" else source.read(count)


def encode_request(api, version, values):
    """A request with its header, and without the frame's size."""
    codec = Codec(f"{api}Request", version)
    header = struct.pack(">hhih", codec.schema["apiKey"], version, 1, 4) + b"test"
    return header + (b"\0" if codec.is_flexible else b"") + codec.encode(values)


class Connection:
    def __init__(self, port, login=None):
        """`login` is a user and a password for SASL PLAIN."""
        self.socket = socket.create_connection(("127.0.0.1", port), 60)
        self.stream = self.socket.makefile("rb")
        if login:
            self.call("SaslHandshake", 1, {"Mechanism": "PLAIN"})
            response = self.call("SaslAuthenticate", 2, {"AuthBytes": "\0".join(["", *login])})
            assert response["ErrorCode"] == 0, response

    def call(self, api, version, values):
        request = encode_request(api, version, values)
        self.socket.sendall(struct.pack(">i", len(request)) + request)
        size = self.stream.read(4)
        if len(size) < 4:
            raise ConnectionError("the broker closed the connection")
        source, codec = io.BytesIO(self.stream.read(struct.unpack(">i", size)[0])), Codec(f"{api}Response", version)
        source.read(5 if codec.is_flexible and api != "ApiVersions" else 4)
        return codec.decode(source)

    def versions(self):
        """The versions of each API that the listener serves and that Kafka has a schema for."""
        served = {API_NAMES[it["ApiKey"]]: it for it in self.call("ApiVersions", 0, {})["ApiKeys"]}
        return {
            api: [n for n in range(it["MinVersion"], it["MaxVersion"] + 1) if includes(SCHEMAS[f"{api}Request"]["validVersions"], n)]
            for api, it in served.items()}

    def close(self):
        self.stream.close()
        self.socket.close()
