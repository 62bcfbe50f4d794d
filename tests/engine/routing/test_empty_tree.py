"""A message without a body begins with an empty tree."""

import pytest

from esb import Invalid, Reply
from esb.config.loader import load
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

HEAD = """
esb = 2
[defaults]
owner = "shop@example.org"
[target.out]
file = "out"
[route.r]
"""
SET = """{ set = { "body.a" = '1' } }, { write = "json" }"""
SOURCES = {
    'http = "GET /r"': {"method": "GET"},
    'http = "GET,HEAD /r"': {},
    'http = "DELETE /r"': {"method": "DELETE"},
    'every = "1h"': {"scheduled": "2030-01-01T00:00:00Z"},
}


def load_route(folder, source, route):
    registry = load_plugins(folder / "adapters")
    return load(write_config(folder, f"{HEAD}from = {{ {source} }}\n{route}", {}), registry), registry


async def sent(folder, source, route, about, body=b""):
    async with open_config_harness(*load_route(folder, source, route), folder) as harness:
        await harness.send("r", body, about=about)
        await harness.settled()
        return harness.targets["out"].bodies


@pytest.mark.parametrize("source", SOURCES)
async def test_a_step_can_set_a_field_without_a_read(tmp_path, source):
    assert await sent(tmp_path, source, f'do = [{SET}]\nto = ["out"]', SOURCES[source]) == [b'{"a":1}']


@pytest.mark.parametrize(
    "route",
    [
        f'do = [{{ read = "json" }}, {SET}]\nto = ["out"]',
        f'do = [{{ read = "xml" }}, {SET}]\nto = ["out"]',
        f'to = [{{ target = "out", do = [{SET}] }}]',
        f'cases = [{{ name = "all", when = "true", do = [{SET}], to = ["out"] }}]',
        f'to = ["route:s"]\n[route.s]\nfrom = {{ route = true }}\ndo = [{{ read = "json" }}, {SET}]\nto = ["out"]',
    ],
)
async def test_the_tree_is_there_wherever_it_is_first_needed(tmp_path, route):
    assert await sent(tmp_path, 'http = "GET /r"', route, {"method": "GET"}) == [b'{"a":1}']


async def test_a_route_that_needs_no_tree_passes_on_the_empty_body(tmp_path):
    assert await sent(tmp_path, 'http = "GET /r"', 'to = ["out"]', {"method": "GET"}) == [b""]


async def test_a_body_that_comes_all_the_same_is_kept(tmp_path):
    bodies = await sent(tmp_path, 'http = "DELETE /r"', f'do = [{SET}]\nto = ["out"]', {"method": "DELETE"}, b'{"b":2}')
    assert bodies == [b'{"b":2,"a":1}']


@pytest.mark.parametrize(
    ("methods", "read"), [("POST,GET", ""), ("GET,POST", ""), ("DELETE", ""), ("GET", ', bad = "reply 400"')]
)
async def test_an_empty_body_is_refused_where_a_document_is_demanded(tmp_path, methods, read):
    route = f'bad = "reply 400"\ndo = [{{ read = "json"{read} }}]\nto = ["out"]'
    with pytest.raises(Invalid, match="empty"):
        await sent(tmp_path, f'http = "{methods} /r"', route, {"method": methods.partition(",")[0]})


BEHIND = """
[route.s]
from = { route = true }
do = [{ read = "json" }, { write = "json" }]
to = ["out"]
"""


async def test_a_get_is_no_empty_document_behind_a_route_that_takes_documents(tmp_path):
    assert await sent(tmp_path, 'http = "GET,POST /r"', f'to = ["route:s"]{BEHIND}', {"method": "GET"}) == []


@pytest.mark.parametrize("source", SOURCES)
async def test_an_empty_response_is_no_empty_tree(tmp_path, source):
    route = f'to = [{{ target = "erp", response = "route:s" }}]{BEHIND}[target.erp]\nhttp = "GET http://127.0.0.1:1/"'
    async with open_config_harness(*load_route(tmp_path, source, route), tmp_path) as harness:
        harness.targets["erp"].answer(Reply(body=b""), Reply(body=b'{"a":1}'))
        for _ in range(2):
            await harness.send("r", b"", about=SOURCES[source])
            await harness.settled()
        assert harness.targets["out"].bodies == [b'{"a":1}']


def test_a_field_of_the_missing_body_gets_advice_that_works(tmp_path):
    with pytest.raises(ConfigError, match=r"has no body.*source\.path"):
        load_route(tmp_path, 'http = "GET /r"', 'cases = [{ name = "a", when = "body.a == 1", to = ["out"] }]')
