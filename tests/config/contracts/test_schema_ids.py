"""A set of JSON Schemas whose files name each other by relative ids loads as it is published."""

import json
from functools import partial
from pathlib import Path

import pytest
from support.contract_messages import message

from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.schema_bundle import SchemaBundle
from esb.config.contracts.schema_files import SchemaFolder, read_json
from esb.config.locations import write_files
from esb.features.new_map.commands import _read_if_present, _schemas_near
from esb.features.new_map.schemas import gather_files, open_schema

SCHEMAS = {
    "events/paid.json": {"$id": "events$paid", "properties": {"bill": {"$ref": "types/bill.json"}}},
    "types/bill.json": {"$id": "types/bill.json", "properties": {"payer": {"$ref": "payer"}}},
    "people/p.json": {
        "$id": "types/payer",
        "properties": {"no": {"$ref": "#/definitions/no"}, "last": {"$ref": "bill.json"}},
        "definitions": {"no": {"type": "integer"}},
    },
}
PATH = ["bill", "payer", "last", "payer", "no"]


def publish(folder: Path, draft: str = "http://json-schema.org/draft-07/schema") -> None:
    write_files(folder, {name: json.dumps({"$schema": draft, **one}).encode() for name, one in SCHEMAS.items()})


@pytest.mark.parametrize(
    "draft", ["http://json-schema.org/draft-07/schema", "https://json-schema.org/draft/2020-12/schema"]
)
@pytest.mark.parametrize("reference", ["pay/events/paid.json", "events$paid"])
def test_check_shape_and_export_follow_the_ids(tmp_path: Path, reference: str, draft: str) -> None:
    publish(tmp_path / "pay", draft)
    (pointer := tmp_path / "paid@1.json").write_text(json.dumps({"$ref": reference}))
    contract = ContractFolder(tmp_path).get("paid@1")
    bodies = [{"bill": {"payer": {"last": {"payer": {"no": no}}}}} for no in (1, "x")]
    assert [len(contract.check(message(body))) for body in bodies] == [0, 1]
    assert contract.shape.at(PATH).type == "int"
    bundle = SchemaBundle(SchemaFolder(pointer), read_json, lambda tree: None).bundle(pointer, "", "json")
    assert {"type": "integer"} in bundle["$defs"].values()


def test_a_new_map_takes_the_files_of_the_ids(tmp_path: Path) -> None:
    publish(tmp_path / "download" / "pay")
    main = tmp_path / "download/pay/events/paid.json"
    found = gather_files(main.as_posix(), main.read_bytes(), _read_if_present, partial(_schemas_near, main))
    assert found.keys() == SCHEMAS.keys()
    assert open_schema(found, "", tmp_path / "project").shape.at(PATH).type == "int"
