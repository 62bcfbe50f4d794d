"""Sends one body through a route, and gives what the target gets."""

from collections.abc import Mapping

from esb.testing.harness import open_harness


def route_config(steps: str, more: str = "") -> str:
    """`more` may begin with keys of the target."""
    return f"""
esb = 2
[defaults]
owner = "tests@example.org"
[route.r]
from = {{ memory = "r" }}
do = [{steps}]
to = ["out"]
[target.out]
memory = "out"
{more}
"""


async def written(body: str, steps: str, more: str = "", files: Mapping[str, str] | None = None) -> list[bytes]:
    """The delivered bodies; none when the message is refused."""
    async with open_harness(route_config(steps, more), files=files) as bus:
        await bus.send("r", body)
        await bus.advance(1)
        return list(bus.targets["out"].bodies)
