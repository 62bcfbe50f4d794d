"""Schemas with references in the three languages of a registry, and a body for each."""

import json
from decimal import Decimal
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from esb.cli import esb
from esb.clock import SystemClock
from esb.config.loader import load
from esb.engine.routing.component_services import BusServices
from esb.plugin.registry import load_plugins

FILES = {
    "maps/shop/address.proto": 'syntax = "proto3";\npackage shop;\nmessage Address { string city = 1; }\n',
    "maps/order.proto": """syntax = "proto3";
package shop;
import "google/protobuf/timestamp.proto";
import "shop/address.proto";
message Order {
  int64 order_no = 1;
  Address ship_to = 2;
  google.protobuf.Timestamp placed = 3;
  repeated Line lines = 4;
  message Line { string sku = 1; double price = 2; }
}
message Refund {
  message Reason { string text = 1; }
  message Item { string sku = 1; }
  int64 order_no = 1;
}
""",
    "maps/shop.Address.avsc": '{"type":"record","name":"Address","namespace":"shop","fields":[{"name":"city","type":"string"}]}',
    "maps/order.avsc": '{"type":"record","name":"Order","namespace":"shop","fields":[{"name":"order_no","type":"long"},'
    '{"name":"ship_to","type":"shop.Address"},{"name":"bill_to","type":["null","Address"],"default":null}]}',
    "maps/address.json": '{"type":"object","properties":{"city":{"type":"string"}},"required":["city"]}',
    "maps/order.json": '{"title":"Order","type":"object","properties":{"order_no":{"type":"integer"},"ship_to":{"$ref":"address.json"}}}',
}
SCHEMAS: dict[str, dict[str, Any]] = {
    "protobuf": {"schema": "maps/order.proto", "message": "Order"},
    "avro": {"schema": "maps/order.avsc"},
    "json_schema": {"schema": "maps/order.json"},
}
FRAMING: dict[str, dict[str, str]] = {
    "protobuf": {"framing": "registry"},
    "avro": {"framing": "registry"},
    "json_schema": {},
}
_ORDER = {"order_no": 9007199254740993, "ship_to": {"city": "Köln"}}
ORDERS: dict[str, Any] = {
    "protobuf": {**_ORDER, "placed": "2026-03-01T10:00:00Z", "lines": [{"sku": "A", "price": Decimal("1.5")}]},
    "avro": {**_ORDER, "bill_to": {"city": "Ulm"}},
    "json_schema": _ORDER,
}


def write_files(folder: Path, files: dict[str, str] = FILES) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def open_codec(folder: Path, name: str, **options: Any) -> Any:
    """A codec as a bus with its configuration in this folder opens it."""
    (folder / "routes.toml").write_text("esb = 2\n")
    plugins = load_plugins()
    return BusServices(load(folder / "routes.toml", plugins), plugins, SystemClock()).codec(name, options)


def step(verb: str, name: str, **options: Any) -> str:
    """A `read` or `write` of records of a registry, as TOML."""
    pairs = {verb: name, **FRAMING[name], **options}.items()
    return "{ " + ", ".join(f"{key} = {json.dumps(value)}" for key, value in pairs) + " }"


def typed(*words: str) -> tuple[int, str]:
    """The exit code and the output of `esb schemas`."""
    result = CliRunner().invoke(esb, ["schemas", *words], prog_name="esb")
    return result.exit_code, result.output
