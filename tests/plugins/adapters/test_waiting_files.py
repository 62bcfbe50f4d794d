"""A file whose steps wait for another system does not stop its folder, at every source that reads files."""

import asyncio
import io
import json
import zipfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.remote_files.components import SECRET
from support.aws_peers import scripted
from support.file_sources import FILE_SOURCES, SourceFolder, source_folder
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.remote_folders import COMPONENTS
from support.waiting import pace, until, until_called

from esb import Accepted, Delivery, MessageError, PlanResult, Reply, Share
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.records import SenderStatus
from esb.plugin.registry import load_plugins
from esb.plugin.sources import SourceProblems
from esb.testing.harness import Double, Harness, open_config_harness

pytestmark = pytest.mark.slow

REGISTRY = load_plugins()
ENRICH = """{ enrich = "crm", with = { no = 'body.customer' }, into = "body.found" }"""
STEPS = {
    "enrich": ENRICH,
    "gather": f"""{{ split = "body.lines" }}, {ENRICH}, {{ gather = "split", whole = true }}""",
}
CONFIG = """
esb = 2
defaults.owner = "a@example.org"
secrets.login = "file:login"
target.crm = {{ http = "POST http://127.0.0.1:9/customers", only_reads = true }}
target.erp = {{ http = "POST http://127.0.0.1:9/orders", id_header = "Idempotency-Key" }}

[route.orders]
from = {{ {source}, settled = "0s", every = "1s", unpack = true }}
do = [{{ read = "json" }}, {steps}, {{ write = "json" }}]
to = ["erp"]
"""


@pytest.fixture(autouse=True)
def little_patience(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb_plugins.file_kit.waiting_files.PATIENCE_S", 0.02)


def order(customer: str) -> bytes:
    return json.dumps({"customer": customer, "lines": [{"customer": customer}]}).encode() + b"\n"


def zipped(*customers: str) -> bytes:
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for customer in customers:
            archive.writestr(f"{customer}.json", order(customer))
    return content.getvalue()


class Shop:
    """A bus that reads orders from a folder, and asks the CRM. That fails for the customers in `failures`."""

    def __init__(self, kind: str, folder: SourceFolder, root: Path, steps: str, failures: dict[str, str]) -> None:
        self.failures = failures
        self.asked: set[str] = set()
        self._root = root
        self._clock = VirtualClock()
        self._doubles = {name: Double(name, self._clock) for name in ("crm", "erp")}
        self._doubles["crm"].answer(*[self._answer] * 1000)
        main = COMPONENTS["source", kind].main
        options = {kind if key == main else key: value for key, value in folder.options.items()}
        source = ", ".join(f"{key} = {json.dumps(value)}" for key, value in options.items())
        (root / "login").write_text(SECRET)
        (root / "login").chmod(0o600)
        (root / "routes.toml").write_text(CONFIG.format(source=source, steps=steps))

    async def _answer(self, delivery: Delivery) -> Reply | str:
        customer = json.loads(await delivery.body())["no"]
        self.asked.add(customer)
        return self.failures.get(customer) or Reply(body=b'{"name":"x"}', media_type="application/json")

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Harness]:
        config = load(self._root / "routes.toml", REGISTRY)
        async with open_config_harness(
            config, REGISTRY, self._root, clock=self._clock, sources=True, doubles=self._doubles
        ) as harness:
            yield harness

    async def until(self, condition: Callable[[], Any]) -> None:
        def after_a_second() -> Any:
            self._clock.advance(1)
            return condition()

        await until(after_a_second)

    @property
    def arrived(self) -> list[str]:
        """The customer of each order that the ERP has got."""
        return sorted(
            body.partition(b'"customer":"')[2].partition(b'"')[0].decode() for body in self._doubles["erp"].bodies
        )


@pytest.mark.parametrize(("kind", "steps"), [*((kind, "enrich") for kind in FILE_SOURCES), ("file", "gather")])
async def test_later_files_pass_a_waiting_file_which_is_read_once_and_ends_in_done(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, steps: str
) -> None:
    async with source_folder(kind, tmp_path) as folder:
        shop = Shop(kind, folder, tmp_path, STEPS[steps], {"a": "500", "b": "500"})
        folder.put("a.json", order("a"))
        folder.put("b.zip", zipped("b", "c"))
        async with shop.running() as harness:
            duplicates: list[str] = []
            monkeypatch.setattr(harness.bus.counters, "duplicate", duplicates.append)
            await shop.until(lambda: shop.asked == {"a", "b", "c"})
            folder.put("d.json", order("d"))
            await shop.until(lambda: shop.arrived == ["c", "d"] and "done/d.json" in folder.list_files())
            assert [name for name in folder.list_files() if name.startswith(("done", "bad"))] == ["done/d.json"]
            shop.failures.clear()
            await shop.until(lambda: folder.list_files() == ["done/a.json", "done/b.zip", "done/d.json"])
            await harness.settled()
            assert shop.arrived == ["a", "b", "c", "d"]
            assert duplicates == []


@pytest.mark.parametrize("kind", ["file", "sftp"])
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_waiting_file_whose_steps_fail_in_the_end_moves_to_bad(
    tmp_path: Path, kind: str, restarts: bool
) -> None:
    async def refuse_in_the_end() -> None:
        folder.put("d.json", order("d"))
        await shop.until(lambda: "done/d.json" in folder.list_files())
        shop.failures.update(a="400", b="400")
        await shop.until(lambda: {"bad/a.json", "done/b.zip"} <= set(folder.list_files()))

    async with source_folder(kind, tmp_path) as folder:
        shop = Shop(kind, folder, tmp_path, ENRICH, {"a": "500", "b": "500"})
        folder.put("a.json", order("a"))
        folder.put("b.zip", zipped("b", "c"))
        async with shop.running() as harness:
            await shop.until(lambda: shop.arrived == ["c"])
            await harness.settled()
            if not restarts:
                await refuse_in_the_end()
        if restarts:
            async with shop.running():
                await refuse_in_the_end()
        files = [name for name in folder.list_files() if not name.endswith(".reason.txt")]
    assert (files, shop.arrived) == (["bad/a.json", "bad/b.zip-1-b.json", "done/b.zip", "done/d.json"], ["c", "d"])


class SlowSteps(FakeAccept):
    """The steps of the first message end when `end` is set."""

    def __init__(self) -> None:
        super().__init__([Accepted(id="slow", planned=self._planned)])
        self.end = asyncio.Event()

    async def _planned(self) -> PlanResult:
        await self.end.wait()
        return PlanResult(state="open")


@asynccontextmanager
async def reading(
    kind: str, options: dict[str, Any], accept: FakeAccept, services: FakeServices | None = None, **context: Any
) -> AsyncIterator[FakeServices]:
    component = COMPONENTS["source", kind]
    services = services or FakeServices(secrets={"login": SECRET})
    opening = component.open(
        options_of(component, settled="0s", **options), make_context(services, every=0.01, **context)
    )
    async with opening as source, running(source, accept):
        yield services


async def test_a_file_that_is_being_split_is_not_overtaken(tmp_path: Path) -> None:
    class Splitting(FakeServices):
        async def message_status(self, uid: str, /) -> SenderStatus:
            return SenderStatus("orders", "", "open", is_being_split=True)

    accept = SlowSteps()
    async with source_folder("file", tmp_path) as folder, reading("file", folder.options, accept, Splitting()):
        folder.put("a", b"1\n")
        await until(lambda: accept.taken)
        folder.put("b", b"2\n")
        await until_called(Splitting, "message_status", 5)
        assert len(accept.taken) == 1
        accept.end.set()
        await until(lambda: folder.list_files() == ["done/a", "done/b"])


async def test_another_node_does_not_take_a_waiting_file_for_a_leftover(tmp_path: Path) -> None:
    share = Share()
    share.is_contested = True
    first = SlowSteps()
    second = FakeAccept()
    async with source_folder("file", tmp_path) as folder, reading("file", folder.options, first, share=share):
        folder.put("a", b"1\n")
        await until(lambda: first.taken)
        async with reading("file", folder.options, second, share=share) as other:
            folder.put("b", b"2\n")
            await until(lambda: "done/b" in folder.list_files() and len(other.healths) > 10)
            first.end.set()
            await until(lambda: "done/a" in folder.list_files())
    assert (len(first.taken), second.taken) == (2, [])


async def test_a_later_upload_with_the_name_and_size_of_a_waiting_file_is_read(tmp_path: Path) -> None:
    accept = SlowSteps()
    async with source_folder("sftp", tmp_path) as folder, reading("sftp", folder.options, accept) as services:
        folder.put("a", b"1\n")
        await until(lambda: accept.taken)
        folder.put("a", b"2\n", time=1_700_000_001)
        await until(lambda: "done/a" in folder.list_files())
    assert [item.body for item in accept.taken] == [b"1\n", b"2\n"]
    assert {state for _, state, _ in services.healths} == {"up"}


class ProblemStates(SourceProblems):
    def __init__(self) -> None:
        self.of_files: list[str] = []

    async def report(self, key: str, state: str, title: str, reason: str) -> None:
        self.of_files.append(state)


@pytest.mark.parametrize("kind", ["file", "sftp"])
@pytest.mark.parametrize("is_later", [False, True])
async def test_a_waiting_file_corrects_only_an_earlier_rejected_file(tmp_path: Path, kind: str, is_later: bool) -> None:
    accept = SlowSteps()
    accept.answers.insert(0 if is_later else 1, MessageError("invalid", code="M100"))
    problems = ProblemStates()
    async with (
        source_folder(kind, tmp_path) as folder,
        reading(kind, folder.options, accept, problems=problems) as services,
    ):
        folder.put("a", b"1\n")
        await until(lambda: len(accept.answers) == 1)
        folder.put("a", b"2\n", time=1_700_000_001)
        await until(lambda: not accept.answers and "bad/a" in folder.list_files())
        accept.end.set()
        await until(lambda: "done/a" in folder.list_files())
        polls = len(services.healths)
        await until(lambda: len(services.healths) > polls + 2)
    assert problems.of_files[-1] == ("up" if is_later else "degraded")


async def test_a_newer_object_with_the_key_of_a_waiting_one_is_read_too(tmp_path: Path) -> None:
    accept = SlowSteps()
    async with source_folder("s3", tmp_path) as folder, reading("s3", folder.options, accept) as services:
        folder.put("a", b"1\n")
        await until(lambda: accept.taken and services.healths)
        folder.put("a", b"2\n")
        accept.end.set()
        await until(lambda: "a" not in folder.list_files())  # the stand-in ignores the condition of a copy to done
    assert [item.body for item in accept.taken] == [b"1\n", b"2\n"]


async def test_the_notification_of_a_waiting_object_is_kept_and_holds_up_no_other(tmp_path: Path) -> None:
    def announcing(key: str) -> dict[str, str]:
        record = {"eventName": "ObjectCreated:Put", "s3": {"bucket": {"name": "shop"}, "object": {"key": f"in/{key}"}}}
        return {"MessageId": key, "ReceiptHandle": key, "Body": json.dumps({"Records": [record]})}

    async def receive(request: Any) -> dict[str, Any]:
        await pace(0.01)
        return {"Messages": [notifications.pop(0)] if notifications else []}

    def deleted() -> list[str]:
        return [entry["ReceiptHandle"] for call in queue.calls("DeleteMessageBatch") for entry in call["Entries"]]

    accept = SlowSteps()
    notifications = [announcing("a"), announcing("b")]
    async with source_folder("s3", tmp_path) as folder, scripted(ReceiveMessage=receive) as queue:
        folder.put("a", b"1\n")
        folder.put("b", b"2\n")
        async with reading("s3", folder.options | {"notifications": f"{queue.endpoint}/1/q"}, accept):
            await until(lambda: deleted() == ["b"])
            assert folder.list_files() == ["a", "done/b"]
            accept.end.set()
            await until(lambda: deleted() == ["b", "a"])
        assert (folder.list_files(), len(accept.taken)) == (["done/a", "done/b"], 2)
