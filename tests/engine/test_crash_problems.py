"""A crash is a problem in the status, and a route whose changing messages crash the process is paused (R15)."""

import shutil
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from support.bus_process import BusProcess, typed
from support.faulty_bus import comes_to, ended
from support.poison import CONFIG, DEADLY, PLUGIN, prepared
from support.ports import free_port
from support.waiting import until

from esb.clock import VirtualClock
from esb.engine.ingress.route_load import RouteLoad
from esb.engine.store.crash_history import MAX_KILLS, find_culprits, read_crash_notices
from esb.engine.store.opening import open_store
from esb.engine.store.restored_copy import save_file_numbers
from esb.engine.store.sqlite.inflight_journal import MAX_CRASHES, NO_ROUTE, InStep, mark_route

ORDERS = '[route.orders]\nfrom = { http = "POST /orders" }\ndo = [{ fatal = "x" }]\nto = ["out"]\n'
FAULT = "import resource; resource.setrlimit(resource.RLIMIT_CORE, (0, 0)); os.kill(os.getpid(), 11)"


def with_orders(folder: Path, port: int) -> BusProcess:
    running_bus = prepared(folder)
    running_bus.table.write_text(CONFIG.replace("[bus]", f'[bus]\nhttp = "127.0.0.1:{port}"') + ORDERS)
    return running_bus


async def post(port: int, body: str, query: str = "") -> int:
    async with aiohttp.request("POST", f"http://127.0.0.1:{port}/orders{query}", data=body) as response:
        return response.status


async def crash_with(running_bus: BusProcess, port: int, body: str, query: str = "") -> None:
    async with running_bus.running(port):
        with pytest.raises(aiohttp.ClientError):
            await post(port, body, query)
        await ended(running_bus)


async def read_problems(running_bus: BusProcess) -> list[dict[str, Any]]:
    return (await running_bus.ask("/status"))[1]["all_problems"]


async def is_green(folder: Path) -> bool:
    return (await typed(folder, "status", "--fail-if-any"))[0] == 0


@pytest.mark.slow
async def test_a_deadly_body_is_refused_whatever_its_query_and_each_refusal_is_a_problem_r15(tmp_path: Path) -> None:
    port = free_port()
    running_bus = with_orders(tmp_path, port)
    for attempt in range(3):
        await crash_with(running_bus, port, "fatal", f"?attempt={attempt}")
    async with running_bus.running(port):
        (crash,) = await read_problems(running_bus)
        assert crash["title"] == "esb has crashed with a message of route orders"
        assert "died 3 times" in crash["reason"]
        acknowledge = crash["remedies"][-1]["command"].split()[1:]
        await typed(tmp_path, *acknowledge)
        assert await is_green(tmp_path)
        assert await post(port, "fatal", "?attempt=3") == 422
        assert await post(port, "good") == 202
        (refusal,) = await read_problems(running_bus)
        assert refusal["title"] == "esb has refused a message of route orders that crashes it"
        assert 'component="crash.orders"' in (await running_bus.ask("/metrics"))[1]


@pytest.mark.slow
async def test_changing_messages_that_crash_the_process_pause_only_their_route_r15(tmp_path: Path) -> None:
    port = free_port()
    running_bus = with_orders(tmp_path, port)
    (tmp_path / "plugins" / "fatal.py").write_text(PLUGIN.replace("os._exit(137)", FAULT))
    for attempt in range(3):
        await crash_with(running_bus, port, f"fatal at {attempt}")
    (tmp_path / "drop" / "a.txt").write_text("good")
    async with running_bus.running(port):
        assert await post(port, "fatal at 3") == 503
        await comes_to(running_bus, "deliveries", "delivered", 1)
        (pause,) = await read_problems(running_bus)
        assert pause["component"] == "route.orders"
        assert "died 3 times in a row with different messages" in pause["reason"]
        await typed(tmp_path, "resume", "route", "orders")
        assert running_bus.stop() == 0
    async with running_bus.running(port):
        assert await post(port, "good") == 202
        assert await is_green(tmp_path)
    assert "Segmentation fault" in running_bus.log.read_text()


@pytest.mark.slow
async def test_a_target_that_crashes_with_each_message_is_paused_and_its_route_goes_on_r15(tmp_path: Path) -> None:
    running_bus = prepared(tmp_path)
    (tmp_path / "plugins" / "fatal.py").write_text(DEADLY.replace("os._exit(137)", FAULT).replace("0.2", "0"))
    deadly = CONFIG.replace('file = "out"\nname = "{message.id}.txt"', 'deadly = "x"\nconcurrency = 1')
    running_bus.table.write_text(deadly.replace('do = [{ fatal = "x" }]', ""))
    for name in "abcd":
        (tmp_path / "drop" / f"{name}.txt").write_text(f"fatal {name}")
    for _ in range(7):  # two deliveries are parked after three crashes each
        running_bus.start()
        await ended(running_bus)
    (tmp_path / "drop" / "e.txt").write_text("good")
    async with running_bus.running():
        await until(lambda: not (tmp_path / "drop" / "e.txt").exists(), "the route goes on")
        problems = await read_problems(running_bus)
        assert any("different messages of this target" in problem["reason"] for problem in problems)
        assert "crash.dropped" in [problem["component"] for problem in problems]


ORDERS_MARK = mark_route("orders")
QUIET = InStep(ORDERS_MARK, blamed_from=1, is_receiving=True)
BUSY = QUIET._replace(blamed_from=MAX_CRASHES)
STAGED = BUSY._replace(is_receiving=False)
OTHER = QUIET._replace(route=mark_route("other"))
End = dict[str, InStep]
"""The messages that are in a step when the process ends. One whose name begins with ! causes a fault."""


async def judge(folder: Path, ends: Sequence[End]) -> tuple[list[int], list[int | str]]:
    """Ends a store's process in these ways. Returns the routes that have a notice, and those to pause."""
    clock = VirtualClock()
    for number, end in enumerate(ends):
        async with open_store(folder / str(number), clock=clock, durable=False) as store:
            with ExitStack() as steps:
                for name, step in end.items():
                    steps.enter_context(store.inflight.track("body", name, step))
                    store.inflight.fault_file.write_text("SIGSEGV" if name.startswith("!") else "")
                shutil.copytree(store.folder, folder / str(number + 1), ignore=shutil.ignore_patterns("*-shm", "lock"))
        save_file_numbers(folder / str(number + 1))
    async with open_store(folder / str(len(ends)), clock=clock, durable=False) as store:
        notices = await store.read(read_crash_notices)
        culprits = await store.read(find_culprits, clock.now())
    return sorted(notice.route for notice in notices), [name for _, name in culprits]


def each(step: InStep, names: Sequence[str]) -> list[End]:
    return [{name: step} for name in names]


ENDS: dict[str, tuple[list[End], list[int], list[int]]] = {
    "kills of an idle bus": ([{}] * 3, [], []),
    "many kills": ([{}] * MAX_KILLS, [NO_ROUTE], []),
    "kills under load": (each(BUSY, "abcde"), [], []),
    "kills of a first wave of messages": ([{f"a{n}": QUIET, f"b{n}": QUIET} for n in range(3)], [], []),
    "kills while other routes work": ([{name: QUIET, name * 2: OTHER} for name in "abc"], [], []),
    "one end in a quiet route": (each(QUIET, "a"), [ORDERS_MARK], []),
    "one fault under load": (each(BUSY, ["!a"]), [ORDERS_MARK], []),
    "one message": (each(QUIET, "aaa"), [ORDERS_MARK], []),
    "changing messages": (each(QUIET, "abc"), [ORDERS_MARK], [ORDERS_MARK]),
    "faults under load": (each(BUSY, ["!a", "!b", "!c"]), [ORDERS_MARK], [ORDERS_MARK]),
    "stored messages": (each(STAGED, "aaabbbccc"), [ORDERS_MARK], [ORDERS_MARK]),
    "an interrupted series": ([*each(QUIET, "ab"), {}, *each(QUIET, "c")], [ORDERS_MARK], []),
    "two routes in turn": (
        [{"a": QUIET}, {"x": OTHER}, {"b": QUIET}, {"y": OTHER}, {"c": QUIET}],
        sorted([ORDERS_MARK, OTHER.route]),
        [ORDERS_MARK],
    ),
    "twenty ends under load": (each(BUSY, "abcdefghijklmnopqrst"), [NO_ROUTE], [ORDERS_MARK]),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", ENDS)
async def test_an_end_is_blamed_on_a_route_only_if_it_is_no_chance_r15(tmp_path: Path, way: str) -> None:
    ends, noticed, paused = ENDS[way]
    assert await judge(tmp_path, ends) == (noticed, paused)


@pytest.mark.parametrize(
    ("every_s", "takes_s", "is_quiet"), [(1.0, 0.001, True), (0.001, 0.0001, False), (1.0, 0.5, False)]
)
def test_a_route_is_quiet_if_it_has_few_and_quick_messages(every_s: float, takes_s: float, is_quiet: bool) -> None:
    load = RouteLoad("orders")
    for number in range(30):
        load.describe_step(number * every_s)
        load.add_plan(takes_s)
    assert load.describe_step(30 * every_s) == (QUIET if is_quiet else BUSY)
    assert load.describe_step(30 * every_s + 10) == QUIET
