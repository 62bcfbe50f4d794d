"""A response with two meanings is held with a hint, and that remedy decides."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.held_items import found
from support.http_peer import answer, peer
from support.small_configs import registry

from esb.config.loader import load
from esb.testing.harness import open_config_harness, write_config

HEAD = 'esb = 2\ndefaults.owner = "a"\ntarget.out.memory = "out"\n'
SENDS = HEAD + 'route.r = { from = { memory = "r" }, do = [{ read = "json" }], to = ["api"] }\n[target.api]\n'
ASKS = SENDS.replace('}], to = ["api"]', '}, { enrich = "api", with = "1", into = "body.a" }], to = ["out"]')
RESPONDS = SENDS.replace(
    '["api"] }', '[{ target = "api", response = "route:b" }] }\nroute.b = { from.route = true, to = ["out"] }'
)
POST, PUT = 'http = "POST URL/orders"\n', 'http = "PUT URL/orders/{body.id}"\nredirects = true\n'
QUESTION = """ask_first = { target = "find", after = "1s", arrived = "has(reply.id)", not_arrived = 'reply.gone' }
[target.find]
http = "GET URL/orders/{body.id}"
"""


def document(status: int, **fields: Any) -> bytes:
    return answer(status, json.dumps(fields), content_type="application/json")


async def reasons(folder: Path, text: str, script: list[bytes]) -> str:
    """The reasons of all that is held after one message."""
    async with peer(*script) as there:
        config = load(write_config(folder, text.replace("URL", there.url("")), {}), registry())
        real = [name for name in config.targets if name != "out"]
        async with open_config_harness(config, registry(), folder, real=real) as bus:
            await bus.send("r", b'{"id": 1}')
            assert await bus.run_until_done(600)
            query = (
                "SELECT reason FROM message WHERE state = 'quarantined' "
                "UNION ALL SELECT error FROM delivery WHERE state IN ('dead', 'parked')"
            )
            return await bus.bus.store.query(lambda db: "\n".join(reason for (reason,) in db.execute(query)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "script", "hint", "remedy"),
    [
        pytest.param(
            SENDS + POST + 'ok = "has(reply.id)"',
            [document(409, id=7)],
            "only to 2xx",
            ('"has(', '"status == 409 && has('),
            id="ok",
        ),
        pytest.param(
            SENDS + POST + 'ok = "status == 400"\nbatch = { count = 1, each = "!(i in reply.failed)" }',
            [document(400, failed=[])],
            "only to 2xx",
            ('"!(i', '"status == 400 && !(i'),
            id="each",
        ),
        pytest.param(
            SENDS + POST + QUESTION,
            [answer(504), document(404, gone=True)],
            "only to 2xx",
            ("reply.gone", "status == 404"),
            id="ask_first",
        ),
        pytest.param(
            SENDS + PUT + '[retry.patient]\nunknown.as = "park"',
            [answer(302, location="/orders")],
            '302 = "delivered"',
            ("redirects = true", 'classes = { 302 = "delivered" }'),
            id="302 to a PUT",
        ),
        pytest.param(
            SENDS + POST + "redirects = true",
            [answer(302, location="/orders")],
            '302 = "delivered"',
            ("redirects = true", 'classes = { 302 = "delivered" }'),
            id="302 back to the form",
        ),
        pytest.param(
            SENDS + POST + 'redirects = true\nok = "status == 200"',
            [answer(302, location="/thanks"), answer(200, "Thanks", content_type="text/html")],
            "recognises the result",
            ("status == 200", "reply.contains('Thanks')"),
            id="302 to a web page",
        ),
        pytest.param(
            ASKS + 'http = "GET URL/list"',
            [document(200, items=[1], hasMore=True)],
            "partial = true",
            ('/list"', '/list"\npartial = true'),
            id="further page",
        ),
        pytest.param(
            ASKS.replace('with = "1"', 'with = "1", items = "body.items", next = "body.link"')
            + 'http = "GET URL/list"',
            [document(200, items=[1], hasMore=True)],
            "partial = true",
            ('/list"', '/list"\npartial = true'),
            id="further page that next does not find",
        ),
        pytest.param(
            RESPONDS + 'http = "GET URL/a"\nok = "status == 404"',
            [answer(404)],
            "source.status",
            ("from.route = true,", """from.route = true, do = [{ keep = "source.status == 200", reason = "none" }],"""),
            id="not found",
        ),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_a_response_with_two_meanings_is_held_with_a_hint(
    tmp_path: Path, text: str, script: list[bytes], hint: str, remedy: tuple[str, str]
) -> None:
    for name in ("before", "after"):
        (tmp_path / name).mkdir()
    assert hint in await reasons(tmp_path / "before", text, script)
    assert hint not in await reasons(tmp_path / "after", text.replace(*remedy), script)


@pytest.mark.slow
@pytest.mark.parametrize(("ok", "status"), [("has(reply.id)", 409), ("!has(reply.error)", 400)])
async def test_a_refusal_for_which_ok_is_not_meant_gets_no_hint(tmp_path: Path, ok: str, status: int) -> None:
    assert "2xx" not in await reasons(tmp_path, f'{SENDS}{POST}ok = "{ok}"', [document(status, message="closed")])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "cause"),
    [(answer(200, "", content_encoding="gzip"), "zero bytes"), (answer(200, "1" * 2000), "max_reply")],
)
async def test_a_step_names_the_reason_why_a_response_is_incomplete(
    tmp_path: Path, response: bytes, cause: str
) -> None:
    async with peer(response) as there:
        text = f'{ASKS}http = "GET {there.url()}"\nmax_reply = "1kB"'
        config = load(write_config(tmp_path, text, {}), registry())
        async with open_config_harness(config, registry(), tmp_path, real=["api"]) as bus:
            await bus.send("r", b"{}")
            assert await bus.run_until_done(600)
            [held] = await found(bus.bus.store, "quarantine")
            assert cause in held.reason
