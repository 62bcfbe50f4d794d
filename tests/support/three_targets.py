"""A configuration with the targets `arch`, `x` and `y`, to which a test adds its routes."""

from esb.engine.store.outbox.engine_queries import message_state
from esb.testing.harness import Harness

HEAD = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.arch]
memory = "arch"
[target.x]
memory = "x"
[target.y]
memory = "y"
"""


def with_three_targets(route: str) -> str:
    return HEAD + route


async def state_of(bus: Harness, uid: str) -> tuple[str, str]:
    found = await bus.bus.store.read(message_state, uid)
    assert found is not None
    return found.state, found.reason
