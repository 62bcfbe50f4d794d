"""Messages that version 0.4.0 has stored in the middle of a route are released without a second write."""

import asyncio
import json
import sys
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.bus_process import ESB, BusProcess
from support.http_peer import answer, peer
from support.releases import unpack_source
from support.waiting import until

from esb.cli import esb
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, connect_read_only

pytestmark = pytest.mark.slow

OLD_MAIN = """
import os, esb.cli
assert esb.cli.__file__.startswith(os.environ["PYTHONPATH"])
esb.cli.main()
"""
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[retry.patient]
unknown = { as = "transient" }
[target.create]
http = "POST CREATE"
[target.confirm]
http = "POST CONFIRM"
[target.late]
http = "POST LATE"
PAUSED
[target.out]
file = "out"
[route.direct]
from = { file = "direct", settled = "10ms" }
do = [{ read = "json" }, WRITE, { enrich = "confirm", with = "{local.order.id}", into = "local.done" }]
to = ["out"]
[route.waiting]
from = { file = "waiting", settled = "10ms" }
do = [{ read = "json" }, WRITE, { enrich = "late", with = "{local.order.id}", into = "local.done" }]
to = ["out"]
[route.saga]
from = { file = "saga", settled = "10ms" }
do = [{ read = "json" }, { saga = [{ ask = "create" }, { ask = "late", with = "{local.s.create.id}" }], into = "local.s" }]
to = ["out"]
[route.calling]
from = { file = "calling", settled = "10ms" }
do = [{ read = "json" }, { enrich = "route:called", with = "{body}", into = "local.done" }]
to = ["out"]
[route.called]
from = { route = true }
do = [{ read = "json" }, WRITE, { enrich = "confirm", with = "{local.order.id}", into = "local.done" }, { reply = "yes" }]
""".replace("WRITE", '{ enrich = "create", with = "{body.ref} {uuid()}", into = "local.order" }')
ROUTES = ("direct", "waiting", "saga", "calling")
OK, REFUSED = answer(200, '{"id": 7}', content_type="application/json"), answer(422)


def held(folder: Path) -> dict[str, str]:
    """The ids of the quarantined messages, by route."""
    with closing(connect_read_only(folder / "var" / DATABASE_NAME)) as db:
        return dict(db.execute("SELECT route, uid FROM message WHERE state = 'quarantined'"))


async def typed(folder: Path, *words: str) -> tuple[int, str]:
    result = await asyncio.to_thread(CliRunner().invoke, esb, [*words, "-f", str(folder / "routes.toml")])
    return result.exit_code, result.output


async def test_a_message_of_the_last_release_goes_on_without_a_second_write(tmp_path: Path) -> None:
    source, folder = unpack_source("fb63c12d", tmp_path), tmp_path / "bus"
    for route in ROUTES:
        (folder / route).mkdir(parents=True)
        (folder / route / "order.json").write_text(json.dumps({"ref": route}))
    answers = REFUSED, REFUSED, OK, OK
    async with peer(*[OK] * 9) as create, peer(*answers) as confirm, peer(*answers) as late:
        text = CONFIG.replace("CREATE", create.url()).replace("CONFIRM", confirm.url()).replace("LATE", late.url())
        (folder / "routes.toml").write_text(text.replace("PAUSED", 'paused = "until the upgrade"'))
        old = BusProcess(folder, [sys.executable, "-c", OLD_MAIN, "run"], {"PYTHONPATH": str(source)})
        async with old.running():
            await until(lambda: len(create.seen) == 4 and len(confirm.seen) == 2)
            await until(lambda: {"direct", "calling"} <= set(held(folder)))
            await asyncio.to_thread(old.stop)
        (folder / "routes.toml").write_text(text.replace("PAUSED", ""))
        async with BusProcess(folder, [*ESB, "run"]).running():
            await until(lambda: len(late.seen) == 2)
            await until(lambda: set(ROUTES) <= set(held(folder)))
            uid = held(folder)["direct"]
        (folder / "corrected.json").write_text('{"ref": "other"}')
        await typed(folder, "held", "edit", uid, str(folder / "corrected.json"))
        assert (
            f"done, and would now be different: create {uid}.create.2000"
            in (await typed(folder, "held", "show", uid))[1]
        )
        code, output = await typed(folder, "held", "release", "--kind", "quarantine", "--all")
        assert (code, "1 not released. A request" in output) == (1, True), output
        assert "add --keep-answers. To send the new request, add --send-changed" in output
        assert (await typed(folder, "held", "release", uid, "--keep-answers"))[0] == 0
        async with BusProcess(folder, [*ESB, "run"]).running():
            await until(lambda: len([*(folder / "out").glob("[!.]*")]) == 4)
            assert held(folder) == {}
        assert (len(create.seen), len(confirm.seen), len(late.seen)) == (4, 4, 4)
