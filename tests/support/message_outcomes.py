"""The outcome of a message, and whether the accounting balances."""

from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.testing.harness import Harness


async def fate(bus: Harness, uid: str) -> tuple[str, str]:
    """Its state, and the reason."""
    state = await bus.bus.store.read(message_state, uid)
    assert state is not None
    return state.state, state.reason


async def balanced(bus: Harness) -> bool:
    """Also that nothing is left under way."""
    books = await bus.bus.store.query(check_accounting_now)
    return books.balanced and {item.left for item in books.sums} == {0}
