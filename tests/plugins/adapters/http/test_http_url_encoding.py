"""Spaces and letters outside ASCII in a URL are percent-encoded once, wherever the URL comes from."""

import pytest
from support.http_peer import answer, ask, peer
from support.ports import free_port
from support.waiting import until

from esb import ConfigError
from esb.network.tokens import post_form
from esb.testing.harness import open_harness

WRITTEN = "/Büro 1/a%20b?$filter=City eq 'Köln'"
SENT = "/B%C3%BCro%201/a%20b?$filter=City%20eq%20'K%C3%B6ln'"
HEAD = 'esb = 2\ndefaults.owner = "tests@example.org"\n'
ROUTE = 'route.orders = { from = { memory = "in" }, to = ["erp"] }\n'
SECRET = 'secrets.key = "file:key"\n'


@pytest.mark.parametrize(
    "target",
    [
        'target.erp.http = "PUT {root}{path}"',
        'target.erp = {{ http = "PUT {root}{path}", cookies = true }}',
        'connection.api.http = "{root}"\ntarget.erp = {{ connection = "api", method = "PUT", path = "{path}" }}',
        'auth.erp = {{ login = "POST {root}{path}", json = {{ key = "{{secret:key}}" }} }}\n'
        'target.erp = {{ http = "PUT {root}", auth = "erp" }}',
        'auth.erp = {{ oauth2 = "{root}{path}", id = "secret:key", secret = "secret:key" }}\n'
        'target.erp = {{ http = "PUT {root}", auth = "erp" }}',
    ],
    ids=["target", "session", "connection", "login call", "token endpoint"],
)
async def test_a_configured_url_is_encoded_once(target: str) -> None:
    async with peer() as server:
        config = HEAD + SECRET + ROUTE + target.format(root=server.url(""), path=WRITTEN)
        async with open_harness(config, files={"key": "a-long-secret"}, real=["erp"]) as bus:
            await bus.send("orders", b"{}")
            await until(lambda: server.seen)
    assert server.seen[0].line.split(" ")[1:] == [SENT, "HTTP/1.1"]


async def test_the_token_endpoint_of_other_adapters_is_encoded_once() -> None:
    async with peer() as server:
        await post_form(server.url(WRITTEN), {}, {})
    assert server.seen[0].line == f"POST {SENT} HTTP/1.1"


async def test_a_poll_and_its_next_link_are_encoded_once() -> None:
    page = answer(200, '{"value": [1], "next": "page 2?of=Köln"}', content_type="application/json")
    async with peer(page) as server:
        source = f'{{ poll = "GET {server.url(WRITTEN)}", items = "body.value", next = "body.next", every = "1h" }}'
        config = HEAD + f'target.erp.memory = "erp"\nroute.orders = {{ from = {source}, to = ["erp"] }}'
        async with open_harness(config, sources=True):
            await until(lambda: len(server.seen) == 2)
    assert [seen.line.split(" ")[1] for seen in server.seen] == [SENT, "/B%C3%BCro%201/page%202?of=K%C3%B6ln"]


async def test_a_redirect_that_adds_a_slash_to_an_encoded_path_keeps_the_post() -> None:
    async with peer(answer(302, location="/B%C3%BCro/")) as server:
        target = f'target.erp = {{ http = "POST {server.url("/Büro")}", redirects = true }}'
        async with open_harness(HEAD + ROUTE + target, real=["erp"]) as bus:
            await bus.send("orders", b"{}")
            await until(lambda: len(server.seen) == 2)
    assert [seen.line.split(" ")[:2] for seen in server.seen] == [["POST", "/B%C3%BCro"], ["POST", "/B%C3%BCro/"]]


async def test_the_location_of_a_passed_response_is_found_below_an_encoded_path() -> None:
    port = free_port()
    async with peer(answer(201, location="/B%C3%BCro/7")) as server:
        config = f"""{HEAD}
bus.http = "127.0.0.1:{port}"
target.erp.http = "* {server.url("/Büro")}"
route.orders = {{ from = {{ http = "* /old/{{rest...}}", reply = "from:erp" }}, to = ["erp"] }}
"""
        async with open_harness(config, real=["erp"], sources=True):
            status, headers, _ = await ask(port, "GET /old/new")
    assert (status, headers["location"]) == (201, "/old/7")


@pytest.mark.parametrize("url", ["https://büro.example.org/", "https://erp example.org/", "https://example.org/a\\tb"])
@pytest.mark.parametrize(
    "use",
    [
        ROUTE.replace("{", "{{").replace("}", "}}") + 'target.erp.http = "PUT {url}"',
        'target.erp.memory = "erp"\nroute.orders = {{ from = {{ poll = "GET {url}", every = "1h" }}, to = ["erp"] }}',
    ],
    ids=["target", "poll"],
)
async def test_a_url_that_no_request_can_have_is_a_fault_of_the_configuration(url: str, use: str) -> None:
    with pytest.raises(ConfigError, match="URL"):
        async with open_harness(HEAD + use.format(url=url)):
            pass
