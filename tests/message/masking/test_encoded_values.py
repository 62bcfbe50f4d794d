"""A hidden value is found in each encoding: in its field, and where another text repeats it."""

import base64
import gzip
import html
import json
import quopri
from urllib.parse import quote, quote_plus

import pytest

from esb.message.masking import Mask, searchable_text
from esb.redaction import shown

NAME = "Jörg O'Samsa & Söhne"
MASK = Mask(["name"])
DOCUMENT = json.dumps({"name": NAME}, ensure_ascii=False)


def in_base64(data: str | bytes) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


@pytest.mark.parametrize(
    "spelling",
    [
        NAME.upper(), quote(NAME), quote(NAME).lower(), quote(quote(NAME)), quote_plus(NAME),
        quote(NAME, encoding="latin-1"), json.dumps(NAME)[1:-1], json.dumps(json.dumps(NAME)[1:-1])[1:-1],
        html.escape(NAME), NAME.encode("ascii", "xmlcharrefreplace").decode(), NAME.replace("'", "''"),
        repr(NAME.encode())[2:-1], quopri.encodestring(NAME.encode()).decode(), in_base64(NAME),
        in_base64(f"to: {NAME}"), f"/for/{in_base64(NAME)}", in_base64(gzip.compress(NAME.encode(), mtime=0)),
        base64.encodebytes(f"{'x ' * 25}{NAME}".encode()).decode().strip(),
    ],
)  # fmt: skip
def test_a_known_value_is_hidden_in_each_spelling(spelling: str) -> None:
    assert MASK.with_values_of({"name": NAME}).values(f"100%25 for <{spelling}>, sorry") == "100%25 for <***>, sorry"


def test_the_beginning_of_a_value_that_an_error_has_cut_is_hidden() -> None:
    long = f"{NAME}, Charlottenstraße 7, Prague"
    assert MASK.with_values_of({"name": long}).values(f"it is {shown(long)}") == 'it is "***..."'


def test_a_short_value_is_hidden_as_a_word_and_not_within_one() -> None:
    known = MASK.with_values_of({"name": ["Ann", None, True, "x"]})
    assert known.values("Anna, ann_7.pdf, x, None, True") == "Anna, ***_7.pdf, x, None, True"


def test_a_long_value_is_hidden_to_its_end() -> None:
    scan = in_base64(bytes(range(256)) * 60)
    assert MASK.with_values_of(json.dumps({"name": scan})).body(json.dumps({"copy": scan})) == '{"copy": "***"}'


def test_one_of_many_values_is_found() -> None:
    known = MASK.with_values_of([{"name": f"{number}-Samsa"} for number in range(1000)])
    assert known.values("no 731-samsa, no 7a1-samsa") == "no ***, no 7a1-samsa"


@pytest.mark.parametrize(
    ("body", "masked"),
    [
        ("a=1&user%5Bname%5D=Samsa,+Grete&b=2", "a=1&user%5Bname%5D=***&b=2"),
        ("name: Grete Samsa\nb:\n  - name: |\n      Grete\n      Samsa\n    c: 1\n", "name: ***\nb:\n  - name: ***\n    c: 1\n"),
        (json.dumps({"inner": '{"name": "Grete Samsa"}'}), json.dumps({"inner": '{"name": "***"}'})),
        ("<a>&lt;name&gt;Grete Samsa&lt;/name&gt;</a>", "<a>&lt;name&gt;***&lt;/name&gt;</a>"),
        (json.dumps({"data": in_base64(DOCUMENT), "b": in_base64("nothing hidden")}), json.dumps({"data": "***", "b": in_base64("nothing hidden")})),
    ],
    ids=["form", "yaml", "json in json", "xml in xml", "base64"],
)  # fmt: skip
def test_a_hidden_field_is_masked_in_each_kind_of_document(body: str, masked: str) -> None:
    assert MASK.body(body) == masked


def test_a_very_long_cell_does_not_end_the_masking_of_rows() -> None:
    assert MASK.body(f"id,name\n1,{'x' * 140_000}\n2,Samsa\n").endswith("***\n2,***\n")


@pytest.mark.parametrize("end", ["\r\n--B--\r\n", ""], ids=["whole", "cut"])
def test_a_secret_part_of_a_form_is_masked_in_all_its_lines(end: str) -> None:
    head = '--B\r\nContent-Disposition: form-data; name="{}"\r\n\r\n'
    form = head.format("user") + "ann\r\n" + head.format("password")
    assert Mask().body(f"{form}one\r\n--two{end}") == f"{form}***{end}"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "cp1252", "utf-16", "utf-16-be", "utf-32"])
def test_a_body_is_searched_in_its_encoding_and_unpacked(encoding: str) -> None:
    body = DOCUMENT.encode(encoding)
    assert searchable_text(body) == searchable_text(gzip.compress(body, mtime=0)) == DOCUMENT


def test_a_masked_text_keeps_its_pseudonyms_when_it_is_masked_again() -> None:
    mask = Mask(["name"], alias=lambda name, value: f"pii:{len(value):08}")
    assert mask.text(mask.text('name = "Grete"')) == 'name = "pii:00000005"'


def test_the_name_of_a_file_is_no_field_of_its_body() -> None:
    assert MASK.source({"name": "a.csv", "row": {"name": NAME}}) == {"name": "a.csv", "row": {"name": "***"}}
    assert (MASK.hidden_field_in("source.name"), MASK.hidden_field_in("body.source.name")) == (None, "name")


@pytest.mark.parametrize(
    "condition",
    [
        'body.token == "abc"',
        'body.token != "abc"',
        "body.token!='abc'",
        'header["x-token"] != "abc"',
        'body.token in ["x", "abc"]',
        'body.token.startsWith("abc")',
        '"abc".startsWith(body.token)',
    ],
)
def test_a_constant_that_is_compared_with_a_secret_field_is_hidden(condition: str) -> None:
    assert "abc" not in Mask().text(condition)


@pytest.mark.parametrize("operator", [" == ", "!=", " in "])
@pytest.mark.parametrize("field", ["body.token", 'header["x-token"]', "body.users[0].password"])
@pytest.mark.parametrize("constant", ['"a4711"', "'a4711'", "4711", '[ "x]", "a4711" ]', "[1, 4711]", r'"\'\"4711"'])
def test_a_constant_is_hidden_on_either_side_of_a_secret_field(constant: str, field: str, operator: str) -> None:
    for pair in ((field, constant), (constant, field)):
        masked = Mask().text(f'body.kind == "x" && {operator.join(pair)} || "y" != body.kind')
        assert "4711" not in masked and field in masked and Mask().text(masked) == masked
        assert masked.startswith('body.kind == "x" && ') and masked.endswith(' || "y" != body.kind')


@pytest.mark.parametrize(
    "condition",
    [
        'body.token != ""',
        "body.token != null",
        'body.kind != "abc"',
        '"" != body.token',
        '"abc" != body.kind && has(body.token)',
        '"token" in body',
        'body["kind"] != body.token',
        "body.list[0] == body.token",
        'there is no row "abc" in cards.csv',
    ],
)
def test_a_condition_without_a_secret_is_shown(condition: str) -> None:
    assert Mask().text(condition) == condition


@pytest.mark.parametrize(
    "condition",
    [
        "body.password == body.repeat",
        'body.token == ""',
        "body.token == true",
        '(body.token != "" ? body.token : body.other) == "x"',
        'body.url == "https://example.org/?token=" + body.id',
    ],
)
def test_a_condition_changes_only_in_its_secret_constants(condition: str) -> None:
    assert Mask().condition(f'{condition} && body.token != "abc"') == f'{condition} && body.token != "***"'


@pytest.mark.parametrize(
    "text", ["Reset your password in 3-5 days", 'no field "token" in "a.csv"', "body.password == body.repeat"]
)
def test_a_sentence_about_a_secret_field_is_shown(text: str) -> None:
    assert Mask().body(text) == text
