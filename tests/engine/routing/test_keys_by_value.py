"""Each user of a key takes each spelling of a value alike, and each spelling of "no value"."""

import asyncio
import json
import re
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec import Struct
from support.former_keys import storing_former_keys
from support.waiting import until

from esb.admin.messages.past_configs import running_replanner
from esb.admin.store import message_queries
from esb.dry_run.explain import example_message, explain
from esb.engine.routing.compiled_route import fill_template
from esb.engine.store.journeys import list_deliveries
from esb.errors import Conflict
from esb.expressions import Environment
from esb.expressions.key_template import KeyTemplate
from esb.message.trees.item_scope import FileScope
from esb.message.values.typed_values import with_decimal_mark
from esb.plugin.option_types import AS_KEY
from esb.testing.harness import Harness, open_harness

HUNDREDS = ["100", "100.0", "1e2", '"100"', '" 100 "', '"100.00"', '{"@unit": "kg", "#text": "100"}']
NO_VALUES = [None, "null", '""', '" "', '{"@xsi:nil": "true"}']
"""JSON for the field `k`; None leaves it out."""
FILES = {
    "lookups/plants.csv": "code,land,town\n100.00,DE,Ulm\n007,DE,Bonn\n",
    "lookups/joined.csv": "code,town\nDE-100,Ulm\nDE-007,Bonn\n",
    "lookups/rules.csv": "code,town\n100,Ulm\n007,Bonn\n(empty),nowhere\n,other\n",
}
HEAD = """esb = 2
[defaults]
owner = "tests@example.org"
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "town"
[lookup.pairs]
csv = "plants.csv"
key = ["land", "code"]
value = "town"
[lookup.joined]
csv = "joined.csv"
key = "code"
value = "town"
[decision.rules]
csv = "rules.csv"
when = { code = 'body.k' }
[topic.events]
partition_by = "{body.k}"
[target.out]
http = "POST http://127.0.0.1:1/out"
"""


class User(Struct, frozen=True):
    """A place that takes a key: options of the target and of the route, and steps. `shows` says where the key has its
    effect, and `no_value` what a message without a value gets there."""

    shows: str
    no_value: Any
    steps: str = ""
    route: str = ""
    target: str = ""
    to: str = "out"

    def config(self) -> str:
        steps = ", ".join(filter(None, ['{ read = "json" }', self.steps]))
        route = f'[route.r]\nfrom = {{ http = "POST /r" }}\nto = ["{self.to}"]\ndo = [{steps}]\n{self.route}\n'
        return f"{HEAD}{self.target}\n{route}"


def expression(text: str, no_value: Any = "other") -> User:
    return User("town", no_value, f"""{{ set = {{ "body.town" = '{text}' }} }}""")


def enrich(table: str, key: str) -> User:
    return User("town", "other", f"""{{ enrich = "{table}", with = '{key}', into = "body.town", miss = "other" }}""")


SUBSCRIBER = '[route.s]\nfrom = { topic = "events" }\nto = ["out"]'
USERS = {
    "translate": expression('translate(body.k, {"100": "Ulm", "007": "Bonn"}, "other")'),
    "translate by numbers": expression('translate(body.k, {100: "Ulm", "007": "Bonn"}, "other")'),
    "translate of no value": expression('translate(body.k, {"100.0": "Ulm", "007": "Bonn", "": "none", 7: "other"})', "none"),
    "lookup": expression('lookup("plants", body.k, "other")'),
    "lookup by two columns": expression('lookup("pairs", ["DE", body.k], "other")'),
    "enrich": enrich("plants", "{body.k}"),
    "enrich by two columns": enrich("pairs", '{["DE", body.k]}'),
    "enrich by two placeholders": enrich("joined", '{"DE"}-{body.k}'),
    "decision table": User("town", {"town": "nowhere"}, '{ decide = "rules", into = "body.town" }'),
    "groupBy": expression('[body, {"k": 100}, {"k": "007"}, {}].groupBy(x, x.k)[default(body.k, "")].map(x, has(x.n) ? "own" : string(default(x.k, "none")))', ["own", "none"]),
    "once": User("repeat", "refused", route='once = "{body.k}"'),
    "once of two placeholders": User("repeat", "refused", route='once = "{body.n}-{body.k}"'),
    "once of a part": User("repeat", "refused", """{ set = { "body.rows" = "[body]" } }, { split = "body.rows", once = "{body.k}" }"""),
    "gather": User("group", "refused", '{ gather = "{body.k}", until = { count = "2", idle = "1h" } }'),
    "resequence": User("repeat", "refused", '{ resequence = "{body.n}", key = "{body.k}" }'),
    "order_by": User("order key", "", target='order_by = "{body.k}"'),
    "partition_by": User("order key", "", route=SUBSCRIBER, target='order_by = "{source.key}"', to="topic:events"),
    "business key": User("business key", None, route='keys = { k = "{body.k}" }'),
}  # fmt: skip


def body(spelling: str | None) -> str:
    return '{"n": 1}' if spelling is None else f'{{"n": 1, "k": {spelling}}}'


async def send_all(bus: Harness, spellings: Sequence[str | None]) -> None:
    for spelling in spellings:
        await bus.send("r", body(spelling), can_reject=False)
        await bus.settled()


async def effects(user: User, spellings: Sequence[str | None]) -> list[Any]:
    """The towns or keys of the messages, or the number of messages in each delivery."""
    async with open_harness(user.config(), files=FILES) as bus:
        await send_all(bus, spellings)
        rows = await bus.bus.store.query(message_queries.messages)
        delivered = [json.loads(data) for data in bus.targets["out"].bodies]
        if refused := [row for row in rows if row.state == "quarantined"]:
            return [
                "refused" if row.reason.endswith(("has no value", "is missing")) else row.reason for row in refused
            ] + delivered
        if user.shows == "order key":
            found = await bus.bus.store.query(list_deliveries)
            return sorted(row.order_key or "" for row in found if row.target == "out")
        if user.shows == "business key":
            return sorted((row.keys.get("k") for row in rows), key=str)
        return [
            item["town"] if user.shows == "town" else len(item) if user.shows == "group" else 1 for item in delivered
        ]


@pytest.mark.slow
@pytest.mark.parametrize("name", USERS)
async def test_all_spellings_of_a_number_are_one_key_and_a_code_with_zeros_is_another(name: str) -> None:
    user = USERS[name]
    spellings = HUNDREDS[:-1] if user.shows in ("repeat", "group") else HUNDREDS
    found = await effects(user, [*spellings, '"007"', '"7"'])
    match user.shows:
        case "town":
            assert found[:-2] == [found[0]] * len(spellings)
            assert found[0] in ("Ulm", {"town": "Ulm"}, ["own", "100"])
            assert found[-2] in ("Bonn", {"town": "Bonn"}, ["own", "007"])
            assert found[-1] in ("other", {"town": "other"}, ["own"])
        case "repeat":
            assert found == [1, 1, 1]
        case "group":
            assert found == [2, 2, 2]
        case _:
            assert found == ["007", *["100"] * len(spellings), "7"]


@pytest.mark.slow
@pytest.mark.parametrize("name", USERS)
async def test_all_spellings_of_no_value_have_one_effect(name: str) -> None:
    assert await effects(USERS[name], NO_VALUES) == [USERS[name].no_value] * len(NO_VALUES)


GROUP_MAP = "[map.m]\nn = 'size(group)'"
JOINING = {
    "by": User("", None, """{ map = "m", each = '[body, {"k": 1}]', by = 'KEY' }, { write = "json" }""", GROUP_MAP),
    "by of two": User(
        "", None, """{ map = "m", each = '[body, {"k": 1}]', by = ['1', 'KEY'] }, { write = "json" }""", GROUP_MAP
    ),
    "groupBy": expression("size([body].groupBy(item, KEY))"),
    "distinctBy": expression("size([body].distinctBy(item, KEY))"),
    "groupBy of two": expression("size([body].groupBy(item, [item.n, KEY]))"),
    "groupBy beside a default": expression('size([body].groupBy(item, [default(item.a, ""), KEY]))'),
    "gather beside a default of a list": User(
        "", None, """{ gather = '{[default(body.a, ""), body.n, KEY]}', until = { count = "1", idle = "1h" } }"""
    ),
    "order_by of a target": User("", None, target="order_by = '{KEY}'"),
    "order_by of a route": User("", None, route="order_by = '{KEY}'"),
    "order_by of two": User("", None, route="order_by = '{body.n}-{KEY}'"),
    "order_by of parts": User(
        "", None, """{ set = { "body.rows" = "[body]" } }, { split = "body.rows", order_by = '{KEY}' }"""
    ),
    "partition_by": User(
        "", None, route="[topic.t]\npartition_by = '{KEY}'\n" + SUBSCRIBER.replace("events", "t"), to="topic:t"
    ),
    "once of a list": User("", None, route="once = '{[body.n, KEY]}'"),
    "gather of a list": User("", None, """{ gather = '{[body.n, KEY]}', until = { count = "1", idle = "1h" } }"""),
    "lookup": expression('lookup("blank", KEY, "other")'),
    "enrich": enrich("blank", "{KEY}"),
}
"""The places where a key without a value is not refused."""


WITH_DEFAULT = [pytest.param(name, True, marks=[pytest.mark.soak] if at % 3 else []) for at, name in enumerate(JOINING)]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "has_default"), [(name, False) for name in JOINING] + WITH_DEFAULT)
@pytest.mark.soak(ci_step=6)
async def test_an_empty_key_is_explained_unless_it_has_a_default(name: str, has_default: bool) -> None:
    field = "item.k" if name.startswith(("by", "groupBy", "distinctBy")) else "body.k"
    default = '"none"' if name in ("lookup", "enrich") else '""'
    text = JOINING[name].config().replace("KEY", f"default({field}, {default})" if has_default else field)
    text += '[lookup.blank]\ncsv = "blank.csv"\nkey = "code"\nvalue = "town"\n'
    async with open_harness(text, files=FILES | {"lookups/blank.csv": "code,town\n,Ulm\n7,Bonn\n"}) as bus:
        for spelling in ["7", *NO_VALUES[name.endswith(("of a list", "distinctBy")) :]]:
            message = example_message("r", body(spelling).encode(), {}, 0.0)
            explained = await explain(running_replanner(bus.bus), message)
            is_said = any("without a value" in line.text for line in explained.lines)
            assert is_said == (spelling != "7" and not has_default), spelling


@pytest.mark.slow
@pytest.mark.parametrize("name", ["order_by", "business key"])
async def test_all_spellings_of_true_and_false_are_one_key_each(name: str) -> None:
    found = await effects(USERS[name], ["false", '"False"', '"FALSE"', "true", '"true"', '"True"', '"TRUE"'])
    assert found == ["false"] * 3 + ["true"] * 4


async def test_an_element_that_would_give_the_empty_key_is_refused() -> None:
    assert await effects(USERS["once"], ['{"@value": ""}']) == ["refused"]


async def test_an_element_with_its_data_in_attributes_has_one_key_in_any_layout() -> None:
    one, other = await effects(USERS["order_by"], ['{"@value": "7"}', '{"@value": "7", "#text": "\\n "}'])
    assert one == other != ""


async def test_a_placeholder_with_a_default_may_be_empty_in_a_key_of_several() -> None:
    user = User("repeat", None, route="""once = '{body.n}-{default(body.k, "")}'""")
    assert await effects(user, [None, "null"]) == [1]


async def test_a_repeat_with_another_value_is_still_a_conflict() -> None:
    async with open_harness(USERS["once of a part"].config(), files=FILES) as bus:
        for text in ('{"k": 100, "sum": 1.50}', '{"k": 100.0, "sum": "1.5"}', '{"k": 100, "sum": 15}'):
            await bus.send("r", text)
            await bus.settled()
        [held] = await bus.bus.store.query(message_queries.messages, state="quarantined")
        assert held.reason.startswith("conflict")
        assert len(bus.targets["out"].bodies) == 1


MEMBERS = [f"m{number}" for number in range(8)]
ANY_OF = User(
    "member", None, to="any",
    target="".join(f'[target.{name}]\nmemory = "{name}"\n' for name in MEMBERS)
    + f'[target.any]\nany_of = {json.dumps(MEMBERS)}\nby = "sticky:{{body.k}}"',
)  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("spellings", [HUNDREDS, NO_VALUES])
async def test_all_spellings_of_a_key_choose_the_same_member(spellings: list[str | None]) -> None:
    async with open_harness(ANY_OF.config(), files=FILES) as bus:
        await send_all(bus, spellings)
        assert max(len(bus.targets[name].bodies) for name in MEMBERS) == len(spellings)


def test_a_delivery_that_an_earlier_release_has_planned_still_chooses_its_member() -> None:
    template = Environment().compile_template("sticky:{body.k}")
    assert fill_template(template, AS_KEY, {"body.k": "100.0"}) == "sticky:100.0"
    assert fill_template(template, AS_KEY, {"body.k": "100.0", "key:body.k": "100"}) == "sticky:100"


# Keys that the store has in their former spelling

OLD_SPELLINGS = ["100.0", '" 200"', "3E+2", "true", "[4, 5.0]"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["once", "once of a part"])
async def test_a_key_in_its_former_spelling_stops_its_repeat(name: str) -> None:
    async with open_harness(USERS[name].config(), files=FILES) as bus:
        with storing_former_keys():
            await send_all(bus, [*OLD_SPELLINGS, "600"])
        await send_all(bus, [*OLD_SPELLINGS, "600"])
        assert len(bus.targets["out"].bodies) == len(OLD_SPELLINGS) + 1
        assert await bus.bus.store.query(message_queries.messages, state="quarantined") == []


async def test_a_former_key_of_a_route_that_another_route_sends_to_stops_its_repeat() -> None:
    second = '[route.s]\nfrom = { route = true }\ndo = [{ read = "json" }]\nonce = "{body.k}"\nto = ["out"]'
    user = User("repeat", None, route=second, to="route:s")
    async with open_harness(user.config(), files=FILES) as bus:
        with storing_former_keys():
            await send_all(bus, OLD_SPELLINGS)
        await send_all(bus, OLD_SPELLINGS)
        assert len(bus.targets["out"].bodies) == len(OLD_SPELLINGS)


@pytest.mark.slow
async def test_a_group_under_a_former_key_takes_its_members() -> None:
    async with open_harness(USERS["gather"].config(), files=FILES) as bus:
        with storing_former_keys():
            await send_all(bus, OLD_SPELLINGS)
        await send_all(bus, [*OLD_SPELLINGS, "100.0", "100"])
        assert [len(json.loads(data)) for data in bus.targets["out"].bodies] == [2] * (len(OLD_SPELLINGS) + 1)


async def test_a_sequence_under_a_former_key_goes_on() -> None:
    async with open_harness(USERS["resequence"].config(), files=FILES) as bus:
        with storing_former_keys():
            for number in (1, 3):
                await bus.send("r", f'{{"n": {number}, "k": 100.0}}')
            await bus.settled()
        await bus.send("r", '{"n": 2, "k": 100.0}')
        await bus.settled()
        assert [json.loads(data)["n"] for data in bus.targets["out"].bodies] == [1, 2, 3]


@pytest.mark.slow
async def test_a_new_delivery_waits_behind_one_under_a_former_key() -> None:
    async with open_harness(USERS["order_by"].config(), files=FILES) as bus:
        bus.targets["out"].answer("500")
        with storing_former_keys():
            await bus.send("r", '{"n": 1, "k": 100.0}')
            await bus.settled()
        await bus.send("r", '{"n": 2, "k": 100.0}')
        assert await bus.run_until_done(3600)
        assert [json.loads(data)["n"] for data in bus.targets["out"].bodies] == [1, 2]


async def test_a_waiting_sender_gets_the_reply_that_names_its_key_in_another_spelling() -> None:
    text = f"""{HEAD}
[route.r]
from = {{ http = "POST /r", reply = {{ from = "route:confirmed", timeout = "20s" }} }}
do = [{{ read = "json" }}]
keys = {{ k = "{{body.k}}" }}
to = ["out"]
[route.confirmed]
from = {{ http = "POST /confirmed" }}
do = [{{ read = "json" }}, {{ answers = "{{body.k}}" }}]
"""
    async with open_harness(text, files=FILES) as bus:
        sender = asyncio.ensure_future(bus.send("r", body("100.0")))
        await until(lambda: bus.targets["out"].bodies)
        await bus.send("confirmed", body('" 1e2"'))
        reply = (await sender).reply
        assert reply is not None
        assert json.loads(reply.body)["k"] == " 1e2"


# Declared texts

HANDOVER = User(
    "repeat",
    None,
    route='[route.s]\nfrom = { route = true }\ndo = [{ read = "json" }]\nonce = "{body.k}"\nto = ["out"]',
    to="route:s",
)


@pytest.mark.slow
@pytest.mark.parametrize("stored", [[], ['"1.10"', '"100"']])
@pytest.mark.parametrize("user", [HANDOVER, *(user for name, user in USERS.items() if name.startswith("once"))])
async def test_declared_codes_are_different_keys_and_a_key_from_before_stops_its_repeat(
    user: User, stored: list[str]
) -> None:
    async with open_harness(user.config(), files=FILES) as bus:
        await send_all(bus, stored)
        await bus.apply_config(user.config().replace("{body.k}", "{string(body.k)}"))
        new = ['"2.1"', '"2.10"', '"2E2"', '"200"']
        await send_all(bus, [*stored, *new, *new])
        assert len(bus.targets["out"].bodies) == len(stored) + len(new)
        assert await bus.bus.store.query(message_queries.messages, state="quarantined") == []


@pytest.mark.parametrize("name", [name for name, user in USERS.items() if user.shows in ("order key", "business key")])
async def test_a_declared_text_keeps_its_letters_in_a_key(name: str) -> None:
    user = USERS[name]
    config = re.sub(r"\{(body\.k|source\.key)\}", r"{string(\1)}", user.config())
    async with open_harness(config, files=FILES) as bus:
        await send_all(bus, ['"1.10"'])
        keys = [row.order_key for row in await bus.bus.store.query(list_deliveries)]
        keys += [row.keys.get("k") for row in await bus.bus.store.query(message_queries.messages)]
        assert "1.10" in keys


async def test_declared_codes_of_a_header_are_different_keys_for_the_same_body() -> None:
    async with open_harness(User("repeat", None, route='once = "{string(header.v)}"').config(), files=FILES) as bus:
        for version in ("1.1", "1.10", "1.10"):
            await bus.send("r", "{}", headers={"v": version}, can_reject=False)
            await bus.settled()
        assert len(bus.targets["out"].bodies) == 2


def test_a_key_with_thousands_knows_the_text_that_release_0_4_has_stored() -> None:
    template = Environment().compile_template("{body.a}-{body.b}")
    scope = FileScope(",")
    scope["body"] = with_decimal_mark({"a": "1,50", "b": "1.250"}, ",")
    key = KeyTemplate(template).fill_once(scope)
    assert (key.text, key.former) == ("1.5-1250", "1.5-1.250")


@pytest.mark.slow
async def test_a_part_with_a_declared_key_stops_its_repeat_without_the_type() -> None:
    user = USERS["once of a part"]
    async with open_harness(user.config().replace("{body.k}", "{string(body.k)}"), files=FILES) as bus:
        await send_all(bus, ['"A1"'])
        await bus.apply_config(user.config())
        await send_all(bus, ['"A1"'])
        assert len(bus.targets["out"].bodies) == 1
        assert await bus.bus.store.query(message_queries.messages, state="quarantined") == []


TEXT_V = '{ read = "json", types = { v = "text", "rows.v" = "text" } }'


@pytest.mark.slow
@pytest.mark.parametrize("name", ["once", "once of a part"])
@pytest.mark.parametrize("spelling", ['"{}"', "{}"])
async def test_another_declared_text_under_one_key_is_a_conflict_and_no_repeat(name: str, spelling: str) -> None:
    async with open_harness(USERS[name].config().replace('{ read = "json" }', TEXT_V), files=FILES) as bus:
        refused = []
        for at, version in enumerate(["1.1", "1.1", "1.10"]):
            try:
                await bus.send("r", f'{{"k": 1,{" " * at}"v": {spelling.format(version)}}}')
            except Conflict:
                refused.append(version)
            await bus.settled()
        held = await bus.bus.store.query(message_queries.messages, state="quarantined")
        assert (refused, [row.reason[:8] for row in held]) == ((["1.10"], []) if name == "once" else ([], ["conflict"]))
        assert len(bus.targets["out"].bodies) == 1


@pytest.mark.slow
async def test_a_part_from_before_its_types_still_stops_its_repeat() -> None:
    config = USERS["once of a part"].config()
    async with open_harness(config, files=FILES) as bus:
        for text in (config, config.replace('{ read = "json" }', TEXT_V)):
            await bus.apply_config(text)
            await bus.send("r", '{"k": 1, "v": "1.10"}', can_reject=False)
            await bus.settled()
        assert len(bus.targets["out"].bodies) == 1
        assert await bus.bus.store.query(message_queries.messages, state="quarantined") == []
