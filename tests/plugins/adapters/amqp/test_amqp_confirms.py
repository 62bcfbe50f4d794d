"""A confirm settles exactly the publishes that it names, also with `multiple`."""

import pytest
from esb_plugins.adapters.amqp.client import Client
from pamqp import commands, frame

CASES = {
    "one": ([(2, False)], {2}),
    "all up to it": ([(3, True)], {1, 2, 3}),
    "all up to it, of which one had its own": ([(2, False), (3, True)], {1, 2, 3}),
    "all there are": ([(0, True)], {1, 2, 3, 4}),
    "one that was never sent": ([(9, False), (1, False)], {1}),
    "the same again": ([(1, False), (1, False), (2, False)], {1, 2}),
}


@pytest.mark.parametrize("case", CASES)
async def test_a_confirm_is_for_the_messages_that_it_names(case: str) -> None:
    output, confirmed = CASES[case]
    client = Client()
    sent = [client.publish([(b"", b"", b"", name) for name in names]) for names in ("1", "23", "4")]
    for tag, multiple in output:
        client.data_received(frame.marshal(commands.Basic.Ack(tag, multiple), 1))
    assert {confirms.first + place for confirms in sent for place in confirms.outcomes} == confirmed
    assert [confirms.complete.done() for confirms in sent] == [numbers <= confirmed for numbers in ({1}, {2, 3}, {4})]
    assert not client.ended.done()
