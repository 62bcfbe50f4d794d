"""One function says for each target whether a delivery replaces something there, or is added."""

import json
from pathlib import Path

import pytest
from support.adapter_promises import DATABASE, ROWS, Row, build_example, target
from support.small_configs import registry

from esb.admin.repair.effects import Content, count_effects, decide_effect
from esb.engine.store.outbox.record_keys import RecordKeys

NAMED = {"name": "{body.id}.json", "exists": "replace"}
SQL = {"sql": DATABASE, "id_column": None}
OVERWRITING = [
    *(target(name, "", "replace", **NAMED) for name in ("file", "s3")),
    *(target(name, "", "replace", **NAMED, receipts=None) for name in ("ftp", "sftp", "smb")),
    target("mqtt", "", "retain", topic="orders/{body.id}", retain=True),
    *(row for row in ROWS if row.when in ("with PUT", "with `upsert`")),
]
READING = {"ldap", "read_file"}
OTHERS = [row for row in ROWS if row.kind == "target" and row not in OVERWRITING]


def content(key: str, amount: int) -> Content:
    values = {f"{quote}body.id": key for quote in ("", "url:", "path:", "name:", "file:", "topic:")}
    return Content(values, json.dumps({"id": key, "amount": amount}).encode())


def decide(row: Row, folder: Path, new: Content, old: Content | None = None) -> str:
    config = build_example(row).load(folder, registry())
    name = next(name for name, spec in config.targets.items() if spec.component.name == row.name)
    effect = decide_effect(RecordKeys(config), name, new, old)
    assert count_effects(config, [(name, effect)])[0]["address"]
    return effect


def name_row(row: Row) -> str:
    return f"{row.name} {row.when}"


def test_each_target_that_can_overwrite_has_its_row() -> None:
    components = [registry().components["target", name] for name in registry().names("target")]
    assert {row.name for row in OVERWRITING} == {item.name for item in components if item.overwrites}
    assert {row.name for row in OTHERS} == {item.name for item in components}


@pytest.mark.slow
@pytest.mark.parametrize("row", OTHERS, ids=name_row)
def test_a_target_without_a_key_gets_a_repeat_twice(row: Row, tmp_path: Path) -> None:
    effect = decide(row, tmp_path, content("A", 2), content("A", 1))
    assert effect == ("reads" if row.name in READING else "doubles")


@pytest.mark.slow
@pytest.mark.parametrize("row", OVERWRITING, ids=name_row)
@pytest.mark.soak(ci_step=2)
def test_a_target_that_overwrites_replaces_only_under_the_same_key(row: Row, tmp_path: Path) -> None:
    assert decide(row, tmp_path, content("A", 2), content("A", 1)) == "replaces"
    assert decide(row, tmp_path, content("B", 1), content("A", 1)) == "rekeys"


@pytest.mark.slow
@pytest.mark.parametrize(
    "row",
    [
        target("http", id_header=None, http="PUT https://erp.example.org/orders"),
        target("sql", **SQL, table=None, statement="UPDATE stock SET amount = amount + :amount WHERE id = :id"),
    ],
    ids=name_row,
)
def test_esb_promises_no_replacement_for_a_collection_or_a_sum(row: Row, tmp_path: Path) -> None:
    assert decide(row, tmp_path, content("A", 2), content("A", 1)) == "may-double"
    assert decide(row, tmp_path, content("A", 2)) == "changes"
