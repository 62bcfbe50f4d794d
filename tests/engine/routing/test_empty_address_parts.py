"""A message is not sent to an address that lacks one of its parts."""

from __future__ import annotations

import pytest

from esb.testing.harness import open_harness

HTTP = 'http = "DELETE http://a.example{}"'
AMQP = 'amqp = "amqp://a.example/"\nexchange = "x"\nrouting_key = "{}"'
TARGETS = {
    # a target, and the first format that refuses an empty value there
    HTTP.format("/orders/{body.v}"): 1,
    HTTP.format("/{body.v}/orders?a={body.v}"): 1,
    HTTP.format("/orders/{body.v}{body.v}.json"): 1,
    'http = "PUT http://{body.v}.a.example/"\nhosts = ["*.a.example"]': 1,
    'kafka = "a.example:9092"\ntopic = "orders.{body.v}"': 1,
    'stomp = "stomp://a.example:61613"\nqueue = "{body.v}.orders"': 1,
    HTTP.format("/order-{body.v}"): 2,
    AMQP.format("orders.{body.v}"): 2,
    HTTP.format("/orders{body.v}?a={body.v}&b=/{body.v}"): 3,
    HTTP.format("/orders/{body.v}{body.other}"): 3,
}


@pytest.mark.slow
@pytest.mark.parametrize("format", [1, 2])
async def test_an_empty_or_blank_part_of_an_address_is_refused(format):
    text = f'esb = {format}\n[defaults]\nowner = "t@example.org"\n'
    for n, target in enumerate(TARGETS):
        text += f'[target.t{n}]\n{target}\n[route.r{n}]\nfrom = {{ memory = "m{n}" }}\nbad = "quarantine"\n'
        text += f'do = [{{ read = "json" }}]\nto = ["t{n}"]\n'
    async with open_harness(text) as harness:
        for n in range(len(TARGETS)):
            for value in ("", " ", "7"):
                await harness.send(f"r{n}", f'{{"v": "{value}", "other": "1"}}')
        await harness.settled()
        counts = {target: len(harness.targets[f"t{n}"].received) for n, target in enumerate(TARGETS)}
        noted = [name for name, _ in harness.bus.services.format.noted]
    assert counts == {target: 1 if format >= first else 3 for target, first in TARGETS.items()}
    assert ("empty_address_part" in noted) == (format == 1)
