"""The nodes of a group notify once, and one takes the incidents of another over."""

import json
from contextlib import AsyncExitStack
from pathlib import Path

from support.http_peer import peer
from support.nodes import Node, group
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.features.alerts.records import read_incidents

CONFIG = """
esb = 2
[bus]
name = "{group}"
[defaults]
owner = "ops@example.org"
[notify.ops]
webhook = "HOOK"
[alert.all]
quarantined = 2
notify = ["ops"]
every = "200ms"
for = "0"
resolve_after = "0"
[target.erp]
memory = "erp"
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "json" }}]
to = ["erp"]
"""


async def has_sent_all(node: Node) -> bool:
    return [item.unsent for item in await read_incidents(node.bus.store.query)] == [()]


async def test_two_nodes_notify_once_for_their_sum_and_the_second_resolves(broker: Rabbit, tmp_path: Path) -> None:
    async with peer() as hook, AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b", text=CONFIG.replace("HOOK", hook.url()))
        [first] = [task for task in one.bus.tasks._tasks if task.get_name() == "alerts"]  # the first node watches
        for node in (one, two):
            await node.send("{")
        await until(lambda: has_sent_all(one))
        await until(lambda: has_sent_all(two), what="the watcher gives the other node its copy")
        assert [item["summary"] for item in (await two.ask("/status"))["alerts"]] == [
            "Route orders has held messages (quarantined): 2"
        ]
        first.cancel()
        await two.ask("/held/quarantine/discard", all=True, reason="test")
        await until(lambda: len(hook.seen) > 1)
        opened, resolved = (json.loads(item.body) for item in hook.seen[:2])
        assert (opened["event"], resolved["event"], resolved["incident"]) == ("opened", "resolved", opened["incident"])
