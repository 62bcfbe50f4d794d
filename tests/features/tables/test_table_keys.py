"""Editing a table takes the spellings of a key as a lookup does."""

from pathlib import Path

import pytest
from support.table_bus import CONFIG, open_table_bus

pytestmark = pytest.mark.slow

FILES = {
    "lookups/plants.csv": b"code,plant,size\n100,Ulm,1\n1.1,Hof,1\n1.10,Au,1\n",
    "lookups/partners.csv": b"key,to,map,drop\n100,erp,order,\nb,wms,,\n",
}


async def test_a_put_changes_the_row_of_its_key_and_prefers_its_own_spelling(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path, CONFIG, FILES) as tables:
        draft = await tables.draft(code="100.0", plant="Bonn", size="2")
        edits = [{"op": "put", "cells": {"code": "1.10", "plant": "Kiel"}}]
        await tables.act("/edit", draft, edits=edits)
        changes = (await tables.get("/review", draft=draft["id"]))["changes"]
        assert {item["key"]: item["kind"] for item in changes} == {"100.0": "changed", "1.10": "changed"}


async def test_a_second_spelling_in_a_routing_table_is_named(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path, CONFIG, FILES) as tables:
        edits = [{"op": "insert", "cells": {"key": "100.0", "to": "wms"}}]
        draft = (await tables.post("/edit", table="partners.csv", edits=edits))["draft"]
        review = await tables.get("/review", draft=draft["id"])
        assert (3, "key") in [(item["number"], item["column"]) for item in review["errors"]]
