"""The trailer of a fixed-width file is no row, and a file that is cut off or miscounted sends nothing."""

import json

import pytest
from esb_plugins.formats.fixed import esb_codecs
from support.message_outcomes import fate
from support.open_codecs import cut
from support.plugin_context import FakeServices, make_context, options_of
from support.small_configs import HEAD

from esb import BadPart, DecodeError, OptionError, Part
from esb.expressions import Environment
from esb.testing.harness import open_harness

PLAIN = 'field = [{ name = "sku", width = 4 }, { name = "qty", width = 3, type = "int" }]'
KINDS = """
record.head = { begins = "H", field = [{ name = "title", width = 7 }] }
record.line = { begins = "L", field = [{ name = "sku", width = 4 }, { name = "qty", width = 3, type = "int" }] }
record.end = { begins = "T", field = [{ name = "", width = 1 }, { name = "lines", width = 6, type = "int" }] }
"""
BY_PLACE = "int(source.foot[0].substring(1, 4))"
BY_NAME = "int(source.foot[0].lines)"
LINES = b"L-1 002\nL-2 010\n"
WITH_KINDS = b"Hstock \n" + LINES + b"T000002"


@pytest.fixture
def codec(tmp_path):
    def open_with(layout, foot=1, **options):
        (tmp_path / "a.toml").write_text(layout)
        [fixed] = esb_codecs()
        text = options.get("row_count", "0")
        program = Environment().compile(text)
        expressions = {text: lambda message: program.evaluate({"source": message.source})}
        context = make_context(FakeServices(folder=tmp_path, expressions=expressions))
        with fixed.open(options_of(fixed, layout="a.toml", foot=foot, **options), context) as opened:
            return opened

    return open_with


@pytest.mark.parametrize("end", ["", "\r\n", "\n\n       \n", "\r\n\x1a"])
@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8", ""), ("utf-16", "\r\n"), ("cp037", "")])
def test_the_foot_is_the_last_record_that_is_not_blank(codec, end, encoding, newline):
    fixed = codec(PLAIN, row_count=BY_PLACE, encoding=encoding, lines=bool(newline))
    body = (newline.join(["L-1 002", "L-2 010", "T002   "]) + end).encode(encoding)
    whole = fixed.decode(body)
    parts = list(fixed.parts(cut(body, 6), "rows"))
    assert [part.tree for part in parts] == whole.tree["rows"] == [{"sku": "L-1", "qty": 2}, {"sku": "L-2", "qty": 10}]
    assert parts[0].about == whole.about == {"foot": ["T002   "]}


@pytest.mark.parametrize(
    ("layout", "body", "options"),
    [
        (PLAIN, LINES + b"T002", {"row_count": BY_PLACE}),
        (KINDS, WITH_KINDS, {"row_count": f"{BY_NAME} + 1"}),
        (KINDS, WITH_KINDS, {"row_count": BY_NAME, "counted": ["line"], "short": "pad"}),
        (KINDS, WITH_KINDS, {}),
        (PLAIN, LINES + b"END", {}),
    ],
    ids=["place", "name", "counted", "kind", "word"],
)
def test_a_file_that_is_cut_off_anywhere_is_refused(codec, layout, body, options):
    fixed = codec(layout, **options)
    assert fixed.decode(body).tree["rows"][-1]["qty"] == 10
    for size in range(len(body)):
        with pytest.raises(DecodeError):
            list(fixed.parts([body[:size]], "rows"))


def test_an_invalid_row_is_counted_and_comes_back_without_a_foot(codec):
    fixed = codec(PLAIN, row_count=BY_PLACE)
    assert list(map(type, fixed.parts([b"L-1 00x\nL-2 010\nT002\n"], "rows"))) == [BadPart, Part]
    assert fixed.decode(b"L-1 002,1,M388 line 1: qty\n").tree["rows"] == [{"sku": "L-1", "qty": 2}]


@pytest.mark.parametrize("options", [{"foot": -1}, {"counted": ["line"]}, {"counted": ["x"], "row_count": "1"}])
def test_wrong_options_are_refused(codec, options):
    with pytest.raises(OptionError):
        codec(KINDS, **options)


@pytest.mark.slow
async def test_a_split_sends_rows_only_if_their_count_is_right():
    text = f"""{HEAD}[target.erp]
memory = "erp"
[route.stock]
from = {{ memory = "in" }}
do = [
  {{ read = "fixed", layout = "maps/a.toml", foot = 1, row_count = "{BY_NAME}" }},
  {{ split = "body.rows" }},
  {{ set = {{ "body.of" = "source.foot[0].lines" }} }},
  {{ write = "json" }},
]
to = ["erp"]
"""
    async with open_harness(text, files={"maps/a.toml": KINDS}) as bus:
        for end in (b"", b"T001999\n"):
            sent = await bus.send("stock", LINES * 1000 + end)
            await bus.settled()
            assert "control total" in str(await fate(bus, sent.id))
        await bus.send("stock", LINES + b"T000002\n")
        await bus.settled()
        assert [json.loads(body)["of"] for body in bus.targets["erp"].bodies] == ["2", "2"]
