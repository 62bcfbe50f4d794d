"""Files on a server: names are plain text, other programs can read them, and backups run every night."""

import asyncio
import json
import os
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.dry_runs import HEAD, run_command
from support.file_bus import file_bus
from support.paths import ROOT
from support.waiting import until

from esb.config.sections.tables import csv_file

DEPLOY = ROOT / "deploy"
ROUTE = '[route.a]\nfrom = { file = "drop", settled = "20ms", every = "20ms" }\nto = ["out"]\n'


async def test_a_file_name_with_control_characters_becomes_a_dead_letter(tmp_path):
    names = ["a\nb", "\x1b[31m", "a\u202eb", "a\x9b", "a\u2028", "Müller & Söhne", "a\u200cb"]
    text = HEAD + 'name = "o-{body.no}"\n' + ROUTE + 'do = [{ read = "json" }, { split = "body" }]\n'
    async with file_bus(tmp_path, text) as bus:
        (tmp_path / "drop/a.json").write_text(json.dumps([{"no": name} for name in names]))
        query = "SELECT state FROM delivery WHERE state <> 'due' ORDER BY 1"

        async def all_ended() -> list[str]:
            states = await bus.store.query(lambda db: [state for (state,) in db.execute(query)])
            return states if len(states) >= len(names) else []

        ended = await until(all_ended)
    assert ended == ["dead"] * 5 + ["delivered"] * 2
    assert {path.name for path in (tmp_path / "out").iterdir()} == {f"o-{name}" for name in names[5:]}


async def test_with_the_service_unit_the_group_reads_the_files_but_not_the_store(tmp_path):
    before = os.umask(int(re.search(r"UMask=(\d+)", (DEPLOY / "esb.service").read_text())[1], 8))
    try:
        async with file_bus(tmp_path, HEAD + ROUTE + 'do = [{ read = "csv" }, { split = "body" }]\n'):
            (tmp_path / "drop/a.csv").write_text("no,n\n1,2\n3,4,5\n")
            await until(lambda: any(tmp_path.glob("drop/bad/*.bad.csv")) and any(tmp_path.glob("out/[!.]*")))
    finally:
        os.umask(before)
    for folder in (tmp_path / "out", tmp_path / "drop/bad"):
        assert folder.stat().st_mode & 0o777 == 0o770
        assert {path.stat().st_mode & 0o777 for path in folder.glob("[!.]*")} == {0o660}
    assert (tmp_path / "var").stat().st_mode & 0o777 == 0o700


@pytest.mark.slow
def test_a_nightly_backup_is_dated_and_only_old_backups_are_deleted(tmp_path):
    async def make_store():
        async with file_bus(tmp_path, HEAD + ROUTE):
            pass

    nightly = tmp_path / "nightly"
    old = ["esb-2020-01-01T020000Z", "esb-2020-01-02T020000Z", "notes"]
    for name in old:
        (nightly / name).mkdir(parents=True)
    words = ("backup", str(nightly), "--keep", "2", "--json", "-f", str(tmp_path / "routes.toml"))
    assert run_command(*words)[0] != 0
    assert sorted(path.name for path in nightly.iterdir()) == old
    asyncio.run(make_store())
    made = [Path(json.loads(run_command(*words)[1].splitlines()[0])["backup"]) for _ in range(3)]
    assert sorted(nightly.iterdir()) == [*made[1:], nightly / "notes"]
    assert (made[2] / "esb.db").is_file()


@pytest.mark.parametrize("value", ["'a' || char(0) || 'b'", "CAST(x'61ff' AS TEXT)"])
def test_a_database_row_that_is_no_text_is_named(tmp_path, value):
    with closing(sqlite3.connect(tmp_path / "parts.db")) as db:
        db.execute(f"CREATE TABLE part AS SELECT 'P-7' AS no, {value} AS title")
    lookup = '[lookup.parts]\nsql = "SELECT * FROM part"\nurl = "sqlite:parts.db"\nkey = "no"\n'
    (tmp_path / "routes.toml").write_text(HEAD + lookup + ROUTE)
    code, output = run_command("lookups", "-f", str(tmp_path / "routes.toml"))
    assert (code != 0, "title" in output) == (True, True), output


def test_a_lookup_over_the_limit_is_refused(tmp_path):
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups/parts.csv").write_bytes(b"no\n" + b"1\n" * csv_file.MAX_LINES)
    (tmp_path / "routes.toml").write_text(HEAD + '[lookup.parts]\ncsv = "parts.csv"\nkey = "no"\n' + ROUTE)
    code, output = run_command("check", "-f", str(tmp_path / "routes.toml"))
    assert (code, "2,000,000 lines" in output) == (2, True), output
