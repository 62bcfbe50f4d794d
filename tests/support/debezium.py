"""Schemas and events of a table `parcels`, in the forms that Debezium's connector for PostgreSQL writes."""

import io
import json
from typing import Any

import fastavro
from support.scripted_registry import ScriptedRegistry

PLACEHOLDER = "__debezium_unavailable_value"


def connect(kind: str, name: str, **parameters: str) -> dict[str, Any]:
    """A type of Avro with the name of a semantic type."""
    more = {"connect.parameters": parameters} if parameters else {}
    return {"type": kind, "connect.version": 1, "connect.name": name, **more}


def optional(name: str, kind: Any) -> dict[str, Any]:
    return {"name": name, "type": ["null", kind], "default": None}


def record(name: str, namespace: str, *fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "namespace": namespace, "fields": list(fields), "connect.name": f"{namespace}.{name}"}  # fmt: skip


NUMBER = record(
    "VariableScaleDecimal", "io.debezium.data", {"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}
)
KEY = record("Key", "depot.public.parcels", {"name": "id", "type": "int"})
ROW = record(
    "Value",
    "depot.public.parcels",
    {"name": "id", "type": "int"},
    optional("shipped", connect("int", "io.debezium.time.Date")),
    optional("weight", NUMBER),
    optional("note", "string"),
)
SOURCE = {
    "version": "3.1.3.Final", "connector": "postgresql", "name": "depot", "ts_ms": 1772359200123, "snapshot": "false",
    "db": "depot", "schema": "public", "table": "parcels", "txId": 771, "lsn": 24023128,
}  # fmt: skip
ENVELOPE = record(
    "Envelope",
    "depot.public.parcels",
    optional("before", ROW),
    optional("after", "Value"),
    {
        "name": "source",
        "type": record(
            "Source",
            "io.debezium.connector.postgresql",
            *({"name": name, "type": "long" if type(value) is int else "string"} for name, value in SOURCE.items()),
        ),
    },
    {"name": "op", "type": "string"},
    optional("ts_ms", "long"),
)


def event(op: str, after: Any = None, before: Any = None) -> dict[str, Any]:
    return {"before": before, "after": after, "source": SOURCE, "op": op, "ts_ms": 1772359200456}


def avro_record(schema: Any, value: Any, number: int | None = None) -> bytes:
    """One record as the library writes it; with `number` in the framing of a registry."""
    file = io.BytesIO()
    fastavro.schemaless_writer(file, schema, value)
    return (b"" if number is None else b"\0" + number.to_bytes(4, "big")) + file.getvalue()


def parcel_changes(registry: ScriptedRegistry) -> list[dict[str, Any]]:
    """The records of a topic: three rows, an update that leaves a large column out, two deletes and an insert."""
    keys, values = registry.add("parcels-key", json.dumps(KEY)), registry.add("parcels-value", json.dumps(ENVELOPE))
    first = {"id": 1, "shipped": 20513, "weight": {"scale": 0, "value": b"\x0c"}, "note": "a long note"}
    changes = [
        *((key, event("r", {**first, "id": key})) for key in (1, 2, 3)),
        (1, event("u", {**first, "weight": {"scale": 3, "value": b"09"}, "note": PLACEHOLDER})),
        *((key, one) for key in (2, 3) for one in (event("d", before={"id": key}), None)),
        (3, event("c", {"id": 3, "shipped": 20514, "note": "again"})),
    ]
    return [
        {"key": avro_record(KEY, {"id": key}, keys), "value": one and avro_record(ENVELOPE, one, values)}
        for key, one in changes
    ]
