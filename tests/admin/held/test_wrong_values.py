"""The editor finds the place that an error is about, or none."""

import pytest

from esb.admin.held.wrong_values import find_wrong_value

NO_INTEGER = '"x" is not an integer'


@pytest.mark.parametrize(
    ("marked", "place", "problem"),
    [
        ('{"a": 7, "n": «7»}', "body.n", "is too small"),
        ('{"items": [{"n": -1}, {"m": [], "n": «-1»}], "n": -1}', "body.items[1].n", "is too small"),
        ('{"a": {"n": «null»}, "n": null}', "map.m.q", "map.m.q: body.a.n has no value. Write default(body.b, ...)"),
        ('{"zip": "«»"}', "", "a case needs body.zip, which has no value"),
        ('{"x": 1, "note": "an x", "n": "«x»"}', "", NO_INTEGER),
        ('[{"n": "1"}, {"n": "«x»"}, {"n": "x"}]', "", NO_INTEGER),
        ('{"sku": "x", "n": "x"}', "", NO_INTEGER),
        ('{"n": "«\\u00e4\\"»"}', "", '"ä\\"" is not an integer'),
        ('{"items": [{"n": 1}, {«»}]}', "body.items[1].n", "is missing"),
        ('{"a b": {"n": «1»}, "n": 1}', 'body["a b"].n', "is too small"),
        ("<o><l><n>1</n></l><!-- <l> --><l><n>«1»</n></l></o>", "body.o.l[1].n", "is too small"),
        ("<p:o><p:x>1</p:x><p:n>«x»</p:n></p:o>", "", NO_INTEGER),
        ('<o n="«1»"><n>1</n></o>', 'body.o["@n"]', "is too small"),
        ("<o><n>«a&amp;b»</n></o>", "", '"a&b" is not an integer'),
        ("<o><x/><n><![CDATA[«x»]]></n></o>", "", NO_INTEGER),
        ("<o>«<n/>»</o>", "body.o.n", "has no value"),
        ("<o><l><n>1</n></l><l>«»<m/></l></o>", "body.o.l[1].n", "is missing"),
        ('{"lines": [{"n": 1}, {«»"m": 1}]}', "line.n", "line.n is missing"),
        ("<o><l><n>1</n></l><l><n>«»</n></l></o>", "map.m.q", "map.m.q: item.n has no value"),
        ('{"a": [{"n": 1}, {}], "b": [{"n": 1}, {}]}', "line.n", "line.n is missing"),
        ('{"n": null}', "header.n", "header.n is missing"),
        ("a;«x»", "", NO_INTEGER),
        ("x;x", "", NO_INTEGER),
    ],
)
def test_the_place_is_found_if_one_field_fits(marked: str, place: str, problem: str) -> None:
    text = marked.replace("«", "").replace("»", "")
    found = find_wrong_value(text, place, problem)
    assert (f"{text[: found.start]}«{text[found.start : found.end]}»{text[found.end :]}" if found else text) == marked


def test_an_unreadable_text_opens_at_its_line_and_column_as_a_browser_counts() -> None:
    found = find_wrong_value('{"a": "😀",\r\n "b": x}', "body.b", "not JSON (line 2 column 7)", is_unreadable=True)
    assert found is not None
    assert (found.line, found.selection) == (2, (18, 18))
