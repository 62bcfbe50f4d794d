"""`order_by = "all"` and `"none"`, and the warning of a target whose receiver relies on order."""

import pytest
from support.small_configs import HEAD, lint_messages

from esb.testing.harness import open_harness

LAB = '[target.lab]\nmllp = "127.0.0.1:9"\n'


def about_order(text: str) -> list[str]:
    return [line for line in lint_messages(HEAD + text) if "W302" not in line and "W855" not in line]


@pytest.mark.parametrize("kind", ['mllp = "127.0.0.1:9"', 'tcp = "127.0.0.1:9"', 'serial = "line"\nframe = "lf"'])
def test_a_receiver_of_a_sequence_needs_a_decision_about_order(kind: str) -> None:
    [line] = about_order(f"[target.lab]\n{kind}\n")
    assert 'W780 target "lab" has no order_by' in line
    for order in ("all", "none", "{header.patient}"):
        assert about_order(f'[target.lab]\n{kind}\norder_by = "{order}"\n') == []


def test_a_group_is_asked_for_the_order_of_its_members() -> None:
    group = LAB + LAB.replace("lab", "spare") + '[target.labs]\nany_of = ["lab", "spare"]\n'
    [line] = about_order(group)
    assert 'W780 target "labs"' in line
    assert about_order(group + 'order_by = "all"\n') == []


def test_another_constant_is_refused_with_the_words_that_work() -> None:
    [line] = about_order(LAB + 'order_by = "ALL"\n')
    assert 'E187 target "lab": order_by is "ALL" for every message; write "all" for one sequence' in line


def test_no_order_has_no_partitions() -> None:
    [line] = about_order(LAB + 'order_by = "none"\npartitions = 4\n')
    assert "partitions need order_by" in line


@pytest.mark.slow
@pytest.mark.parametrize("kind", ['mllp = "127.0.0.1:9"', 'file = "out"'])
@pytest.mark.parametrize(("order", "is_kept"), [("all", True), ("none", False)])
async def test_all_keeps_one_sequence_through_a_retry(kind: str, order: str, is_kept: bool) -> None:
    config = f'{HEAD}[target.lab]\n{kind}\norder_by = "{order}"\n[route.r]\nfrom = {{ memory = "in" }}\nto = ["lab"]\n'
    bodies = [b"%d" % number for number in range(5)]
    async with open_harness(config) as bus:
        bus.targets["lab"].answer("503")
        for body in bodies:
            await bus.send("r", body)
        await bus.advance(600)
        await bus.settled()
        assert sorted(bus.targets["lab"].bodies) == bodies
        assert (bus.targets["lab"].bodies == bodies) == is_kept


PUT = '[target.api]\nhttp = "PUT http://127.0.0.1:9/prices/{header.id}"\n'
ROUTE = '[route.r]\nfrom = { memory = "r" }\n'


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (PUT.replace("/{header.id}", "") + "concurrency = 16\n", "with concurrency"),
        (PUT.replace("/{header.id}", "") + "batch = { count = 10 }\n", "with batch"),
        (PUT + ROUTE + 'do = [{ delay = "1m" }]\nto = ["api"]\n', "with delay"),
        (PUT + ROUTE + 'to = [{ slip = "{header.to}", allow = ["api"] }]\n', "with slip"),
    ],
)
def test_a_target_that_overwrites_gets_a_warning_where_its_order_cannot_hold(text: str, cause: str) -> None:
    [line] = about_order(text)
    assert "W780" in line
    assert cause in line
    assert about_order(text.replace("[target.api]", '[target.api]\norder_by = "none"')) == []


def test_several_values_in_the_query_of_a_constant_path_do_not_show_the_key() -> None:
    query = PUT.replace("/{header.id}", "?id={header.id}&request={message.id}")
    assert about_order(query) == []
    [line] = about_order(query.replace("{message.id}", "{header.price}"))
    assert 'W780 target "api": all values in the query of its URL count as its order key' in line


@pytest.mark.slow
@pytest.mark.parametrize(("order", "early"), [("none", b"23"), ("all", b""), ("{raw}", b"")])
async def test_deliveries_of_a_constant_url_follow_an_order_by_that_is_added(order: str, early: bytes) -> None:
    config = HEAD + ROUTE + 'to = ["api"]\n' + PUT.replace("/{header.id}", "")
    async with open_harness(config) as bus:
        bus.targets["api"].answer("500")
        for body in (b"1", b"2"):
            await bus.send("r", body)
        await bus.settled()
        await bus.apply_config(f'{config}order_by = "{order}"\n')
        await bus.send("r", b"3")
        await bus.settled()
        assert bytes(sorted(b"".join(bus.targets["api"].bodies))) == early
        await bus.advance(600)
        assert b"".join(bus.targets["api"].bodies) in ((b"231", b"321") if early else (b"123",))


@pytest.mark.slow
@pytest.mark.parametrize("order", ["all", "{raw}"])
async def test_the_advice_for_a_constant_url_lets_no_dead_letter_block_the_target(order: str) -> None:
    config = HEAD + ROUTE + 'to = ["api"]\n' + PUT.replace("/{header.id}", "")
    [line] = about_order(config.removeprefix(HEAD))
    setting = 'when_stuck = "skip"'
    assert setting in line
    async with open_harness(config) as bus:
        bus.targets["api"].answer("500", "400")
        await bus.send("r", b"1")
        await bus.settled()
        await bus.apply_config(f'{config}order_by = "{order}"\n{setting}\n')
        await bus.send("r", b"2")
        await bus.advance(600)
        assert bus.targets["api"].bodies == [b"2"]
