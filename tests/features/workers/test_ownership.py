"""The configuration alone decides which messages must meet in one worker."""

import asyncio
from collections import Counter
from pathlib import Path

import pytest
from support.small_configs import group_routes, registry, written

from esb.config.loader import load
from esb.config.model import Config
from esb.engine.register.owners import Owners, source_message_owner
from esb.engine.register.placing import place_routes
from esb.features.workers.ownership import Ownership
from esb.features.workers.worker_group import SourceShare, WorkerGroup
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming

HEAD = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.plain]
memory = "plain"
[target.first]
memory = "first"
order_by = "{header.a}"
[target.second]
memory = "second"
order_by = "{header.b}"
"""


def config_text(folder: Path, text: str) -> Config:
    return load(written(folder, HEAD + text), registry())


def test_routes_that_share_an_ordered_target_are_one_group_and_so_are_the_targets_they_share_r27(
    tmp_path: Path,
) -> None:
    found = group_routes(
        config_text(
            tmp_path,
            """
            [route.a]
            from = { memory = "a" }
            to = ["first"]
            [route.b]
            from = { memory = "b" }
            to = ["second", "plain"]
            [route.both]
            from = { memory = "both" }
            cases = [{ name = "x", when = 'header.x == "1"', to = ["first"] }, { name = "y", otherwise = true, to = ["second"] }]
            [route.free]
            from = { memory = "free" }
            to = ["plain"]
            """,
        )
    )
    assert set(found) == {"a", "b", "both"}
    assert len(set(found.values())) == 1


def test_ownership_of_an_ordered_target_includes_routes_that_lead_to_it_through_others_r27(tmp_path: Path) -> None:
    found = group_routes(
        config_text(
            tmp_path,
            """
            [route.a]
            from = { memory = "a" }
            to = ["route:b"]
            [route.b]
            from = [{ memory = "b" }, { route = true }]
            to = ["first"]
            [route.c]
            from = { memory = "c" }
            to = ["second"]
            """,
        )
    )
    assert found["a"] == found["b"] != found["c"]


def test_the_events_of_a_topic_that_keeps_their_order_are_published_by_one_worker_r27(tmp_path: Path) -> None:
    found = group_routes(
        config_text(
            tmp_path,
            """
            [topic."order.created"]
            partition_by = "{header.customer}"
            [route.a]
            from = { memory = "a" }
            to = ["topic:order.created"]
            [route.b]
            from = { memory = "b" }
            to = ["topic:order.created"]
            [route.c]
            from = { memory = "c" }
            to = ["topic:order.paid"]
            """,
        )
    )
    assert found["a"] == found["b"]
    assert "c" not in found


def test_routes_that_hand_messages_to_a_route_with_once_share_an_owner_r27(tmp_path: Path) -> None:
    found = group_routes(
        config_text(
            tmp_path,
            """
            [route.a]
            from = { memory = "a" }
            to = ["route:known"]
            [route.known]
            from = [{ memory = "known" }, { route = true }]
            once = "{header.id}"
            to = ["plain"]
            [route.alone]
            from = { memory = "alone" }
            once = "{header.id}"
            to = ["plain"]
            """,
        )
    )
    assert set(found) == {"a", "known"}


def test_a_message_has_one_owner_by_its_group_its_key_or_its_claim_r2_r27(tmp_path: Path) -> None:
    config = config_text(
        tmp_path,
        """
            [route.line]
            from = { memory = "line" }
            to = ["first"]
            [route.keyed]
            from = { memory = "keyed" }
            once = "{header.id}"
            to = ["plain"]
            [route.free]
            from = { memory = "free" }
            to = ["plain"]
            """,
    )
    owners = Ownership(config, 5, place_routes(Owners(), config, 5, 0.0))
    messages = [Incoming(body=b"", once=f"k{n}", source_id=f"c{n}") for n in range(50)]
    assert len({owners.owner_before_planning("line", item) for item in messages}) == 1
    assert {owners.owner_before_planning("keyed", item) for item in messages} == {None}, "known when it is planned"
    assert len({owners.owner_after_planning("keyed", item, item.once) for item in messages}) == 5
    assert {owners.owner_after_planning("free", item, item.once) for item in messages} == {None}
    claimed = [Incoming(body=b"", source_id=f"c{n}") for n in range(50)]
    assert [owners.owner_before_planning("free", item) for item in claimed] == [
        source_message_owner(f"c{n}", 5) for n in range(50)
    ]
    assert owners.owner_before_planning("free", Incoming(body=b"")) is None


def test_each_file_name_has_one_worker_and_each_claim_is_finished_by_its_maker_r2(tmp_path: Path) -> None:
    parts = {number: SourceShare(WorkerGroup(number, 3, tmp_path), "route.files") for number in (1, 2, 3)}
    for number, part in parts.items():
        claims = [part.new_work_id() for _ in range(20)]
        assert all(part.owns(claim) for claim in claims)
        assert not any(other.owns(claim) for at, other in parts.items() if at != number for claim in claims)


async def test_the_work_of_an_absent_worker_is_taken_by_the_others_r28(tmp_path: Path) -> None:
    crews = [WorkerGroup(number, 2, tmp_path) for number in (1, 2)]
    names = [f"{n}.xml" for n in range(200)]
    async with crews[0].share("files") as one:
        assert all(one.takes(name) for name in names), "it is alone"
    async with crews[0].share("files") as one, crews[1].share("files") as two:
        takers = Counter((one.takes(name), two.takes(name)) for name in names)
        assert set(takers) == {(True, False), (False, True)}
        assert min(takers.values()) > 60


async def test_a_lease_comes_back_to_the_worker_that_it_belongs_to_r28(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.features.workers.worker_group.AWAY_AFTER_S", 0.0)
    monkeypatch.setattr("esb.features.workers.worker_group.POLL_INTERVAL_S", 0.001)
    one, two = (WorkerGroup(number, 2, tmp_path) for number in (1, 2))
    asked, mine = asyncio.Event(), asyncio.Event()

    async def wait() -> None:
        async with one.lease("timer", 1, asked.set):
            mine.set()

    async with asyncio.timeout(90), asyncio.TaskGroup() as tasks:
        async with two.lease("timer", 1, asked.set):
            tasks.create_task(wait())
            await asked.wait()
            assert not mine.is_set()
        await mine.wait()


def test_messages_that_a_step_gathers_have_one_worker_and_the_parts_of_a_split_need_none_r27(tmp_path: Path) -> None:
    found = group_routes(
        config_text(
            tmp_path,
            """
            [route.a]
            from = { memory = "a" }
            to = ["route:b"]
            [route.b]
            from = [{ memory = "b" }, { route = true }]
            do = [{ read = "json" }, { gather = "{body.k}", until = { idle = "1m" } }]
            to = ["plain"]
            [route.c]
            from = { memory = "c" }
            do = [{ read = "json" }, { split = "body" }, { gather = "split" }]
            to = ["plain"]
            """,
        )
    )
    assert set(found) == {"a", "b"}
    assert len(set(found.values())) == 1


def test_answers_that_arrive_as_messages_reach_the_worker_of_the_waiting_request_r27(tmp_path: Path) -> None:
    found = group_routes(
        config_text(
            tmp_path,
            """
            [route.orders]
            from = { http = "POST /orders", reply = "from:route:confirmed" }
            to = ["plain"]
            [route.confirmed]
            from = { memory = "confirmed" }
            do = [{ answers = '{header["correlation-id"]}' }]
            [route.free]
            from = { memory = "free" }
            to = ["plain"]
            """,
        )
    )
    assert set(found) == {"orders", "confirmed"}
    assert len(set(found.values())) == 1


def test_a_called_route_with_state_is_one_group_with_its_callers_r27(tmp_path: Path) -> None:
    found = group_routes(
        config_text(
            tmp_path,
            """
            [route.orders]
            from = { http = "POST /orders" }
            do = [{ read = "json" }, { enrich = "route:number", with = "{body}", into = "body.n" }, { write = "json" }]
            to = ["plain"]
            [route.number]
            from = { route = true }
            do = [{ read = "json" }, { resequence = "{body.n}", gap = "1s" }, { reply = "{body}" }]
            """,
        )
    )
    assert set(found) == {"orders", "number"}


SPLITTING = """
[route.orders]
from = {{ {source} }}
do = [{{ read = "csv" }}, {{ split = "rows" }}, {{ write = "json" }}]
to = ["plain"]
"""


@pytest.mark.parametrize(("source", "has_owner"), [('file = "drop"', True), ('http = "POST /orders"', False)])
def test_one_worker_splits_all_files_of_a_route(tmp_path: Path, source: str, has_owner: bool) -> None:
    config = load(written(tmp_path, HEAD + SPLITTING.format(source=source)), load_plugins())
    assert ("orders" in group_routes(config)) == has_owner


def test_one_worker_gets_all_files_of_a_route_with_once_for_rows(tmp_path: Path) -> None:
    text = HEAD + SPLITTING.format(source='memory = "orders"') + 'once = "{body.id}"'
    assert "orders" in group_routes(load(written(tmp_path, text), load_plugins()))


def test_a_route_with_order_is_one_group_with_the_routes_that_lead_to_it_r27(tmp_path: Path) -> None:
    text = """
[route.a]
from = { memory = "a" }
to = ["route:b"]
[route.b]
from = [{ memory = "b" }, { route = true }]
order_by = "{header.a}"
to = ["plain"]
[route.free]
from = { memory = "free" }
to = ["plain"]
"""
    assert group_routes(config_text(tmp_path, text)) == {"a": "route b", "b": "route b"}
