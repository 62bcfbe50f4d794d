"""Records with the id of their schema: the framing, references, the cache, and `esb schemas --register`."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.registry_schemas import FILES, FRAMING, ORDERS, SCHEMAS, open_codec, typed, write_files
from support.scripted_registry import ScriptedRegistry, scripted_registry

from esb import DecodeError, EncodeError, OptionError
from esb.errors import NotReady
from esb.network import schema_cache

CONFLUENT = [
    ("protobuf", "Order", ORDERS["protobuf"], "000881808080808080101207 0a054bc3b66c6e1a0608a09c90cd06220c0a014111000000000000f83f"),
    ("protobuf", "Refund", {"order_no": 1}, "0202 0801"),
    ("protobuf", "Refund.Item", {"sku": "A"}, "040202 0a0141"),
    ("protobuf", "shop.Order.Line", {"sku": "A", "price": 0}, "040000 0a0141"),
    ("avro", None, ORDERS["avro"], "82808080808080200a4bc3b66c6e0206556c6d"),
    ("json_schema", None, ORDERS["json_schema"], '{"order_no":9007199254740993,"ship_to":{"city":"Köln"}}'.encode().hex()),
]  # fmt: skip
"""The bytes that the serializers of confluent-kafka 2.16 write behind the id."""
COMPILED = {
    "address": "ChJzaG9wL2FkZHJlc3MucHJvdG8SBHNob3AiFwoHQWRkcmVzcxIMCgRjaXR5GAEgASgJYgZwcm90bzM=",
    "order": "CgtvcmRlci5wcm90bxIEc2hvcBofZ29vZ2xlL3Byb3RvYnVmL3RpbWVzdGFtcC5wcm90bxoSc2hvcC9hZGRyZXNzLnByb3RvIqoBCgVPcmRlchIQCghvcmRlcl9ubxgBIAEoAxIeCgdzaGlwX3RvGAIgASgLMg0uc2hvcC5BZGRyZXNzEioKBnBsYWNlZBgDIAEoCzIaLmdvb2dsZS5wcm90b2J1Zi5UaW1lc3RhbXASHwoFbGluZXMYBCADKAsyEC5zaG9wLk9yZGVyLkxpbmUaIgoETGluZRILCgNza3UYASABKAkSDQoFcHJpY2UYAiABKAEiRwoGUmVmdW5kEhAKCG9yZGVyX25vGAEgASgDGhYKBlJlYXNvbhIMCgR0ZXh0GAEgASgJGhMKBEl0ZW0SCwoDc2t1GAEgASgJYgZwcm90bzM=",
}
"""The schemas as these serializers register them."""
SECOND = b"\0\0\0\0\x02"


@pytest.fixture
def registry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedRegistry]:
    monkeypatch.chdir(write_files(tmp_path))
    with scripted_registry() as running:
        yield running


def codec_at(registry: ScriptedRegistry, name: str, **options: Any) -> Any:
    return open_codec(Path.cwd(), name, registry=registry.url, **FRAMING[name], **options)


def add_order(registry: ScriptedRegistry) -> None:
    registry.add("/any/address", FILES["maps/shop/address.proto"], "PROTOBUF")
    registry.add("orders-value", FILES["maps/order.proto"], "PROTOBUF", {"shop/address.proto": "/any/address"})


@pytest.mark.slow
@pytest.mark.parametrize(("name", "message", "tree", "record"), CONFLUENT)
def test_records_are_those_of_confluents_serializers(
    registry: ScriptedRegistry, name: str, message: str | None, tree: Any, record: str
) -> None:
    options = {**SCHEMAS[name], **({"message": message} if message else {})}
    writer = codec_at(registry, name, subject="orders-value", register=True, **options)
    assert writer.encode(tree) == SECOND + bytes.fromhex(record)
    decoded = codec_at(registry, name).decode(SECOND + bytes.fromhex(record))
    assert (decoded.tree, decoded.about["schema_id"]) == (tree, 2)


@pytest.mark.slow
@pytest.mark.parametrize("name", SCHEMAS)
def test_downloaded_schemas_with_references_work_without_the_registry(registry: ScriptedRegistry, name: str) -> None:
    file = Path(SCHEMAS[name]["schema"])
    assert typed(registry.url, "--register", str(file), "--subject", "o") == (0, "2\to\t1\tregistered\n")
    assert typed(registry.url, "--subject", "o") == (0, "2\to\t1\tnew\n")
    folder = Path("elsewhere").absolute()
    (folder / "maps").mkdir(parents=True)
    Path("maps/registry").rename(folder / "maps/registry")
    options = {**SCHEMAS[name], **FRAMING[name], "schema": f"maps/registry/2{file.suffix}"}
    record = open_codec(folder, name, **options).encode(ORDERS[name])
    assert (record[:5], open_codec(folder, name, **FRAMING[name]).decode(record).tree) == (SECOND, ORDERS[name])


def test_a_reference_is_found_under_any_subject_and_the_first_type_has_a_long_form(registry: ScriptedRegistry) -> None:
    add_order(registry)
    decoded = codec_at(registry, "protobuf").decode(SECOND + bytes.fromhex("0200 0807"))
    assert (decoded.tree["order_no"], decoded.about["schema_type"]) == (7, "shop.Order")
    assert registry.requests == ["/schemas/ids/2", "/subjects/%2Fany%2Faddress/versions/1?deleted=true"]


def test_an_index_may_need_two_bytes_and_counts_only_messages(registry: ScriptedRegistry) -> None:
    types = "".join(f"message M{number} {{ int32 f{number} = 1; }}" for number in range(70))
    registry.add("many", f'syntax = "proto3"; enum E {{ A = 0; }} {types}', "PROTOBUF")
    assert codec_at(registry, "protobuf").decode(bytes.fromhex("0000000001 028201 0801")).tree == {"f65": 1}


@pytest.mark.parametrize(
    ("record", "said"),
    [("0201 0801", "indexes"), ("0204", r"no type of message at \[2\]"), ("", "ends"), ("7e00", "indexes"), ("0202", "is a shop.Refund")],
)  # fmt: skip
def test_wrong_indexes_never_choose_another_type(registry: ScriptedRegistry, record: str, said: str) -> None:
    add_order(registry)
    with pytest.raises(DecodeError, match=said):
        codec_at(registry, "protobuf", message="Order").decode(SECOND + bytes.fromhex(record))


@pytest.mark.parametrize("is_import_compiled", [True, False])
def test_a_schema_that_was_registered_compiled_is_read(registry: ScriptedRegistry, is_import_compiled: bool) -> None:
    registry.add("a", COMPILED["address"] if is_import_compiled else FILES["maps/shop/address.proto"], "PROTOBUF")
    registry.add("o", COMPILED["order"], "PROTOBUF", {"shop/address.proto": "a"})
    assert codec_at(registry, "protobuf").decode(SECOND + bytes.fromhex(CONFLUENT[0][3])).tree == ORDERS["protobuf"]


def test_a_schema_with_spelled_out_maps_and_confluents_options_is_read(registry: ScriptedRegistry) -> None:
    text = """syntax = "proto3"; import "confluent/meta.proto"; message A {
        repeated TagsEntry tags = 1 [(confluent.field_meta) = { doc: "labels" }];
        message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; } }"""
    registry.add("a", text, "PROTOBUF")
    assert codec_at(registry, "protobuf").decode(bytes.fromhex("0000000001 00 0a050a01611001")).tree == {
        "tags": {"a": 1}
    }


@pytest.mark.parametrize(
    ("text", "kind", "references", "said"),
    [
        ('"long"', "AVRO", {}, "its type is AVRO"),
        ("<a/>", "XSD", {}, "its type is XSD"),
        ("message {", "PROTOBUF", {}, "line 1"),
        ("message A {}", "PROTOBUF", {"a.proto": "a"}, "circle"),
        ("message A {}", "PROTOBUF", {"b.proto": "gone"}, "does not know"),
    ],
)
def test_a_record_whose_schema_cannot_be_used_is_bad_data(
    registry: ScriptedRegistry, text: str, kind: str, references: dict[str, str], said: str
) -> None:
    registry.add("a", text, kind, references)
    with pytest.raises(DecodeError, match=said) as refusal:
        codec_at(registry, "protobuf").decode(b"\0\0\0\0\x01\0")
    assert refusal.value.code == "M921"


def test_json_is_checked_by_its_schema_which_reads_no_address(registry: ScriptedRegistry) -> None:
    codec = codec_at(registry, "json_schema", subject="o", register=True, **SCHEMAS["json_schema"])
    codec.encode(ORDERS["json_schema"])
    with pytest.raises(EncodeError, match="city") as refusal:
        codec.encode({"ship_to": {}})
    assert refusal.value.place == "body.ship_to"
    with pytest.raises(DecodeError, match="does not fit its schema 2"):
        codec.decode(SECOND + b'{"ship_to": {"city": 1}}')
    registry.add("far", f'{{"$ref": "{registry.url}/far.json"}}', "JSON")
    with pytest.raises(DecodeError, match="cannot be used"):
        codec.decode(b"\0\0\0\0\x03{}")
    assert "/far.json" not in registry.requests


@pytest.mark.parametrize("name", SCHEMAS)
def test_an_empty_body_is_refused_and_needs_no_registry(registry: ScriptedRegistry, name: str) -> None:
    codec = codec_at(registry, name, subject="o", **SCHEMAS[name])
    with pytest.raises(DecodeError, match="the body is empty"):
        codec.decode(b"")
    assert registry.requests == []


@pytest.mark.parametrize("name", SCHEMAS)
def test_a_null_that_its_schema_does_not_allow_is_not_written(registry: ScriptedRegistry, name: str) -> None:
    with pytest.raises(EncodeError):
        codec_at(registry, name, subject="o", **SCHEMAS[name]).encode(None)


def test_answers_and_refusals_are_cached_up_to_a_limit(
    registry: ScriptedRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schema_cache, "MAX_ANSWERS", 2)
    codec = codec_at(registry, "avro")
    for name in "abc":
        registry.add(name, '"long"')
    for number in (1, 2, 1, 3, 1, 2):
        assert codec.decode(bytes((0, 0, 0, 0, number, 14))).tree == 7
    for _ in range(2):
        with pytest.raises(DecodeError, match="does not know schema 9"):
            codec.decode(b"\0\0\0\0\x09\0")
    assert [path[-1] for path in registry.requests] == list("12329")


@pytest.mark.slow
def test_a_backlog_does_not_ask_a_failing_registry_again_before_its_retry_after(registry: ScriptedRegistry) -> None:
    registry.add("count", '"long"')
    registry.failure = (429, {})
    registry.retry_after = "1"
    codec = codec_at(registry, "avro")
    began = time.monotonic()
    refused = 0
    tree = None
    while tree is None and time.monotonic() < began + 30:
        try:
            tree = codec.decode(b"\0\0\0\0\x01\x0e").tree
        except NotReady:
            refused += 1
            registry.failure = None
    assert (tree, len(registry.requests)) == (7, 2)
    assert refused > 300
    assert time.monotonic() >= began + 1


def test_an_incompatible_schema_is_not_registered_and_a_dry_run_registers_nothing(registry: ScriptedRegistry) -> None:
    registry.add("a", '"long"')
    command = (registry.url, "--register", "maps/shop.Address.avsc", "--subject", "a")
    code, output = typed(*command, "--dry-run")
    assert (code, output.split()[-1]) == (0, "compatible")
    registry.is_compatible = False
    for more in ((), ("--dry-run",)):
        code, output = typed(*command, *more)
        assert (code, "the type of id has changed" in output) == (1, True)
    assert len(registry.schemas) == 1
    assert typed(registry.url, "--register", "maps/order.avsc")[0] == 2


@pytest.mark.parametrize(("older", "latest", "code"), [(False, True, 1), (None, True, 0), (None, False, 1)])
def test_a_dry_run_asks_about_all_versions_where_the_registry_can(
    registry: ScriptedRegistry, older: bool | None, latest: bool, code: int
) -> None:
    registry.add("a", '"long"')
    registry.fits_older_versions, registry.is_compatible = older, latest
    assert typed(registry.url, "--register", "maps/shop.Address.avsc", "--subject", "a", "--dry-run")[0] == code


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"registry": "https://esb:pw@127.0.0.1"}, "not the URL"),
        ({"registry": "ftp://127.0.0.1"}, "not the URL"),
        ({"subject": "o"}, "needs the URL"),
        ({"registry": "http://127.0.0.1:1", "framing": "file"}, "framing"),
        ({"registry": "http://127.0.0.1:1", "register": True}, "schema and subject"),
        ({"registry": "http://127.0.0.1:1", "tls": {"ca": "ca.pem"}}, "https"),
        ({"registry": "http://127.0.0.1:1", "auth": "nobody"}, r"no \[auth.nobody\]"),
    ],
)
def test_options_without_effect_are_refused(tmp_path: Path, options: dict[str, Any], said: str) -> None:
    with pytest.raises(OptionError, match=said):
        open_codec(tmp_path, "avro", **{"framing": "registry", **options})
