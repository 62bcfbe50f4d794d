"""A probe on a group of nodes."""

from pathlib import Path
from uuid import uuid4

from support.nodes import PLAIN, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.admin.monitoring.scheduled_probes import ProbeResults, run_probes

PROBE = """
[[probe]]
name = "alive"
route = "orders"
every = "1s"
given = {{ text = '{{"n": 1}}' }}
to = {{ erp = "erp" }}
expect = {{ delivered = {{ erp = 1 }} }}
"""


async def test_one_node_of_a_group_runs_a_probe_whichever_delivers_it_r28(broker: Rabbit, tmp_path: Path) -> None:
    group = f"g{uuid4().hex[:8]}"
    async with (
        node(tmp_path / "a", broker.url, PLAIN + PROBE, group) as one,
        node(tmp_path / "b", broker.url, PLAIN + PROBE, group) as other,
    ):
        for each in (one, other):
            each.bus.tasks.start(run_probes(each.bus), name="probes")
        await until(lambda: len(one.targets["erp"].taken) + len(other.targets["erp"].taken) > 2)
        await until(lambda: bool({**one.bus.parts[ProbeResults], **other.bus.parts[ProbeResults]}))
        found = [each.bus.parts[ProbeResults] for each in (one, other) if each.bus.parts[ProbeResults]]
        assert [probe["alive"].failures for probe in found] == [()]
        assert {item.headers["esb-probe"] for each in (one, other) for item in each.targets["erp"].taken} == {"alive"}
        assert min(await one.accepted(), await other.accepted()) == 0
