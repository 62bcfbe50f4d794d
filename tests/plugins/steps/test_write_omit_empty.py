"""`omit_empty` leaves out what has no value, at every level and in every format of trees."""

import pytest
from support.written_bodies import written

from esb.errors import ConfigError

FULL = '{"a": 0, "b": null, "c": " ", "d": {"e": [], "f": {"g": ""}}, "h": [false, "", {}], "i": {"j": "x", "k": ""}}'
BARE = '{"a": 0, "h": [false], "i": {"j": "x"}}'


@pytest.mark.slow
@pytest.mark.parametrize(
    "write", ['"json"', '"jsonl"', '"xml", root = "R"', '"yaml"', '"msgpack"', '"form", nested = "brackets"']
)
async def test_the_result_is_that_of_a_body_without_empty_values(write: str) -> None:
    [sent] = await written(FULL, f'{{ read = "json" }}, {{ write = {write}, omit_empty = true }}')
    [wanted] = await written(BARE.replace(" ", ""), f'{{ read = "json" }}, {{ write = {write} }}')
    assert sent == wanted


@pytest.mark.parametrize(
    ("body", "wanted"),
    [('<R><!--c--><A x=""/><B id="7"/><C><D> </D></C></R>', '<R><!--c--><B id="7"/></R>'), ("<R><A/></R>", "<R/>")],
)
async def test_xml_keeps_its_root_and_elements_with_attributes(body: str, wanted: str) -> None:
    assert await written(body, '{ read = "xml" }, { write = "xml", omit_empty = true }') == [wanted.encode()]


async def test_a_line_break_does_not_make_an_element_with_attributes_empty() -> None:
    steps = '{ read = "xml" }, { write = "xml", omit_empty = true }'
    [sent] = await written('<R><B id="7">\n  </B><C>\n</C></R>', steps)
    assert sent.replace(b"\n", b"") in (b'<R><B id="7"/></R>', b'<R><B id="7">  </B></R>')


async def test_empty_rows_of_json_lines_do_not_become_one_row() -> None:
    steps = '{ read = "json" }, { write = "jsonl", omit_empty = true }'
    assert await written('{"rows": [{"a": null}]}', steps) == await written('{"rows": []}', steps) == [b""]


async def test_a_format_with_positions_refuses_the_option() -> None:
    with pytest.raises(ConfigError, match="holds the place"):
        await written(FULL, '{ read = "json" }, { write = "csv", omit_empty = true }')
