"""The outside of esb changes only on purpose. `ESB_WRITE_SNAPSHOTS=1` writes the snapshots anew."""

import json
import os
import re
import sqlite3
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import click
import pytest
from click.testing import CliRunner
from support.old_stores import create_old_database
from support.small_configs import registry
from support.source_rules import list_sources

import esb
from esb import cli
from esb.admin.endpoints import list_endpoints
from esb.admin.endpoints.openapi import openapi_document
from esb.config.tools.json_schema import build_schema
from esb.engine.store.sqlite.migrations import schema_version
from esb.engine.store.sqlite.open_checks import DATABASE_NAME

SNAPSHOTS = Path(__file__).with_name("snapshots")


def json_lines(value, depth, path=""):
    """One line for each value at this depth, so that a difference names its place."""
    if depth and isinstance(value, dict) and value:
        for key in sorted(value):
            yield from json_lines(value[key], depth - 1, f"{path}{key} ")
    else:
        yield path + json.dumps(value, sort_keys=True)


def help_of(command, name, parent=None):
    # click keeps the option of a command's first call, which has no `-h` if a test has called the command alone.
    command._help_option = None
    context = click.Context(command, parent, name, terminal_width=110, **command.context_settings)
    yield command.get_help(context)
    if isinstance(command, click.Group):
        for word in sorted(command.list_commands(context)):
            yield from help_of(command.get_command(context, word), word, context)


def help_texts():
    return [*help_of(cli.esb, "esb"), CliRunner().invoke(cli.esb, ["help", "all"], terminal_width=110).output]


def openapi():
    return json_lines(openapi_document("bus", "0"), 3)


def json_schema():
    return json_lines(build_schema(registry()), 4)


def public_names():
    return sorted(esb.__all__)


def store_schema():
    """What the migrations make. tests/engine/store/test_schema.py compares a new store with that."""
    with TemporaryDirectory() as folder:
        create_old_database(Path(folder), schema_version())
        with closing(sqlite3.connect(Path(folder) / DATABASE_NAME)) as db:
            return [sql for (sql,) in db.execute("SELECT sql FROM sqlite_master WHERE sql NOT NULL ORDER BY name")]


@pytest.mark.parametrize("read", [help_texts, openapi, json_schema, public_names, store_schema])
def test_the_outside_is_as_its_snapshot(read):
    file, text = SNAPSHOTS / f"{read.__name__}.txt", "\n".join(read()) + "\n"
    if os.environ.get("ESB_WRITE_SNAPSHOTS"):
        file.write_text(text)
    assert text.splitlines() == file.read_text().splitlines()


def test_the_snapshot_has_each_declared_endpoint():
    """A handler is served only if a hook `esb_endpoints` names its module."""
    declaration = re.compile(r"^@(?:get|post)\(.*?^async def (\w+)", re.MULTILINE | re.DOTALL)
    declared = {(source.name, name) for source in list_sources("esb") for name in declaration.findall(source.text)}
    handlers = [endpoint.handler for endpoint in list_endpoints()]
    assert declared == {(f"{handler.__module__.replace('.', '/')}.py", handler.__name__) for handler in handlers}
