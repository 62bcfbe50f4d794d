"""A header is found in any case of letters."""

import json
from contextlib import nullcontext

import pytest
from msgspec import Struct

from esb import Component, Headers, Message, hook
from esb.expressions import Environment
from esb.message.message import MessageScope
from esb.testing.harness import open_harness

FOUND = [
    'OWNER["X-Tenant"] == "north"',
    'OWNER.Zone == "a"',
    "has(OWNER.Zone) && !has(OWNER.Other)",
    'default(OWNER["X-Tenant"], "none") == "north"',
    'OWNER.?Zone.orValue("") == "a" && OWNER[?"X-Tenant"].hasValue()',
    '"X-Tenant" in OWNER && !("X-Other" in OWNER)',
    'OWNER["X-" + body.name] == "north" && OWNER[?("X-" + body.name)].hasValue()',
    'cel.bind(all, OWNER, all.Zone == "a")',
]


def evaluate(text: str) -> object:
    headers = {"x-tenant": "north", "zone": "a"}
    message = Message(
        uid="", route="", accepted_at=0.0, body={"name": "Tenant"}, raw=b"", headers=Headers(headers),
        source={"headers": headers},
    )  # fmt: skip
    environment = Environment()
    return environment.compile(text).evaluate(MessageScope(message, {}, environment.zone))


@pytest.mark.parametrize("owner", ["header", "source.headers"])
@pytest.mark.parametrize("text", FOUND)
def test_an_expression_finds_a_header_in_any_case(owner: str, text: str) -> None:
    assert evaluate(text.replace("OWNER", owner)) is True


def test_a_missing_header_is_empty_and_one_of_a_response_is_missing() -> None:
    assert evaluate('header["X-Other"]') == ""
    assert evaluate('default(source.headers["X-Other"], "none")') == "none"
    assert evaluate('default(source.headers["X-" + body.name + "2"], "none")') == "none"


def test_python_finds_a_header_in_any_case() -> None:
    headers = Headers({"x-run": "1"})
    assert (headers["X-Run"], headers.get("X-RUN"), "X-Run" in headers) == ("1", "1", True)
    assert (headers["X-No"], headers.get("X-No"), headers.get("X-No", "d"), "X-No" in headers) == ("", None, "d", False)


CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.r]
from = { memory = "in" }
to = ["out"]
do = [
  { read = "json" }, { set = { "header.X-Run" = '"1"' } }, { mark = "X-Own" }, { remove = ["header.X-GONE"] },
  { set = { "body.seen" = '[header["X-Tenant"], header["X-Run"], header["X-Own"], header["X-Gone"]]' } },
]
"""


class Mark(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of a step that makes its headers itself, and that step."""

    name: str

    def apply(self, message: Message) -> list[Message]:
        return [message.with_(headers={**message.headers, self.name: message.headers.get("X-Tenant")})]


class Plugin:
    @hook
    def esb_steps(self) -> list[Component[Mark]]:
        fields = {"about": "Marks", "main": "name", "example": '{ mark = "a" }'}
        return [Component(kind="step", name="mark", options=Mark, open=lambda mark, _: nullcontext(mark), **fields)]


async def test_headers_of_senders_and_steps_are_found_with_capitals() -> None:
    async with open_harness(CONFIG, plugins=[Plugin()]) as bus:
        await bus.send("r", "{}", headers={"X-Tenant": "north", "x-gone": "1"})
        await bus.settled()
        assert list(map(json.loads, bus.targets["out"].bodies)) == [{"seen": ["north", "1", "north", ""]}]
