"""A message is not sent to an address that lacks one of its parts."""

import pytest

from esb.testing.harness import open_harness

HTTP = 'http = "DELETE http://a.example{}"'
AMQP = 'amqp = "amqp://a.example/"\nexchange = "x"\nrouting_key = "{}"'
TARGETS = {
    # a target, and whether an empty value is refused there
    HTTP.format("/orders/{body.v}"): True,
    HTTP.format("/{body.v}/orders?a={body.v}"): True,
    HTTP.format("/orders/{body.v}{body.v}.json"): True,
    'http = "PUT http://{body.v}.a.example/"\nhosts = ["*.a.example"]': True,
    'kafka = "a.example:9092"\ntopic = "orders.{body.v}"': True,
    'stomp = "stomp://a.example:61613"\nqueue = "{body.v}.orders"': True,
    HTTP.format("/order-{body.v}"): True,
    AMQP.format("orders.{body.v}"): True,
    HTTP.format("/orders{body.v}?a={body.v}&b=/{body.v}"): False,
    HTTP.format("/orders/{body.v}{body.other}"): False,
}


@pytest.mark.slow
async def test_an_empty_or_blank_part_of_an_address_is_refused():
    text = 'esb = 2\n[defaults]\nowner = "t@example.org"\n'
    for n, target in enumerate(TARGETS):
        text += f'[target.t{n}]\n{target}\n[route.r{n}]\nfrom = {{ memory = "m{n}" }}\nbad = "quarantine"\n'
        text += f'do = [{{ read = "json" }}]\nto = ["t{n}"]\n'
    async with open_harness(text) as harness:
        for n in range(len(TARGETS)):
            for value in ("", " ", "7"):
                await harness.send(f"r{n}", f'{{"v": "{value}", "other": "1"}}')
        await harness.settled()
        counts = {target: len(harness.targets[f"t{n}"].received) for n, target in enumerate(TARGETS)}
    assert counts == {target: 1 if is_refused else 3 for target, is_refused in TARGETS.items()}
