"""The schema registry against Apicurio."""

import json
from pathlib import Path
from urllib.request import Request, urlopen

import pytest
from support.message_outcomes import fate
from support.registry_schemas import FILES, FRAMING, ORDERS, SCHEMAS, open_codec, step, typed, write_files

from esb import DecodeError, NotReady
from esb.testing.harness import open_harness


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(write_files(tmp_path))


@pytest.mark.parametrize("name", SCHEMAS)
def test_a_schema_with_references_is_registered_found_and_fetched(apicurio: str, tmp_path: Path, name: str) -> None:
    command = (apicurio, "--register", SCHEMAS[name]["schema"], "--subject", f"{name}/value")
    code, output = typed(*command)
    assert (code, output.split()[1:]) == (0, [f"{name}/value", "1", "registered"])
    assert typed(*command) == (0, output.replace("registered", "there"))
    options = {"registry": apicurio, **FRAMING[name]}
    record = open_codec(tmp_path, name, subject=f"{name}/value", **options, **SCHEMAS[name]).encode(ORDERS[name])
    assert int.from_bytes(record[:5], "big") == int(output.split()[0])
    assert open_codec(tmp_path, name, **options).decode(record).tree == ORDERS[name]


def test_an_unknown_id_is_bad_data_and_a_wrong_path_is_not(apicurio: str, tmp_path: Path) -> None:
    with pytest.raises(DecodeError, match="does not know schema 65536"):
        open_codec(tmp_path, "avro", framing="registry", registry=apicurio).decode(b"\0\0\1\0\0\0")
    with pytest.raises(NotReady):
        open_codec(tmp_path, "avro", framing="registry", registry=f"{apicurio}/x").decode(b"\0\0\1\0\0\0")


def test_a_version_that_breaks_the_rule_of_its_subject_is_refused(apicurio: str) -> None:
    def register(*fields: object) -> tuple[int, str]:
        Path("a.avsc").write_text(json.dumps({"type": "record", "name": "A", "fields": fields}))
        return typed(apicurio, "--register", "a.avsc", "--subject", "a")

    assert register({"name": "id", "type": "long"})[0] == 0
    rule = b'{"compatibility": "BACKWARD"}'
    urlopen(Request(f"{apicurio}/config/a", rule, {"Content-Type": "application/json"}, method="PUT")).close()
    code, output = register({"name": "id", "type": "string"})
    assert (code, "not compatible with the subject a" in output) == (1, True)
    code, output = register({"name": "id", "type": "long"}, {"name": "note", "type": "string", "default": ""})
    assert (code, output.split()[2:]) == (0, ["2", "registered"])


def test_the_id_of_the_same_text_with_an_older_import_is_not_used(apicurio: str) -> None:
    Path("a.proto").write_text('syntax = "proto3"; import "b.proto"; message A { B b = 1; }')
    for fields, code, said in (("", 0, "registered"), ("int32 n = 1;", 1, "another version of b.proto")):
        Path("b.proto").write_text(f'syntax = "proto3"; message B {{ {fields} }}')
        ended, output = typed(apicurio, "--register", "a.proto", "--subject", "imports")
        assert (ended, said in output) == (code, True), output


async def test_a_bus_registers_its_schema_and_reads_its_own_records(apicurio: str) -> None:
    write = step("write", "protobuf", registry=apicurio, subject="bus", register=True, **SCHEMAS["protobuf"])
    steps = f'{{ read = "json" }}, {write}, {step("read", "protobuf", registry=apicurio)}, {{ write = "json" }}'
    text = f'esb = 2\n[route.a]\nfrom = {{ memory = "a" }}\ndo = [{steps}]\nto = "b"\n[target.b]\nmemory = "b"\n'
    async with open_harness(f'{text}[defaults]\nowner = "a@example.org"\n', files=FILES) as bus:
        accepted = await bus.send("a", '{"order_no": 7}')
        await bus.settled()
        assert (await fate(bus, accepted.id))[0] == "done"
        assert bus.targets["b"].bodies == [b'{"order_no":7,"ship_to":null,"placed":null,"lines":[]}']
