"""No repair overwrites a newer value, on any way to the target. The other values of the repair arrive."""

import json
from contextlib import asynccontextmanager
from typing import NamedTuple, get_args

import pytest
from support import held_items
from support.encryption import encrypting
from support.store_invariants import find_broken_rules
from support.table_bus import open_table_bus
from support.users import USERS, user_section
from support.waiting import until

from esb import Reply
from esb.admin.changes.waiting_update import update_waiting
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held, waive_rule
from esb.admin.operation.topics import replay_subscription
from esb.config.route_graph import Edge
from esb.config.ways import Link
from esb.engine.store.journal_chain import OperatorAction
from esb.features.replay.handlers import list_replays, preview_replay, start_replay
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

OK = Reply(status=200, body=b"{}")
PRICE = Reply(status=200, body=b'{"sku": "A"}')
RECORD = "PUT https://erp.example.org/{body.sku}"
ENRICH = '{ enrich = "erp", with = "{body}", into = "local.answer" },'
CALL = ENRICH.replace("erp", "route:next")
FILES = {"lookups/plants.csv": b"code,plant\nB,Bonn\n"}


class Way(NamedTuple):
    """The way from the route `first` to the target `erp`. With `source` it leads through the route `next`."""

    to: str = '"shop"'
    step: str = ""
    source: str = ""
    next_step: str = ""


WAYS = {
    "to": Way(to='"erp"'),
    "copy": Way(step='{ tap = "erp" },'),
    "member": Way(to='"group"'),
    "request": Way(step=ENRICH),
    "ask": Way(step='{ ask = ["erp", "bank"], into = "local.answer" },'),
    "saga": Way(step='{ saga = [{ ask = "bank", undo = "refund" }, { ask = "erp" }] },'),
    "handover": Way(to='"route:next"', source="route = true"),
    "call": Way(step=CALL, source='route = true, reply = "from:erp"'),
    "request in a call": Way(step=CALL, source='route = true, reply = "from:shop"', next_step=ENRICH),
    "topic": Way(to='"topic:prices"', source='topic = "prices"'),
    "request behind a topic": Way(to='"topic:prices"', source='topic = "prices"', next_step=ENRICH),
}
OTHER_WAYS = {
    "question": "it changes nothing",
    "response": "it is new, however old its request is",
    "dead": "it reports a new failure",
    "dead copy": "it reports a new failure",
}


def config_text(way, miss="error", address=RECORD):
    text = f"""esb = 2
defaults.owner = "tests@example.org"
lookup.plants = {{ csv = "plants.csv", key = "code", value = "plant", editors = ["edda"] }}
target.erp = {{ http = "{address}" }}
target.group = {{ any_of = ["erp", "spare"], by = "order" }}
target.spare = {{ http = "{address}" }}
target.shop = {{ http = "POST https://shop.example.org/", id_header = "Key" }}
target.bank = {{ http = "POST https://bank.example.org/", id_header = "Key" }}
target.refund = {{ http = "POST https://bank.example.org/refund", id_header = "Key" }}
[route.first]
from = {{ file = "in" }}
do = [
  {{ read = "csv" }},
  {{ split = "rows", once = "{{body.id}}" }},
  {{ enrich = "plants", with = "{{body.code}}", into = "local.plant", miss = "{miss}" }},
  {{ write = "json" }},
  {way.step}
]
to = [{way.to}]
"""
    if way.source:
        text += f"""[route.next]
from = {{ {way.source} }}
do = [{{ read = "json" }}, {way.next_step}]
to = ["{"shop" if way.next_step else "erp"}"]
"""
    return text + '[bus]\nadmin = "127.0.0.1:1"\n' + USERS + user_section("edda", "editor")


class Job:
    def __init__(self, harness):
        self.harness = harness
        self.store = harness.bus.store
        self.erp = harness.targets["erp"]

    async def send(self, *rows):
        body = "\n".join(["id,sku,code,n", *rows, ""])
        await self.harness.send("first", body, about={"name": "a.csv", "path": "in/a.csv", "size": len(body)})
        await self.harness.settled()

    async def send_both_days(self, code="X"):
        """Monday has prices of A and B, with an unknown code by default. Tuesday has a price of A."""
        await self.send(f"1,A,{code},1", f"2,B,{code},1")
        await self.send("3,A,B,2")

    async def release(self, kind="held", **fields):
        response = await release_held(create_control_bus(self.harness.bus), {"kind": kind, "all": True, **fields})
        await self.harness.settled()
        return response

    async def replay(self, kind):
        control = create_control_bus(self.harness.bus)
        await start_replay(control, {"kind": kind, "all": True, "name": kind})

        async def has_ended():
            await self.harness.advance(1)
            return all(run["phase"] != "running" for run in (await list_replays(control, {}))["replays"])

        await until(has_ended)
        await self.harness.settled()

    async def correct_codes(self):
        for item in await held_items.found(self.store, "quarantine"):
            body = (await held_items.show(self.store, item.id)).original.data
            await held_items.edit(self.store, item.id, body.replace(b"X", b"B"), OperatorAction(what="edit"))

    def prices(self):
        return {row["sku"]: int(row["n"]) for row in map(json.loads, self.erp.bodies)}


def answer_all(harness, **failures):
    for name in ("erp", "shop", "bank", "refund"):
        harness.targets[name].answer(*failures.get(name, ()), *[OK] * 20)


@asynccontextmanager
async def open_job(text, **failures):
    async with open_harness(text, files=FILES) as harness:
        answer_all(harness, **failures)
        yield Job(harness)


@asynccontextmanager
async def release_after_refusal(way, folder):
    async with open_job(config_text(way), erp=["400", "400"]) as job:
        await job.send_both_days(code="B")
        await job.release()
        yield job


@asynccontextmanager
async def release_of_each_kind(way, folder):
    async with open_job(config_text(way), erp=["400", "400"]) as job:
        await job.send_both_days(code="B")
        await job.release("dead", keep_newer=True)
        await job.release("quarantine")
        yield job


@asynccontextmanager
async def release_of_parked(way, folder):
    async with open_job(config_text(way, miss="park")) as job:
        await job.send_both_days()
        await job.harness.apply_config(config_text(way, miss="null"))
        await job.release("parked")
        yield job


@asynccontextmanager
async def edit(way, folder):
    async with open_job(config_text(way)) as job:
        await job.send_both_days()
        await job.correct_codes()
        await job.release("quarantine")
        yield job


@asynccontextmanager
async def replay(way, folder):
    async with open_job(config_text(way)) as job:
        await job.send("2,B,X,1", "1,A,X,1")  # a replay stops at the first message that is held again
        await job.send("3,A,B,2")
        await job.harness.apply_config(config_text(way, miss="null"))
        await job.replay("quarantine")
        yield job


@asynccontextmanager
async def corrected_file(way, folder):
    async with open_job(config_text(way)) as job:
        await job.send_both_days()
        await job.send("1,A,B,1", "2,B,B,1")
        yield job


@asynccontextmanager
async def automatic_release(way, folder):
    async with open_table_bus(folder, config_text(way), FILES) as tables:
        answer_all(tables.harness)
        job = Job(tables.harness)
        await job.send_both_days()
        await tables.change(code="X", plant="Xanten")
        await job.harness.settled()
        yield job


REPAIRS = [
    release_after_refusal,
    release_of_each_kind,
    release_of_parked,
    edit,
    replay,
    corrected_file,
    automatic_release,
]


def test_each_kind_of_link_and_edge_is_tried_or_has_a_reason():
    assert {*get_args(Link), *get_args(Edge)} <= {*WAYS, *OTHER_WAYS}


@pytest.mark.soak(ci_step=13)
@pytest.mark.parametrize("repair", REPAIRS)
@pytest.mark.parametrize("way", WAYS)
async def test_a_repair_overwrites_a_newer_value_only_if_the_operator_insists(way, repair, tmp_path):
    async with repair(WAYS[way], tmp_path) as job:
        assert job.prices() == {"A": 2, "B": 1}
        await job.release(keep_newer=False)
        assert job.prices() == {"A": 1, "B": 1}
        assert await held_items.found(job.store, "dead") == await held_items.found(job.store, "quarantine") == []
        assert await job.store.read(find_broken_rules) == []


@pytest.mark.soak(ci_step=3)
@pytest.mark.parametrize("way", WAYS)
async def test_a_release_sends_only_the_row_that_equals_the_newest_value(way):
    only_price = """{ set = { "body.id" = "0" } }, { write"""
    async with open_job(config_text(WAYS[way]).replace("{ write", only_price)) as job:
        await job.send("1,A,X,1", "2,B,X,1")
        await job.send("3,A,B,2", "4,B,B,1")
        await job.correct_codes()
        response = await job.release("quarantine")
        assert (job.prices(), len(job.erp.bodies)) == ({"A": 2, "B": 1}, 3)
        if way == "request":
            assert (response["released"], len(response["held_again"]), response.get("outdated")) == (1, 1, None)


@pytest.mark.parametrize("way", ["to", "request", "call", "topic"])
async def test_an_earlier_row_of_its_file_does_not_outdate_a_released_row(way):
    async with open_job(config_text(WAYS[way])) as job:
        await job.send("1,A,B,1", "2,A,X,2")
        await job.correct_codes()
        assert (await job.release())["warnings"] == []
        assert job.prices() == {"A": 2}


@pytest.mark.parametrize("way", ["request", "call"])
async def test_its_own_request_does_not_outdate_a_delivery(way):
    async with open_job(config_text(WAYS[way]._replace(to='"erp"')), erp=[OK, "400"]) as job:
        await job.send("1,A,B,1")
        assert (await job.release())["released"] == 1


async def test_a_newer_request_outdates_a_dead_letter():
    async with open_job(config_text(WAYS["to"]), erp=["400"]) as job:
        await job.send("1,A,B,1")
        await job.harness.apply_config(config_text(WAYS["request"]))
        await job.send("2,A,B,2")
        assert len((await job.release())["outdated"]) == 1
        assert job.prices() == {"A": 2}


async def test_a_default_for_a_missing_response_does_not_hide_an_outdated_request(tmp_path):
    async with edit(Way(step=ENRICH.replace(" },", ', miss = "null" },')), tmp_path) as job:
        [item] = await held_items.found(job.store, "quarantine")
        assert "erp: outdated" in item.reason
        assert len(job.harness.targets["shop"].bodies) == 2


async def test_a_saga_undoes_its_calls_before_an_outdated_one(tmp_path):
    async with edit(WAYS["saga"], tmp_path) as job:
        assert [json.loads(body)["id"] for body in job.harness.targets["refund"].bodies] == ["1"]


@pytest.mark.parametrize("asked", ["erp", "route:next"])
async def test_a_further_release_of_an_outdated_saga_makes_no_call_until_an_edit(asked, tmp_path):
    way = WAYS["call"]._replace(step=WAYS["saga"].step.replace("erp", asked))
    async with edit(way, tmp_path) as job:
        charges = len(job.harness.targets["bank"].bodies)
        [item] = await held_items.found(job.store, "quarantine")
        response = await job.release("quarantine")
        await job.replay("quarantine")
        assert len(job.harness.targets["bank"].bodies) == charges
        assert (response["released"], response["outdated"]) == (0, [item.id])
        assert "overwrites a newer value" in response["warnings"][0]
        body = (await held_items.show(job.store, item.id)).original.data
        await held_items.edit(
            job.store, item.id, body.replace(b"X", b"B").replace(b"A", b"C"), OperatorAction(what="edit")
        )
        await job.release("quarantine")
        assert job.prices() == {"A": 2, "B": 1, "C": 1}


async def test_a_replay_warns_of_a_target_behind_a_response():
    way = Way(to='{ target = "shop", response = "route:next" }', source="route = true")
    async with open_job(config_text(way), shop=[PRICE] * 3) as job:
        await job.send_both_days()
        control = create_control_bus(job.harness.bus)
        request = {"kind": "held", "all": True, "name": "a", "reason": "test"}
        assert "warnings" not in await waive_rule(control, {**request, "rule": "holds nothing"})
        [warning] = (await preview_replay(control, request))["unguarded"]
        assert "may overwrite a newer value at erp" in warning
        assert (await start_replay(control, request))["unguarded"] == [warning]


async def test_a_released_undo_overwrites_no_newer_value():
    way = Way(step='{ saga = [{ ask = "erp", undo = "erp" }, { ask = "bank" }] },')
    async with open_job(config_text(way), erp=[OK, "400"], bank=["400"]) as job:
        await job.send("1,A,B,1")
        await job.send("2,A,B,2")
        assert len((await job.release("dead", keep_newer=True))["outdated"]) == 1
        assert job.prices() == {"A": 2}


@pytest.mark.parametrize("way", ["request", "saga", "topic"])
async def test_a_release_only_warns_where_the_address_may_name_many_records(way):
    async with open_job(config_text(WAYS[way], address="PUT https://erp.example.org/prices")) as job:
        await job.send("1,A,X,1", "2,B,B,2")
        await job.correct_codes()
        [warning] = (await job.release())["warnings"]
        assert "may overwrite" in warning
        assert job.prices() == {"A": 1, "B": 2}


async def test_an_update_does_not_move_a_waiting_value_onto_a_newer_one():
    async with open_job(config_text(WAYS["to"]), erp=["refused"]) as job:
        await job.send("1,Z,B,1")
        await job.send("2,A,B,2")
        steps = """{ set = { "body.sku" = "'A'" } }, { write"""
        await job.harness.apply_config(config_text(WAYS["to"]).replace("{ write", steps))
        report = await update_waiting(create_control_bus(job.harness.bus), {"target": "erp"})
        assert report["counts"] == {"overtaken": 1}


async def test_a_release_warns_of_a_target_behind_a_response():
    way = Way(to='{ target = "shop", response = "route:next" }', source="route = true")
    async with open_job(config_text(way), shop=[PRICE] * 3) as job:
        await job.send_both_days()
        await job.correct_codes()
        [warning] = (await job.release())["warnings"]
        assert "may overwrite a newer value at erp" in warning


@pytest.mark.parametrize("way", ["request in a call", "request behind a topic"])
async def test_a_second_release_is_guarded_too_in_an_encrypted_store(way, tmp_path):
    async with open_harness(encrypting(config_text(WAYS[way]), tmp_path), files=FILES, folder=tmp_path) as harness:
        answer_all(harness)
        job = Job(harness)
        await job.send_both_days()
        await job.correct_codes()
        for _ in range(2):
            await job.release()
            assert job.prices() == {"A": 2, "B": 1}


DOUBTS = {
    "PATCH by a request": config_text(WAYS["request"], address=RECORD.replace("PUT", "PATCH")),
    "PATCH in a saga": config_text(WAYS["saga"], address=RECORD.replace("PUT", "PATCH")),
    "PATCH behind a topic": config_text(WAYS["topic"], address=RECORD.replace("PUT", "PATCH")),
    "another query": config_text(WAYS["ask"], address=RECORD + "?version={body.n}"),
    "any order": config_text(WAYS["to"]).replace("target.erp = {", 'target.erp = { order_by = "none",'),
}


@pytest.mark.parametrize("doubt", DOUBTS)
async def test_a_release_that_may_overwrite_a_newer_value_is_held(doubt):
    async with open_job(DOUBTS[doubt]) as job:
        await job.send_both_days()
        await job.correct_codes()
        await job.release()
        assert job.prices() == {"A": 2, "B": 1}


@pytest.mark.parametrize("has_later", [False, True])
async def test_a_released_delivery_warns_of_later_values_behind_its_response(has_later):
    way = Way(to='{ target = "shop", response = "route:next" }', source="route = true")
    async with open_job(config_text(way), shop=["400", PRICE, PRICE]) as job:
        await job.send("1,A,B,1", *["2,A,B,2"] * has_later)
        response = await job.release()
        assert ("may overwrite a newer value at erp" in str(response["warnings"])) == has_later


async def test_a_release_warns_of_later_values_behind_dead_letters():
    text = config_text(Way(source="route = true"))
    text = text.replace("target.shop = {", 'target.shop = { dead_letters = "route:next",')
    async with open_job(text, shop=["400"] * 3) as job:
        await job.send_both_days()
        await job.correct_codes()
        [warning] = (await job.release("quarantine"))["warnings"]
        assert "may overwrite a newer value at erp" in warning


@pytest.mark.parametrize("way", ["topic", "request behind a topic"])
async def test_a_rewind_holds_only_the_released_event_that_was_outdated_the_first_time(way, tmp_path):
    async with edit(WAYS[way], tmp_path) as job:
        await job.send("4,B,B,2")
        sent = list(job.erp.bodies)
        await replay_subscription(create_control_bus(job.harness.bus), {"name": "next", "since": "earliest"})
        await job.harness.settled()
        assert sorted(job.erp.bodies) == sorted(sent * 2)
        assert job.prices() == {"A": 2, "B": 2}


async def test_a_release_warns_of_subscribers_on_other_buses(monkeypatch):
    async with open_job(config_text(WAYS["topic"])) as job:
        await job.send_both_days()
        await job.correct_codes()
        monkeypatch.setattr(job.harness.bus.subscriptions, "remote_topics", object())
        [warning] = (await job.release())["warnings"]
        assert "may overwrite a newer value at topic:prices" in warning
