"""The things that an operator does to the site."""

import re
from collections.abc import Awaitable, Callable, Sequence

from support.memory.project import Edit
from support.memory.site import Site
from support.releases import unpack_source
from support.waiting import until

Action = Callable[[Site], Awaitable[None]]


def start(*edits: Edit, workers: int = 1, release: str = "") -> Action:
    """Stops the bus if it runs. `release` is the commit of an earlier esb."""

    async def act(site: Site) -> None:
        await site.stop()
        site.edit(*edits)
        environment = {"PYTHONPATH": str(unpack_source(release, site.folder))} if release else {}
        await site.start(workers=workers, **environment)

    return act


def apply(*edits: Edit, options: Sequence[str] = ()) -> Action:
    async def act(site: Site) -> None:
        site.edit(*edits)
        site.plans.append(await site.command("apply", "--yes", *options))
        for route in dict.fromkeys(re.findall(r"route (\w+) starts paused", site.plans[-1])):
            await site.command("resume", "route", route)  # the operator accepts the second reading

    return act


async def roll_back(site: Site) -> None:
    site.plans.append(await site.command("rollback"))


async def move_folder(site: Site) -> None:
    await site.stop()
    site.root = site.root.rename(site.folder / "moved")
    await site.start()


def start_nodes(*names: str, edits: Sequence[Edit] = ()) -> Action:
    """Turns the box into a cluster with homes. The nodes start in this order, and senders then call the new one."""

    async def act(site: Site) -> None:
        broker = site.request.getfixturevalue("broker")
        site.request.addfinalizer(broker.delete_queues)
        site.bus_settings += [f'broker = "amqp://127.0.0.1:{broker.port}"', "homes = true"]
        site.edit(*edits)
        site.plans.append((await site.try_command("plan"))[1])
        await site.stop()
        site.nodes.clear()
        for name in names:
            await site.start(name)
            await until(lambda: _have_nodes_joined(site), pause=0.3)
        site.entrance = "two"

    return act


async def _have_nodes_joined(site: Site) -> bool:
    for name, bus in site.nodes.items():
        if "connected to the broker" not in bus.log.read_text():
            return False
        response = await site.read("/nodes", name)
        running = [node for node in response["nodes"] if node["state"] in ("here", "up")]
        if len(running) < len(site.nodes) or not all(home["node"] for home in response["homes"]):
            return False
    return True
