"""A rollback sends no secret to an address for which it was not written."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.http_peer import answer, peer
from support.page_bus import PageBus, open_page_bus
from support.waiting import until

from esb import ConfigError
from esb.admin.changes.applying import begin, load_config, reload, roll_back
from esb.admin.changes.secret_addresses import find_misdirected, record_addresses
from esb.admin.changes.target_probe import probe_new_targets
from esb.admin.monitoring.traffic_meter import TrafficMeter
from esb.cli import esb
from esb.config.loader import load
from esb.config.locations import reject_files, save_last_good
from esb.config.model import Config
from esb.config.specs.bus import Canary
from esb.engine.bus import Bus
from esb.engine.store.journal_chain import OperatorAction
from esb.features.canary.control import load_candidate

pytestmark = pytest.mark.slow

ROLLBACK = OperatorAction(what="rollback")
HEAD = """esb = 2
defaults.owner = "a"
defaults.safe_to_repeat = true
secrets.key = "file:first"
secrets.other = "file:second"
target.out.memory = "out"
route.r = { from = { memory = "r" }, to = ["out"] }
"""
ERP = HEAD + 'auth.erp.bearer = "secret:key"\ntarget.erp = { http = "POST http://127.0.0.1:1/", auth = "erp" }\n'
MOVED = ERP.replace(":1/", ":2/")
ROUTE = 'route.send = { from = { memory = "send" }, do = [{ read = "json" }], to = ["erp"] }\n'
FILES = {"first": "key-of-the-first", "second": "key-of-the-second"}


@asynccontextmanager
async def open_started(folder: Path, text: str = ERP) -> AsyncIterator[PageBus]:
    async with open_page_bus(folder, text, FILES) as page:
        await begin(page.harness.bus)
        yield page


async def change(bus: Bus, text: str) -> None:
    bus.config.file.write_text(text)
    await reload(bus)


async def test_the_location_of_a_secret_goes_back_with_its_host(tmp_path: Path) -> None:
    async with open_started(tmp_path) as page:
        bus = page.harness.bus
        first = bus.config.hash
        await change(bus, MOVED.replace("file:first", "file:second"))
        done = await roll_back(bus, "", ROLLBACK)
        assert (bus.config.hash, done.kept) == (first, [])


async def test_a_secret_that_lets_callers_in_does_not_go_back_with_a_host(tmp_path: Path) -> None:
    callers = 'auth.callers.users.ann = "secret:key"\n'
    async with open_started(tmp_path, ERP + callers) as page:
        bus = page.harness.bus
        await change(bus, MOVED.replace("file:first", "file:second") + callers)
        with pytest.raises(ConfigError, match="S984.*--restore secrets.key$"):
            await roll_back(bus, "", ROLLBACK)


async def test_the_earlier_host_comes_back_only_with_its_login(tmp_path: Path) -> None:
    async with open_started(tmp_path) as page:
        bus = page.harness.bus
        first = bus.config.hash
        await change(bus, MOVED.replace("secret:key", "secret:other"))
        assert "--restore auth.erp" in await page.text(f"/ui/config/rollback/{first}")
        with pytest.raises(ConfigError, match="S984 target erp .* to 127.0.0.1:1.*--restore auth.erp$"):
            await roll_back(bus, "", ROLLBACK)
        await roll_back(bus, "", ROLLBACK, restore=["auth.erp"])
        assert bus.config.hash == first


@pytest.mark.parametrize("last", [MOVED + "# later", HEAD], ids=["in use", "removed"])
async def test_an_overwritten_file_must_get_its_earlier_value_back(tmp_path: Path, last: str) -> None:
    async with open_started(tmp_path) as page:
        bus = page.harness.bus
        first = bus.config.hash
        (tmp_path / "first").write_text("key-of-another-provider")
        await change(bus, MOVED)
        await change(bus, last)
        with pytest.raises(ConfigError, match="S984.*secret key.*pause what uses.*back into file:first"):
            await roll_back(bus, first, ROLLBACK)
        with pytest.raises(ConfigError, match="S984"):
            await roll_back(bus, first, ROLLBACK, restore=["secrets.key"])
        (tmp_path / "first").write_text(FILES["first"])
        await roll_back(bus, first, ROLLBACK)
        assert bus.config.hash == first


@pytest.mark.parametrize(
    ("later", "value"),
    [
        (ERP.replace(":1/", ":1/v2"), "rotated-in-place"),
        (ERP.replace(":1/", ":1/v2").replace("file:first", "file:second"), FILES["first"]),
        (HEAD, "rotated-while-unused"),
        (MOVED, FILES["first"]),
    ],
    ids=["overwritten", "new file", "removed target", "same key"],
)
async def test_a_new_key_or_a_new_host_alone_does_not_hold_up_a_rollback(
    tmp_path: Path, later: str, value: str
) -> None:
    async with open_started(tmp_path) as page:
        bus = page.harness.bus
        (tmp_path / "first").write_text(value)
        await change(bus, later)
        done = await roll_back(bus, "", ROLLBACK)
        assert (done.warnings, bus.config.targets["erp"].main_value) == ([], "POST http://127.0.0.1:1/")


async def test_a_canary_of_an_earlier_configuration_gets_no_secret_of_a_later_host(tmp_path: Path) -> None:
    async with open_started(tmp_path) as page:
        bus = page.harness.bus
        canary = Canary(config=bus.config.hash)
        await change(bus, MOVED.replace("file:first", "file:second"))
        with pytest.raises(ConfigError, match="S984 target erp would send the secret key"):
            await load_candidate(bus, bus.config, canary, bus.registry)


PASSWORD = 'password = "secret:key"'
USES = [
    f'target.t = {{ sftp = "sftp://u@HOST/in", {PASSWORD}, host_key = "SHA256:{"A" * 43}" }}',
    f'target.t = {{ ftp = "ftps://u@HOST/in", {PASSWORD} }}',
    f'target.t = {{ sql = "postgresql://u@HOST/shop", table = "t", {PASSWORD} }}',
    f'target.t = {{ sql = "odbc:DSN=HOST", table = "t", {PASSWORD} }}',
    f'route.s = {{ from = {{ amqp = "amqp://HOST", queue = "q", user = "u", {PASSWORD} }}, to = ["out"] }}',
    f'connection.c = {{ amqp = "amqp://HOST", user = "u", {PASSWORD} }}\n'
    'target.t = { connection = "c", routing_key = "a" }',
    f'lookup.l = {{ sql = "SELECT 1", key = "k", url = "postgresql://u@HOST/shop", {PASSWORD} }}',
    'auth.a = { oauth2 = "https://HOST/token", id = "esb", secret = "secret:key" }',
    'var.host = "HOST"\n'
    'target.t = { http = "POST https://{var.host}/", hosts = ["*.invalid"], headers.x-key = "secret:key" }',
    'target.t = { run = ["/bin/true", "HOST"], secrets.KEY = "secret:key" }',
]


async def test_each_kind_of_use_has_its_address(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, HEAD, FILES) as page:
        bus = page.harness.bus

        def configure(use: str, host: str) -> Config:
            return load(bus.config.file, bus.registry, text_overrides={"routes.toml": HEAD + use.replace("HOST", host)})

        async def count_refusals(running: Config, earlier: Config) -> int:
            sides = (running, bus.registry), earlier, (earlier, bus.registry)
            return len(await find_misdirected(bus.store, *sides, ()))

        for number, use in enumerate(USES):
            earlier = configure(use, "old.invalid")
            running = configure(use, "new.invalid")
            await record_addresses(bus.store, earlier, bus.registry)
            assert await count_refusals(running, earlier) == 0, use
            (tmp_path / "first").write_text(f"overwritten-{number}")
            assert await count_refusals(earlier, earlier) == 0, use
            assert await count_refusals(running, earlier) == 1, use


@pytest.mark.parametrize(
    ("on_disk", "value", "is_refused"),
    [
        (MOVED + "broken", "key-of-another-provider", True),
        (MOVED, "key-of-another-provider", True),
        (MOVED + "broken", FILES["first"], False),
        (ERP + "# held back", "rotated-in-place", False),
        (MOVED.replace("file:first", "file:second"), "rotated-in-place", False),
    ],
    ids=["broken", "held back", "same key", "same host", "new file"],
)
async def test_a_start_with_the_last_good_configuration_is_a_rollback_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, on_disk: str, value: str, is_refused: bool
) -> None:
    async with open_started(tmp_path) as page:
        config = page.harness.bus.config
        save_last_good(config)
    config.file.write_text(on_disk)
    (tmp_path / "first").write_text(value)
    if not on_disk.endswith("broken"):
        reject_files(config, "held back")
    monkeypatch.setattr("esb.cli.run.configure_logging", lambda *_: None)
    monkeypatch.setattr("esb.cli.run._run_loop", lambda _, main: main.close() or 0)
    started = await asyncio.to_thread(CliRunner().invoke, esb, ["run", "--last-good", "-f", str(config.file)])
    assert (started.exit_code, "S984" in started.stderr) == ((2, True) if is_refused else (0, False)), started.stderr


@pytest.mark.parametrize(("status", "is_refused"), [(200, False), (401, True), (None, True)])
async def test_a_rotated_value_belongs_to_the_host_that_has_taken_it(
    tmp_path: Path, status: int | None, is_refused: bool
) -> None:
    async with peer(*[answer(status or 200)] * 9) as old, peer(*[answer(200)] * 9) as new:
        first, moved = (ERP.replace("http://127.0.0.1:1/", host.url("/")) + ROUTE for host in (old, new))
        async with open_page_bus(tmp_path, first, FILES, real=["erp"]) as page:
            bus = page.harness.bus
            await begin(bus)
            (tmp_path / "first").write_text("rotated-in-place")
            if status is not None:
                await page.harness.send("send", b"{}")
                meter = bus.parts[TrafficMeter]
                await until(lambda: meter.succeeded or meter.failing_since)
            bus.config.file.write_text(moved)
            await probe_new_targets(bus, *await load_config(bus))
            await reload(bus)
            with pytest.raises(ConfigError, match="S984") if is_refused else nullcontext():
                await roll_back(bus, "", ROLLBACK)
            assert (old.url("/") in bus.config.targets["erp"].main_value) != is_refused


@pytest.mark.parametrize("url", ["http://127.0.0.1:PORT/{body.id}", "http://127.0.0.1:{var.port}/{body.id}"])
async def test_a_waiting_delivery_takes_no_new_secret_to_the_host_that_it_was_planned_for(
    tmp_path: Path, url: str
) -> None:
    target = f'target.erp = {{ http = "POST {url}", hosts = ["127.0.0.1"], auth = "erp", PAUSE }}\nvar.port = "PORT"\n'
    route = ROUTE + 'auth.erp.bearer = "secret:key"\n'
    async with peer(answer(200)) as old, peer(answer(200)) as new:
        first, moved = ((HEAD + target + route).replace("PORT", str(host.port)) for host in (old, new))
        paused = first.replace("PAUSE", 'paused = "moving"')
        async with open_page_bus(tmp_path, paused, FILES, real=["erp"]) as page:
            await page.harness.send("send", b'{"id": "7"}')
            (tmp_path / "first").write_text("key-of-another-provider")
            await change(page.harness.bus, moved.replace(", PAUSE", ""))
            await until(lambda: old.seen or new.seen)
            assert (len(old.seen), len(new.seen)) == (0, 1)
