"""A change of one field leaves the spelling of all others."""

import pytest
from esb_plugins.formats.json import JsonCodec, Options

from esb.testing.harness import open_harness

OTHERS = (
    rb'"M\u00fcller":"\u00E4\/\ud83d\ude00\"","n":[1e2,100,1.0E-2,-0.0,1.50],"t":["\u0041","A"],"o":{"\u0061":null}'
)


def test_texts_names_and_numbers_keep_their_spelling() -> None:
    codec = JsonCodec(Options())
    decoded = codec.decode(b'{"gone":"\\u0041","a":1e2,%b}' % OTHERS)
    tree = {key: value for key, value in decoded.tree.items() if key != "gone"} | {"a": "ä", "new": 100}
    assert codec.encode(tree, decoded.memory) == '{"a":"ä",%b,"new":100}'.encode() % OTHERS


@pytest.mark.parametrize(
    ("steps", "body"), [("", b'{"a":1,%b}'), ('{ split = "body.rows" },', b'{"rows":[{"a":1,%b}]}')]
)
async def test_the_spelling_passes_set_and_split(steps: str, body: bytes) -> None:
    config = f"""esb = 2
[defaults]
owner = "a@example.org"
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {steps} {{ set = {{ "body.a" = "2" }} }}, {{ write = "json" }}]
to = ["out"]
[target.out]
file = "out"
"""
    async with open_harness(config) as bus:
        await bus.send("r", body % OTHERS)
        await bus.advance(1)
        assert bus.targets["out"].bodies == [b'{"a":2,%b}' % OTHERS]
