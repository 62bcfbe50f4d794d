"""A codec that only has `decode` and `encode` is split from its tree."""

from contextlib import nullcontext
from typing import Any

import pytest
from msgspec import Struct

from esb import Codec, Component, Decoded, hook
from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
target.erp.memory = "erp"
[route.r]
from = { memory = "in" }
do = [{ read = "words" }, { split = "body.words", once = "{body.word}" }, { write = "json" }]
to = ["erp"]
"""


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    format: str


class Words:
    media_type = "text/plain"

    def decode(self, body: bytes) -> Decoded:
        return Decoded({"words": [{"word": word} for word in body.decode().split()]})

    def encode(self, tree: Any, memory: Any = None) -> bytes:
        return " ".join(item["word"] for item in tree["words"]).encode()


class WordsOfProtocol(Words, Codec):
    """It inherits the empty `parts` of the protocol."""


class Plugin:
    def __init__(self, codec: Words, traits: list[Any]) -> None:
        self._codec = codec
        self._traits = traits

    @hook
    def esb_codecs(self) -> list[Component[Any]]:
        component = Component(
            kind="codec",
            name="words",
            about="Words",
            options=Options,
            main="format",
            open=lambda options, context: nullcontext(self._codec),
            example='do = [{ read = "words" }]',
            traits=lambda options: self._traits,
        )
        return [component]


@pytest.mark.parametrize("count", [0, 2])
@pytest.mark.parametrize(("codec", "traits"), [(Words(), []), (WordsOfProtocol(), []), (Words(), ["record"])])
async def test_the_parts_come_from_the_tree(codec: Words, traits: list[Any], count: int) -> None:
    async with open_harness(CONFIG, plugins=[Plugin(codec, traits)]) as bus:
        await bus.send("r", b"one two " * count)
        await bus.settled()
        assert sorted(bus.targets["erp"].bodies) == [b'{"word":"one"}', b'{"word":"two"}'][:count]
