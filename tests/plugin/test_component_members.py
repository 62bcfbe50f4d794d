"""Attributes that plugins of users and the bus use of each other without a type in `esb`: their names stay."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import nullcontext
from typing import Any

from msgspec import Struct

from esb import Component, Context, Decoded, DecodeError, Message, Part, hook
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[decision.terms]
csv = "terms.csv"
when = { country = "body.country" }
[route.lines]
from = { memory = "lines" }
do = [{ read = "lines" }, { write = "lines" }]
to = ["out"]
[route.parts]
from = { memory = "parts" }
do = [{ read = "lines" }, { split = "rows" }]
to = ["out"]
[route.inspect]
from = { memory = "inspect" }
do = [{ read = "json" }, { inspect = "terms" }, { write = "json" }]
to = ["out"]
"""
FILES = {
    "lookups/terms.csv": "country,days\nDE,30\n*,10\n",
    "contracts/order@1.toml": '[field]\nname = { class = "pii" }\n',
}


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    main: str


class Lines:
    """Reads lines with any ends and writes them with LF. `keeps`: the original bytes may not be sent instead. `whole`:
    the last line is checked before the first one is used."""

    media_type = "text/plain"
    whole = True

    def keeps(self, read: object) -> bool:
        return False

    def decode(self, body: bytes) -> Decoded:
        return Decoded({"rows": body.decode().splitlines()})

    def decode_part(self, raw: bytes) -> Decoded:
        return Decoded(raw.decode())

    def encode(self, tree: Any, memory: Any = None) -> bytes:
        return "\n".join(tree["rows"]).encode()

    def parts(self, chunks: Iterable[bytes], path: str) -> Iterator[Part]:
        *lines, end = b"".join(chunks).decode().splitlines()
        for line in lines:
            yield Part(tree=line, raw=line.encode())
        if end != "end":
            raise DecodeError("the last line is not end")


class Inspect:
    """Adds what a plugin can read of a decision table and of a contract."""

    def __init__(self, name: str, context: Context) -> None:
        self._decision = context.decision(name)
        self._contract = context.contract("order@1")

    def apply(self, message: Message) -> Sequence[Message]:
        rule = next(self._decision.matching_rules(message))
        return (message.with_(body={"row": rule.gives, "secret": sorted(self._contract.secret)}, changed=True),)


class Plugin:
    @hook
    def esb_codecs(self) -> list[Component[Any]]:
        return [
            Component(
                kind="codec", name="lines", about="Lines.", options=Options, main="main",
                open=lambda options, context: nullcontext(Lines()), example='do = [{ read = "lines" }]',
            )
        ]  # fmt: skip

    @hook
    def esb_steps(self) -> list[Component[Any]]:
        return [
            Component(
                kind="step", name="inspect", about="Inspects.", options=Options, main="main",
                open=lambda options, context: nullcontext(Inspect(options.main, context)),
                example='do = [{ inspect = "terms" }]',
            )
        ]  # fmt: skip


async def test_a_codec_decides_with_keeps_whether_the_original_bytes_are_sent() -> None:
    async with open_harness(CONFIG, files=FILES, plugins=[Plugin()]) as bus:
        await bus.send("lines", "a\r\nb")
        await bus.settled()
        assert bus.targets["out"].bodies == [b"a\nb"]


async def test_a_codec_with_whole_is_read_to_its_end_before_the_first_part_is_sent() -> None:
    async with open_harness(CONFIG, files=FILES, plugins=[Plugin()]) as bus:
        await bus.send("parts", "a\nb\nend")
        await bus.send("parts", "c\nd")
        await bus.settled()
        assert sorted(bus.targets["out"].bodies) == [b"a", b"b"]


async def test_a_step_reads_the_rows_of_decision_tables_and_the_hidden_fields_of_contracts() -> None:
    async with open_harness(CONFIG, files=FILES, plugins=[Plugin()]) as bus:
        await bus.send("inspect", '{"country": "DE"}')
        await bus.settled()
        assert bus.targets["out"].bodies == [b'{"row":{"days":"30"},"secret":["name"]}']
