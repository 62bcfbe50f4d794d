"""A batch of a source keeps its order when the bus has no room for a moment."""

import pytest

from esb import Accepted, Busy, Incoming
from esb.engine.ingress.preparer import MAX_TOGETHER
from esb.engine.store.store import Store
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "batch" }
to = ["erp"]
"""


async def test_no_message_of_a_batch_overtakes_one_for_which_there_was_no_room(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = iter([None, Busy("the backlog is full")])

    def admit(store: Store, targets: object, optional: object) -> None:
        if (error := next(answers, None)) is not None:
            raise error

    async with open_harness(CONFIG) as bus:
        accept = bus.bus.inbound.acceptor_for_worker("orders", "orders")
        monkeypatch.setattr(Store, "admit", admit)
        results = await accept.many([Incoming(body=b"%d" % number) for number in range(3 * MAX_TOGETHER)])
        await bus.settled()
        assert [type(result) for result in results] == [Accepted] * MAX_TOGETHER + [Busy] * 2 * MAX_TOGETHER
        assert sorted(map(int, bus.targets["erp"].bodies)) == list(range(MAX_TOGETHER))
