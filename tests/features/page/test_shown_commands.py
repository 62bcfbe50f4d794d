"""Each command that a page shows is one that `esb` accepts."""

import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest
from lxml import html
from support.page_bus import open_page_bus
from support.plant import FILES, PLANT, send_orders

from esb.cli import esb

pytestmark = pytest.mark.slow

TYPED = {"--until": "2099-01-01T00:00Z", "--rate": "5/s", "--wait": "5s"}


def list_commands(document: Any) -> Iterator[list[str]]:
    """The words of each command, with the options that the fields of its form add."""
    for code in document.xpath("//span[starts-with(@class, 'command')]/code"):
        words = shlex.split(code.text)
        for field in code.xpath("ancestor::form[@class='action']//*[@data-flag]"):
            flag = field.get("data-flag")
            words += [flag] if field.get("type") == "checkbox" else [flag, TYPED.get(flag, "some words")]
        yield words


def find_fault(words: list[str]) -> str:
    """Why the command line is refused; "" for a valid one. Nothing is run."""
    context, rest = click.Context(esb), words[1:]
    command: Any = esb
    while rest and isinstance(command, click.Group) and (inner := command.get_command(context, rest[0])):
        command, rest = inner, rest[1:]
    try:
        with command.make_context("esb", rest, parent=context):
            return "no such command" if isinstance(command, click.Group) and rest and rest[0][0] != "-" else ""
    except click.UsageError as error:
        return error.format_message()


async def test_the_commands_of_all_linked_pages_are_valid(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "FILE").write_text("{}")
    config = PLANT.replace("keys = {", 'bad = "quarantine"\nkeys = {').replace(
        "otherwise = true", 'when = "body.total > 9"'
    )
    commands: set[tuple[str, ...]] = set()
    async with open_page_bus(tmp_path, config, FILES) as bus:
        bus.harness.targets["erp"].answer("422", "500")
        await send_orders(bus.harness, 2)
        await send_orders(bus.harness, 1, total=5, first=4800)
        await bus.harness.send("orders", json.dumps({"customer": "Huber"})[:-1])
        await bus.client.post("/pause", json={"scope": "target", "name": "review", "reason": "upkeep"})
        await bus.harness.settled()
        found, waiting = {"/"}, ["/"]
        while waiting:
            document = html.fromstring(await bus.text(waiting.pop()))
            commands |= set(map(tuple, list_commands(document)))
            links = {link.partition("#")[0] for link in document.xpath("//a/@href") if link.startswith("/ui/")} - found
            found |= links
            waiting += [link for link in links if not link.startswith("/ui/help/") and "/download?" not in link]
    assert {"held", "pause", "resume", "trace"} <= {words[1] for words in commands}
    assert {shlex.join(words): fault for words in commands if (fault := find_fault(list(words)))} == {}
