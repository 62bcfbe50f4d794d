"""`batch = { as = FORMAT }`: a codec writes the bodies of a batch between a head and a foot."""

from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct

from esb import Component, Decoded, EncodeError, Envelope, Unavailable, hook
from esb.config.loader import load_with_problems
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness, write_config

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
concurrency = 1
do = [{ write = "sack", foot = "END" }]
batch = { count = 3, wait = "2s", as = "sack" }
[route.r]
from = { memory = "in" }
do = [{ read = "sack" }]
to = ["erp"]
"""


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    format: str
    foot: str = "FOOT"


class Sack:
    media_type = "text/x-sack"

    def __init__(self, options: Options) -> None:
        self._foot = options.foot

    def decode(self, body: bytes) -> Decoded:
        return Decoded({"text": body.decode()})

    decode_part = decode

    def parts(self, chunks: Any, path: str) -> Any:
        return ()

    def encode(self, tree: Any, memory: Any = None) -> bytes:
        return tree["text"].encode()

    def join(self, bodies: Sequence[bytes], envelope: Envelope) -> bytes:
        if b"bad" in bodies:
            raise EncodeError("a bad body")
        return f"{envelope.id} {envelope.created}|{b'|'.join(bodies).decode()}|{self._foot} {len(bodies)}".encode()


class Plugin:
    @hook
    def esb_codecs(self) -> list[Component[Any]]:
        return [
            Component(
                kind="codec", name="sack", about="Texts", options=Options, main="format", joins=True,
                open=lambda options, context: nullcontext(Sack(options)), example='do = [{ read = "sack" }]',
            )
        ]  # fmt: skip


@pytest.mark.slow
async def test_a_batch_goes_out_in_one_envelope_with_the_same_bytes_on_every_attempt() -> None:
    async with open_harness(CONFIG, plugins=[Plugin()]) as bus:
        bus.targets["erp"].answer(Unavailable("away"))
        for text in "abc":
            await bus.send("r", text)
        await bus.advance(120)
        first, second = bus.targets["erp"].received
        assert first.body == second.body
        assert first.body.endswith(b"|a|b|c|END 3")


async def test_a_body_that_fits_into_no_envelope_holds_up_no_other() -> None:
    async with open_harness(CONFIG, plugins=[Plugin()]) as bus:
        for text in ("bad", "b", "c"):
            await bus.send("r", text)
        await bus.advance(10)
        assert [call.body.partition(b"|")[2] for call in bus.targets["erp"].received] == [b"b|c|END 2"]
        books = await bus.bus.store.query(check_accounting_now)
        assert next(item for item in books.sums if item.book == "deliveries").entries["dead"] == 1


def test_a_format_without_envelopes_is_refused(tmp_path: Path) -> None:
    file = write_config(tmp_path, CONFIG.replace('as = "sack"', 'as = "xml"'), {})
    _, (problem,) = load_with_problems(file, load_plugins(extra=[Plugin()]), {})
    assert (problem.code, problem.line) == ("E112", 9)
    assert "sack" in problem.hint


async def test_a_batch_is_one_file_that_has_the_name_of_its_first_message(tmp_path: Path) -> None:
    text = CONFIG.replace('memory = "erp"', 'file = "out"\nname = "sack-{message.id}.txt"')
    async with open_harness(text, plugins=[Plugin()], folder=tmp_path, real=["erp"]) as bus:
        ids = [(await bus.send("r", letter)).id for letter in "abcdef"]
        await bus.advance(5)
    files = {file.name: file.read_text().partition("|")[2] for file in (tmp_path / "out").glob("sack-*")}
    assert files == {f"sack-{ids[0]}.txt": "a|b|c|END 3", f"sack-{ids[3]}.txt": "d|e|f|END 3"}
