"""An erasure finds a key in each spelling, and in the paths of the journal."""

from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.former_keys import storing_former_keys
from support.store_builders import NOW, opened, rows_of
from support.subject_bus import call, finish

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import list_endpoints
from esb.admin.store.journal_check import VerifiedChain, verify_step
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.expressions.key_template import KeyTemplate
from esb.features.erasure.store.subject import Subject
from esb.features.erasure.store.traces import erase_from_journal
from esb.testing.harness import Harness, open_harness

ROUTE = """
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.r]
from = { memory = "r" }
do = [{ read = "json" }]
keys = { k = "{body.k}" }
to = ["out"]
"""


async def send_all(bus: Harness, spellings: list[str]) -> None:
    for spelling in spellings:
        await bus.send("r", f'{{"k": {spelling}}}')
        await bus.settled()


async def found_at(bus: Harness, path: str, **request: Any) -> list[str]:
    [endpoint] = [item for item in list_endpoints() if item.path == path]
    response = await endpoint.handler(create_control_bus(bus.bus), request)
    return [item["keys"]["k"] for item in response["found" if path == "/search" else "messages"]]


@pytest.mark.slow
@pytest.mark.parametrize("typed", ["100", "100.0", "1e2"])
async def test_a_search_a_hold_and_an_erasure_find_the_business_keys_in_both_spellings(
    typed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_harness(f"esb = 2{ROUTE}") as bus:
        with storing_former_keys(), monkeypatch.context() as patch:
            patch.setattr(KeyTemplate, "fill_items", lambda template, scope: template.fill(scope).text)
            await send_all(bus, ["100.0", '"0100"'])
        await send_all(bus, ["100.0"])
        assert await found_at(bus, "/messages", key=f"k={typed}", actor="ada") == ["100", "100.0"]
        assert await found_at(bus, "/search", q=typed) == ["100", "100.0"]
        await call(bus, "hold", subject="k=100.00", name="case-1", reason="lawsuit")
        assert (await call(bus, "erase", subject=f"k={typed}"))["counts"]["messages"] == 0
        await call(bus, "release", name="case-1", reason="ended")
        await finish(bus)
        assert await found_at(bus, "/messages", key=typed) == []
        assert await found_at(bus, "/messages", key="0100") == ["0100"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("{body.k}", "{string(body.k)}"),
        ('"json"', '"json", types = { k = "text" }'),
        ('"json"', '"json", shape = "o@1"'),
    ],
)
async def test_an_erasure_leaves_a_declared_code_with_other_letters(old: str, new: str) -> None:
    files = {"contracts/o@1.toml": '[field]\nk = { type = "text" }\n'}
    async with open_harness(f"esb = 2{ROUTE.replace(old, new)}", files=files) as bus:
        await send_all(bus, ['"1.1"', '"1.10"', '"2.1"', '"2.10"'])
        await call(bus, "hold", subject="k=1.100", name="case-1", reason="lawsuit")
        assert (await call(bus, "erase", subject="k=1.1"))["counts"]["messages"] == 0
        await call(bus, "release", name="case-1", reason="ended")
        await finish(bus)
        await call(bus, "erase", subject="k=2.10")
        assert await found_at(bus, "/messages", key="1.1") == ["1.10"]
        assert await found_at(bus, "/messages", key="2.10") == ["2.1"]


@pytest.mark.parametrize("value", ["Grete Samsa", "7"])
async def test_an_erasure_removes_a_key_from_the_path_of_a_view(tmp_path: Path, value: str) -> None:
    async with opened(tmp_path) as store:
        for object in (f"/trace/{value}", "/waiting and 7 more"):
            await store.write(partial(log_action, act=OperatorAction(what="view payloads"), thing=object))
        await store.write(partial(erase_from_journal, subject=Subject("customer", value), uids=(), actor="dora"))
        objects = rows_of(tmp_path, "SELECT object FROM action WHERE what = 'view payloads'")
        assert objects == [("/trace/(erased)",), ("/waiting and 7 more",)]
        progress = VerifiedChain()
        while not progress.is_done:
            await store.query(verify_step, progress, None, NOW)
        assert progress.fault is None
