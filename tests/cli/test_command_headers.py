"""`-H` takes a header as people copy it from documents, from other tools and with spaces."""

import click
import pytest

from esb.cli.options import parse_headers


@pytest.mark.parametrize(
    ("given", "header"),
    [
        ("x-channel=edi", {"x-channel": "edi"}),
        ("X-Channel = edi ", {"x-channel": "edi"}),
        ("x-channel: edi", {"x-channel": "edi"}),
        ("Content-Type: text/csv; charset=utf-8", {"content-type": "text/csv; charset=utf-8"}),
        ("content-type=text/csv; charset=utf-8", {"content-type": "text/csv; charset=utf-8"}),
        ("x-link=https://example.org/?a=1", {"x-link": "https://example.org/?a=1"}),
        ("x-empty=", {"x-empty": ""}),
    ],
)
def test_a_header_is_read_as_it_is_typed(given: str, header: dict[str, str]) -> None:
    assert parse_headers((given,)) == header


@pytest.mark.parametrize("given", ["x-channel", "=edi", "x channel=edi", ""])
def test_a_text_that_is_no_header_is_refused_with_the_right_form(given: str) -> None:
    with pytest.raises(click.UsageError, match="NAME=VALUE"):
        parse_headers((given,))
