"""What a step writes has a limit, and a result over it is held before it fills the memory."""

import json
import tracemalloc
from pathlib import Path
from typing import Any

import pytest
from support.open_codecs import json_codec, xml_codec

from esb import CodecMembers, EncodeError, WrittenSize, encode_limited, refuse_large_tree, write_limit
from esb.engine.store.journeys import read_journey
from esb.plugin.registry import load_shipped_plugins
from esb.testing.harness import open_harness
from esb.testing.plugin_checks.codecs import _open, _try_repeated_names
from esb.testing.plugin_checks.findings import Request, Violation
from esb.testing.plugin_checks.trial import ComponentTrial

REGISTRY = load_shipped_plugins()
NAMES = {
    "never": "astm avro copybook csv edifact fixed hl7 protobuf text x12 xlsx zip",
    "fields": "json json_schema jsonl msgpack yaml",
    "items": "form xml",
}
"""The formats by the names that they write."""
LONG = "n" * 100_000
HUGE = {
    "never": {"rows": [{"a": LONG}] * 5000},
    "fields": {"rows": [{LONG: ""}] * 5000},
    "items": {LONG: ["x"] * 5000},
}


def open_sample(name: str, folder: Path) -> tuple[Any, bytes]:
    trial = ComponentTrial(REGISTRY.get("codec", name), REGISTRY, Request(), None)
    trial.new_folder = lambda: folder
    return _open(trial), trial.sample.body


@pytest.mark.parametrize("name", REGISTRY.names("codec"))
def test_each_format_refuses_a_huge_result_before_it_writes_and_writes_one_that_fits(name: str, tmp_path: Path) -> None:
    codec, body = open_sample(name, tmp_path)
    names = CodecMembers.of(codec).written_size.names
    assert name in NAMES[names].split()
    _try_repeated_names(codec)
    tracemalloc.start()
    try:
        with pytest.raises(EncodeError, match="a size of 500MB or more, and the limit is 128MB"):
            encode_limited(codec, HUGE[names])
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()
    decoded = codec.decode(body)
    size = len(codec.encode(decoded.tree, decoded.memory))
    assert len(encode_limited(codec, decoded.tree, decoded.memory, size)) == size
    with pytest.raises(EncodeError, match="the limit is"):
        encode_limited(codec, decoded.tree, decoded.memory, size - 1)


def test_the_check_of_plugins_finds_a_format_that_does_not_declare_its_names() -> None:
    codec = json_codec()
    codec.written_size = WrittenSize()
    with pytest.raises(Violation, match='names="fields"'):
        _try_repeated_names(codec)


@pytest.mark.parametrize("name", ["fixed", "copybook"])
def test_the_padding_of_rows_counts(name: str, tmp_path: Path) -> None:
    with pytest.raises(EncodeError, match="the limit is"):
        refuse_large_tree(open_sample(name, tmp_path)[0], {"rows": [{}] * 1000}, 4000)


def test_one_large_item_is_neither_taken_for_all_nor_missed() -> None:
    small = [{"a": "x"}] * 5000
    refuse_large_tree(json_codec(), [{"a": LONG * 10}, *small])
    with pytest.raises(EncodeError, match="500MB"):
        refuse_large_tree(xml_codec(), {"r": [small[0], HUGE["items"], *small]})


@pytest.mark.parametrize("names", ["fields", "items"])
def test_a_huge_tree_of_a_small_message_is_refused_too(names: str) -> None:
    with pytest.raises(EncodeError, match="500MB"):
        refuse_large_tree(json_codec() if names == "fields" else xml_codec(), HUGE[names], received=b"{}")


@pytest.mark.parametrize("tree", [[{"a": LONG}] * 5000, {"a": {"b": [[LONG] * 50] * 100}}, [{"a": [LONG] * 5000}]])
def test_the_short_estimate_of_a_small_message_finds_a_list_at_each_level(tree: Any) -> None:
    with pytest.raises(EncodeError, match="MB or more"):
        refuse_large_tree(json_codec(), tree, received=b"{}")


def test_a_large_message_may_have_a_larger_result() -> None:
    assert (write_limit(b"{}"), write_limit(bytes(20_000_000))) == (128_000_000, 200_000_000)


CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[map.all]
rows = { each = "body.rows", map = "row" }
[map.row]
text = "body.text"
[route.r]
from = { memory = "in" }
do = [{ read = "json" }, STEPS]
to = ["out"]
"""
WRITE = '{ write = "json" }'
REPEAT = '{ map = "all" }'
ROWS = json.dumps({"text": LONG * 10, "rows": [{"n": 1}] * 200})


async def outcome(steps: str, body: str = ROWS, config: str = CONFIG, **files: str) -> tuple[str, list[bytes]]:
    """Returns the reason of the message, and what its target got."""
    async with open_harness(
        config.replace("STEPS", steps), files={f"maps/{n}.xsl": t for n, t in files.items()}
    ) as bus:
        accepted = await bus.send("r", body)
        await bus.settled()
        message = (await bus.bus.store.query(read_journey, accepted.id)).message
        return message.reason, bus.targets["out"].bodies


@pytest.mark.slow
@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize(
    "steps",
    [
        f"{REPEAT}, {WRITE}",
        """{ set = { "body.rows" = "body.rows.map(r, body.text)" } }""",
        f"""{REPEAT}, {{ set = {{ "body.all" = "toJson(body)" }} }}, {WRITE}""",
        f"""{REPEAT}, {{ set = {{ "body.all" = "toXml({{'a': body}})" }} }}, {WRITE}""",
        f"""{REPEAT}, {{ split = "rows" }}, {WRITE}""",
        """{ template = "text", text = "{each body.rows}{body.text}{end}" }""",
    ],
    ids=["write", "no write", "toJson", "toXml", "split of a tree", "template"],
)
async def test_a_step_that_multiplies_its_input_holds_the_message(steps: str) -> None:
    reason, bodies = await outcome(steps)
    assert "MB or more, and the limit is 128MB" in reason
    assert bodies == []


async def test_fields_that_a_write_leaves_out_do_not_count() -> None:
    body = json.dumps({"rows": [{"n": 1, "q" * 100: None}] * 100})
    assert "limit is 2,000 bytes" in (await outcome('{ write = "jsonl", max_size = "2kB" }', body))[0]
    for option in ("omit_empty = true", 'nulls = "omit"'):
        assert (await outcome(f'{{ write = "jsonl", max_size = "2kB", {option} }}', body))[1] == [b'{"n":1}\n' * 100]


async def test_a_map_of_all_pairs_is_held(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.config.maps.scopes._MAX_REPEATED_ITEMS", 100)
    pairs = CONFIG.replace('text = "body.text"', 'all = { each = "body.rows", map = "one" }\n[map.one]\nn = "item.n"')
    assert "makes over 100 items" in (await outcome(f"{REPEAT}, {WRITE}", ROWS, pairs))[0]
    nested = json.dumps({"rows": [{"rows": [{"n": 1}] * 20}] * 20})
    assert (await outcome(f"{REPEAT}, {WRITE}", nested, pairs.replace('all = { each = "body', 'all = { each = "item')))[
        1
    ]


async def test_the_result_of_a_stylesheet_has_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.message.bodies.written_size.MAX_WRITTEN_BYTES", 1000)
    sheet = """<xsl:stylesheet version="1.0" xmlns:xsl="http://www.w3.org/1999/XSL/Transform"><xsl:template match="/">
    <all><xsl:for-each select="//rows"><xsl:copy-of select="/*"/></xsl:for-each></all></xsl:template></xsl:stylesheet>"""
    steps = '{ write = "xml", root = "r" }, { xslt = "maps/all.xsl" }'
    assert "the limit is" in (await outcome(steps, json.dumps({"rows": [1] * 20}), all=sheet))[0]
