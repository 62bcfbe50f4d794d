"""The key of a route's `order_by` is a value of a message: it is encrypted, and erased."""

from pathlib import Path

import pytest
from support.encryption import NEW_KEY, OLD_KEY, encrypting
from support.ordered_routes import HEAD, KEY, Systems, admin, check_ended, route, send
from support.subject_bus import call, files_with, open_subject_bus


@pytest.mark.slow
async def test_a_line_outlasts_a_new_store_key_and_its_key_is_in_no_file(tmp_path: Path) -> None:
    for keys, name in (((OLD_KEY,), "Qzann1"), ((NEW_KEY, OLD_KEY), "Qzann2")):
        async with open_subject_bus(tmp_path, encrypting(HEAD + route(), tmp_path, *keys), {}) as bus:
            systems = Systems(bus, refused=("Qzann1",))
            await send(bus, name)
            await bus.settled()
            assert (systems.calls, files_with(tmp_path / "var", "Qzann")) == ([], [])
            if name == "Qzann2":
                await admin(bus, "/held/{kind}/discard", kind="dead", all=True)
                assert systems.calls == ["Qzann2"]


@pytest.mark.slow
@pytest.mark.parametrize("keys", [KEY, 'order_by = "all"'])
async def test_an_erasure_removes_the_key_and_frees_the_line(tmp_path: Path, keys: str) -> None:
    async with open_subject_bus(tmp_path, HEAD + route(keys=keys + '\nkeys = { who = "{body.key}" }'), {}) as bus:
        systems = Systems(bus, refused=("Qzann1",))
        await send(bus, "Qzann1", "b1", "Qzann2")
        await bus.settled()
        await call(bus, "erase", subject="who=Qzann", reason="asked")
        await bus.settled()
        assert (systems.calls, files_with(tmp_path / "var", "Qzann")) == (["b1"], [])
        await check_ended(bus)
