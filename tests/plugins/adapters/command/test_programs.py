"""Programs and functions of one's own in a route."""

import asyncio
import threading
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from esb import ConfigError, Message, MessageError, OptionError, blocking
from esb.engine.store.outbox.engine_queries import message_state
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness

HEAD = """
esb = 2
[bus]
step_timeout = "200ms"
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
"""


def route(*steps: str) -> str:
    return f'{HEAD}[route.orders]\nfrom = {{ memory = "orders" }}\ndo = [{", ".join(steps)}]\nto = ["erp"]\n'


async def outcome(bus: Any, body: bytes | str = b"x") -> str:
    uid = (await bus.send("orders", body)).id
    await bus.settled()
    state = await bus.bus.store.read(message_state, uid)
    return f"{state.state} {state.reason}".strip()


async def test_a_body_goes_through_a_program_that_may_take_longer_than_a_step_computes(tmp_path: Path) -> None:
    """R18 stops what computes, not what waits."""
    steps = (
        '{ read = "json" }',
        '{ run = ["/bin/sh", "-c", "/bin/sleep 0.7; /usr/bin/tr a-z A-Z; printf %s $0", "{body.id}"] }',
    )
    async with open_harness(route(*steps)) as bus:
        assert await outcome(bus, '{"id": "q"}') == "done"
        assert bus.targets["erp"].bodies == [b'{"ID": "Q"}q']


@pytest.mark.slow
async def test_the_clock_of_a_test_stands_still_while_a_program_runs() -> None:
    """Else its days go by before there is anything to deliver."""
    async with open_harness(route('{ run = ["/bin/sleep", "0.3"] }')) as bus:
        before = bus.clock.now()
        sender = asyncio.ensure_future(bus.send("orders", b"x"))
        assert await bus.run_until_done(86_400, sender)
        assert bus.clock.now() - before < 60


async def test_an_exit_code_drops_refuses_or_is_tried_again(tmp_path: Path) -> None:
    """The program counts its runs in a file, because its own folder is new each time."""
    count = tmp_path / "count"
    script = f"echo >> {count}; echo said >&2; read code; test $code = 3 && test $(wc -l < {count}) -gt 2 && exit 0; exit $code"
    step = f'{{ run = ["/bin/sh", "-c", "{script}"], env = {{ PATH = "/usr/bin:/bin" }}, exit = {{ 3 = "transient", 4 = "drop" }} }}'
    async with open_harness(route(step)) as bus:
        assert await outcome(bus, b"4\n") == "dropped /bin/sh ended with 4: said"
        assert await outcome(bus, b"5\n") == "quarantined /bin/sh: it ended with 5: said"
        count.unlink()
        assert await outcome(bus, b"3\n") == "done"
        assert count.read_text() == "\n" * 3


async def test_a_program_answers_the_sender_as_a_target() -> None:
    config = (
        HEAD
        + """
[target.legacy]
run = ["/bin/sh", "-c", "cat; printf ' for %s' $0", "{body.name}"]
env = { PATH = "/bin:/usr/bin" }
[route.orders]
from = { http = "POST /orders", reply = "from:legacy" }
do = [{ read = "json" }]
to = ["legacy"]
"""
    )
    async with open_harness(config, real=["legacy"]) as bus:
        accepted = await bus.send("orders", '{"name":"Ada"}')
        assert accepted.reply is not None
        assert accepted.reply.body == b'{"name":"Ada"} for Ada'


def pricing(threads: list[int]) -> ModuleType:
    """The file that someone wrote."""
    module = ModuleType("pricing")

    def discount(message: Message) -> Message:
        threads.append(threading.get_ident())
        if message.body["total"] < 0:
            raise MessageError("less than nothing")
        return message.with_body({**message.body, "total": message.body["total"] - 1})

    def each(message: Message) -> list[Message]:
        return [message.with_body(line) for line in message.body["lines"]]

    def changes(message: Message) -> Message:
        message.body["total"] = 0
        return message

    async def waits(message: Message) -> Message:
        return message

    for function in (discount, each, changes, waits):
        setattr(module, function.__name__, function)
    module.slow = blocking(lambda message: discount(message))  # type: ignore[attr-defined]
    return module


async def test_a_function_of_ones_own_is_a_step_and_runs_off_the_loop_where_it_says_that_it_blocks() -> None:
    threads: list[int] = []
    for name in ("discount", "slow"):
        config = route('{ read = "json" }', f'{{ python = "pricing:{name}" }}', '{ write = "json" }')
        async with open_harness(config, plugins=[pricing(threads)]) as bus:
            assert await outcome(bus, '{"total": 5}') == "done"
            assert await outcome(bus, '{"total": -5}') == "quarantined less than nothing"
            assert bus.targets["erp"].bodies == [b'{"total":4}']
    assert [thread == threading.get_ident() for thread in threads] == [True, True, False, False]


async def test_a_function_may_make_several_messages_but_not_change_one_in_place() -> None:
    config = route('{ read = "json" }', '{ python = "pricing:each" }', '{ write = "json" }')
    async with open_harness(config, plugins=[pricing([])]) as bus:
        assert await outcome(bus, '{"lines": [1, 2]}') == "done"
        assert bus.targets["erp"].bodies == [b"1", b"2"]
    config = route('{ read = "json" }', '{ python = "pricing:changes" }', '{ write = "json" }')
    async with open_harness(config, plugins=[pricing([])]) as bus:
        assert "changed the body in place" in await outcome(bus, '{"total": 5}')


async def test_an_async_function_is_refused_before_any_message() -> None:
    with pytest.raises(ConfigError, match="async function"):
        async with open_harness(route('{ python = "pricing:waits" }'), plugins=[pricing([])]):
            raise AssertionError


def test_a_file_that_a_stranger_could_write_gives_no_function(tmp_path: Path) -> None:
    (tmp_path / "pricing.py").write_text("def discount(message):\n    return message\n")
    (tmp_path / "open.py").write_text("def discount(message):\n    return message\n")
    tmp_path.chmod(0o755)
    (tmp_path / "pricing.py").chmod(0o644)
    (tmp_path / "open.py").chmod(0o666)
    registry = load_plugins(tmp_path)
    assert callable(registry.function("pricing:discount"))
    for reference, output in {
        "open:discount": "may be written by others",
        "pricing:discuont": 'did you mean "discount"',
        "prices:discount": 'file not found: "prices.py"',
        "pricing": "has no function",
        "pricing:__name__": "has no function",
    }.items():
        with pytest.raises(OptionError, match=output) as raised:
            registry.function(reference)
        assert raised.value.problems[0].code == "E387"
