"""JSON and XML inside a field."""

from decimal import Decimal
from typing import Any

import pytest
from support.small_configs import registry

from esb.errors import ExpressionError
from esb.expressions import Environment, ExpressionProblems


def value(text: str, body: Any) -> Any:
    return Environment(registry().functions).compile(text).evaluate({"body": body})


@pytest.mark.parametrize(
    ("text", "body", "result"),
    [
        ("parseJson(body).a", '{"a": 1.50}', Decimal("1.50")),
        ("body.parseJson().toJson()", b'{"a": 1.50, "b": "\\u00e4"}', '{"a":1.50,"b":"ä"}'),
        ("[parseJson(body), parseXml(body)]", " ", [None, None]),
        ("parseXml(body).a", '\n<?xml version="1.0" encoding="ISO-8859-1"?><a>ä</a>', "ä"),
        ("parseXml(body).a", '<?xml version="1.0" encoding="ISO-8859-1"?><a>ä</a>'.encode("latin-1"), "ä"),
        ("parseXml(body).a.Line.map(l, l.Sku)", "<a><Line><Sku>A</Sku></Line></a>", ["A"]),
        ("toXml(body)", {"a": {"b": ["<", None]}}, "<a><b>&lt;</b><b/></a>"),
    ],
)
def test_a_document_in_a_field_is_read_and_written_as_a_body_is(text: str, body: Any, result: Any) -> None:
    assert value(text, body) == result


@pytest.mark.parametrize(
    ("text", "body"),
    [
        ("parseJson(body)", '{"a": 1, "a": 2}'),
        ("parseJson(body)", {"a": 1}),
        ("parseXml(body)", '<!DOCTYPE a [<!ENTITY e "x">]><a>&e;</a>'),
        ("parseXml('<a/>', body)", [1]),
        ("toXml(body)", {"a": 1, "b": 2}),
    ],
)
def test_what_the_codec_refuses_is_an_error_of_the_expression(text: str, body: Any) -> None:
    with pytest.raises(ExpressionError) as raised:
        value(text, body)
    assert raised.value.code != "M250"


def test_the_arguments_are_checked() -> None:
    with pytest.raises(ExpressionProblems, match=r"takes 1 argument.*write parseJson\(text\)"):
        value("parseJson()", None)
