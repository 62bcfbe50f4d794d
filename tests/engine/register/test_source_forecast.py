"""A source that would read again, or continue at the position of another, is named before it does."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace
from support.remote_folders import COMPONENTS, login_for, services_for
from support.servers.samba import running_samba
from support.servers.sshd import running_sshd
from support.servers.vsftpd import running_vsftpd

from esb.admin.changes import applying
from esb.admin.changes.source_moves import describe_source_moves
from esb.config.loader import load
from esb.engine.register.naming import match_parts, read_known, with_names
from esb.engine.register.saved_positions import read_paused
from esb.engine.register.source_inputs import leaves_files
from esb.engine.reload import switch_config
from esb.engine.store.pause_table import read_pauses
from esb.errors import StoreError
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

pytestmark = pytest.mark.slow

POSITION = json.dumps({"column": "sales.id", "latest": {"kind": "int", "text": "3"}}).encode()
QUERY_POSITION = POSITION.replace(b"sales", b"a query")


def table(database: str, reads: str = 'table = "sales"', by: str = 'growing = "id"') -> str:
    return f'{{ sql = "sqlite:///{database}.db", {reads}, {by} }}'


def query(text: str) -> str:
    return table("a", f'query = "SELECT * FROM ({text})"')


def route(name: str, *sources: str, was: str = "") -> str:
    rename = f'was = "{was}"\n' if was else ""
    return f'[route.{name}]\n{rename}from = [{", ".join(sources)}]\nto = ["erp"]\n'


def whole(routes: str) -> str:
    return f'esb = 2\n[defaults]\nowner = "it"\n[target.erp]\nmemory = "erp"\n{routes}'


@asynccontextmanager
async def start(folder: Path, text: str, *, sources: bool = False) -> AsyncIterator[Harness]:
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    async with open_config_harness(config, registry, folder, sources=sources) as harness:
        await applying.begin(harness.bus)
        yield harness


async def read_all(harness: Harness) -> None:
    """Gives each source a position."""
    config = harness.bus.config
    for stored in config.routes:
        for name, spec in config.named_sources(stored).items():
            position = QUERY_POSITION if getattr(spec.options, "query", None) else POSITION
            await harness.bus.services.save_checkpoint(name, bytes(12) if leaves_files(spec) else position)


async def list_warnings(harness: Harness, text: str) -> list[str]:
    bus = harness.bus
    bus.config.file.write_text(text)
    config = load(bus.config.file, bus.registry)
    register = match_parts(read_known(config), config)
    after = with_names(config, register)
    notes = await asyncio.to_thread(describe_source_moves, bus.config, after, register, bus.registry)
    serious = [note for note in notes if note["is_serious"]]
    return [f"route {note['route']} {note['text']}" if note["route"] else note["text"] for note in serious]


def list_effects(warnings: list[str]) -> list[str]:
    return [text.partition(":")[0].removeprefix("route ") for text in warnings]


async def list_paused(harness: Harness) -> list[str]:
    paused = await harness.bus.store.read(read_paused)
    return sorted(harness.bus.config.names.shown("route", stored) for stored in paused)


A = table("a")
B = table("b")
C = table("c")
TIMER = '{ timer = "tick", every = "1h" }'
LEFT = '{ file = "in", after = "leave", match = "*.csv" }'
LEFT_XML = LEFT.replace("csv", "xml")
OTHER_LEFT = LEFT.replace('"in"', '"other"')
X_AND_Y = route("x", A) + route("y", B)
X_PAUSED = ["x starts paused"]
Y_PAUSED = ["y starts paused"]
X_SKIPS = ["x may skip records"]
X_STOPS = ["x stops reading"]

CHANGES = {
    "copy with was": (route("x", A), route("x", A) + route("y", A, was="x"), X_PAUSED),
    "copy of files with was": (route("x", LEFT), route("x", LEFT) + route("y", LEFT, was="x"), X_PAUSED),
    "copy with was and another address": (
        route("x", A),
        route("x", A) + route("y", B, was="x"),
        [*X_PAUSED, "y may skip records"],
    ),
    "copy without was": (route("x", A), route("x", A) + route("y", A), []),
    "old name for another source": (route("x", A), route("x", B) + route("y", A, was="x"), []),
    "swapped names": (X_AND_Y, route("x", B) + route("y", A), X_PAUSED + Y_PAUSED),
    "moved to a running route": (route("x", A, C) + route("y", B), route("x", C) + route("y", B, A), Y_PAUSED),
    "moved to a new route": (route("x", A), route("x", TIMER) + route("y", A), Y_PAUSED),
    "joined routes": (X_AND_Y, route("x", A, B), X_PAUSED),
    "moved beside an equal source": (route("x", A), route("x", B, C), X_PAUSED * 2),
    "new source": (route("x", A), route("x", B, A), []),
    "new route": (route("x", A), X_AND_Y, []),
    "reordered": (route("x", A, B), route("x", B, A), []),
    "another interval": (route("x", A), route("x", A.replace(" }", ', every = "7s" }')), []),
    "another address": (route("x", A), route("x", B), X_SKIPS),
    "another address in a list": (route("x", A, B), route("x", C, B), X_SKIPS),
    "another query": (route("x", query("SELECT 1 id")), route("x", query("SELECT 2 id")), X_SKIPS),
    "another table": (route("x", A), route("x", table("a", 'table = "returns"')), X_STOPS),
    "another column": (route("x", A), route("x", table("a", by='growing = "changed"')), X_STOPS),
    "rows are now deleted": (route("x", A), route("x", table("a", by="delete = true")), X_PAUSED),
    "files are now moved": (route("x", LEFT), route("x", LEFT.replace("leave", "move")), X_PAUSED),
    "files are now left": (route("x", LEFT.replace("leave", "move")), route("x", LEFT), []),
    "other files of the folder": (route("x", LEFT), route("x", LEFT_XML), []),
    "other files in another route": (route("x", LEFT), route("y", LEFT_XML), []),
    "files of a removed route": (
        route("x", LEFT) + route("y", LEFT_XML),
        route("x", LEFT.replace('"*.csv"', '["*.csv", "*.xml"]')),
        X_PAUSED,
    ),
    "new name and new spelling": (route("x", LEFT), route("y", LEFT.replace('"in"', '"./in/"')), Y_PAUSED),
}
IN_CI_AT_A_START = ("copy with was", "moved to a running route", "new source")


def find_paused(effects: list[str]) -> list[str]:
    return sorted({effect.split()[0] for effect in effects if effect.endswith("paused")})


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.soak(ci_step=3)
async def test_an_apply_pauses_the_routes_that_its_plan_names(tmp_path: Path, change: str) -> None:
    before, after, expected = CHANGES[change]
    async with start(tmp_path, whole(before)) as harness:
        await read_all(harness)
        assert list_effects(await list_warnings(harness, whole(after))) == expected
        await harness.apply_config()
        assert await list_paused(harness) == find_paused(expected)


@pytest.mark.parametrize(
    "change", [pytest.param(name, marks=[] if name in IN_CI_AT_A_START else [pytest.mark.soak]) for name in CHANGES]
)
@pytest.mark.soak(ci_step=1)
async def test_a_start_pauses_the_same_routes_and_only_once(tmp_path: Path, change: str) -> None:
    before, after, expected = CHANGES[change]
    async with start(tmp_path, whole(before)) as harness:
        await read_all(harness)
    async with start(tmp_path, whole(after)) as harness:
        assert await list_paused(harness) == find_paused(expected)
        for stored in await harness.bus.store.read(read_paused):
            await harness.bus.pauses.resume("route", stored)
    async with start(tmp_path, whole(f'{after}about = "edited"')) as harness:
        assert await list_paused(harness) == []


@pytest.mark.parametrize("change", ["copy with was", "another address", "files are now moved"])
async def test_a_source_that_has_read_nothing_is_not_named(tmp_path: Path, change: str) -> None:
    before, after, _ = CHANGES[change]
    async with start(tmp_path, whole(before)) as harness:
        assert await list_warnings(harness, whole(after)) == []


async def test_a_later_route_with_the_name_and_source_of_a_renamed_one_is_paused(tmp_path: Path) -> None:
    async with start(tmp_path, whole(route("x", A))) as harness:
        await read_all(harness)
        await harness.apply_config(whole(route("y", A, was="x")))
        await harness.apply_config(whole(route("y", A, was="x") + route("x", A)))
        assert await list_paused(harness) == ["x"]


async def test_a_subscriber_is_paused_when_its_copy_takes_its_position(tmp_path: Path) -> None:
    source = '{ topic = "sales", start = "earliest" }'
    before = '[route.shop]\nfrom = { http = "POST /" }\nto = ["topic:sales"]\n' + route("x", source)
    async with start(tmp_path, whole(before)) as harness:
        await harness.apply_config(whole(before + route("z", source)))
        await harness.apply_config(whole(before + route("z", source) + route("y", source, was="x")))
        assert await list_paused(harness) == ["x"]


class Folders(NamedTuple):
    """The addresses of one kind of source: a folder, its other spellings, and another folder."""

    kind: str
    first: str
    spellings: list[str]
    other: str
    login: dict[str, Any] = {}

    def source(self, address: str) -> str:
        options = {self.kind: address, "after": "leave", **self.login}
        return f"{{ {', '.join(f'{key} = {json.dumps(value)}' for key, value in options.items())} }}"


SERVERS = {
    "sftp": (running_sshd, pytest.mark.sshd),
    "ftp": (lambda: running_vsftpd("none"), pytest.mark.vsftpd),
    "smb": (running_samba, pytest.mark.samba),
}
FILE_SOURCES = [name for (kind, name), item in COMPONENTS.items() if kind == "source" and item.real_location]


def test_each_source_that_can_leave_its_files_names_its_real_folder() -> None:
    leaving = [
        name
        for (kind, name), item in COMPONENTS.items()
        if kind == "source" and item.rereads and "after" in item.options.__struct_fields__
    ]
    assert sorted(FILE_SOURCES) == sorted(leaving)


@pytest.fixture(
    params=[pytest.param(name, marks=SERVERS[name][1:] if name in SERVERS else ()) for name in FILE_SOURCES]
)
def folders(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Folders]:
    kind = request.param
    if kind == "file":
        (tmp_path / "in").mkdir()
        (tmp_path / "link").symlink_to("in")
        yield Folders(kind, "in", ["in/", "./in", f"{tmp_path}//in", "link"], "other")
    elif kind == "s3":
        monkeypatch.setenv("LOGIN", "unused")
        with socket.create_server(("127.0.0.1", 0)) as silent:
            endpoint = f"http://127.0.0.1:{silent.getsockname()[1]}"
            login = {"access_key": "secret:login", "secret_key": "secret:login", "endpoint": endpoint}
            yield Folders(kind, "s3://shop/in", ["s3://shop/in/"], "s3://shop/other", login)
    else:
        with SERVERS[kind][0]() as server:
            first = server.folder("in")
            (server.root / "link").symlink_to("in")
            spellings = [f"{server.url(first)}/", server.url(server.root / ("IN" if kind == "smb" else "link"))]
            monkeypatch.setenv("LOGIN", services_for(server).secrets["login"])
            yield Folders(kind, server.url(first), spellings, server.url(server.folder("other")), login_for(server))


@pytest.mark.soak(ci_step=3)
async def test_another_folder_is_named_and_another_spelling_is_not(tmp_path: Path, folders: Folders) -> None:
    def configure(address: str) -> str:
        secret = '[secrets]\nlogin = "env:LOGIN"\n' if folders.login else ""
        return whole(secret + route("x", folders.source(address)))

    async with start(tmp_path, configure(folders.first)) as harness:
        await read_all(harness)
        for spelling in folders.spellings:
            assert await list_warnings(harness, configure(spelling)) == []
            await harness.apply_config()
            assert await list_paused(harness) == []
        [warning] = await list_warnings(harness, configure(folders.other))
        assert warning.startswith("route x starts paused: source x reads another folder")
        assert "other" in warning.partition("folder, ")[2].partition(" ")[0]
        await harness.apply_config()
        assert await list_paused(harness) == ["x"]


async def test_a_server_that_cannot_be_asked_may_have_another_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LOGIN", "unused")
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))

        def configure(folder: str) -> str:
            address = f"ftp://esb@127.0.0.1:{refusing.getsockname()[1]}{folder}"
            source = f'{{ ftp = "{address}", password = "secret:login", after = "leave" }}'
            return whole('[secrets]\nlogin = "env:LOGIN"\n' + route("x", source))

        async with start(tmp_path, configure("/in")) as harness:
            await read_all(harness)
            assert await list_warnings(harness, configure("/in/")) == []
            [warning] = await list_warnings(harness, configure("/link"))
            assert "starts paused" in warning
            assert "could not be asked" in warning


async def test_a_running_route_opens_its_other_folder_paused(tmp_path: Path) -> None:
    for name in ("in", "other"):
        (tmp_path / name).mkdir()
    async with start(tmp_path, whole(route("x", LEFT)), sources=True) as harness:
        await read_all(harness)
        await harness.apply_config(whole(route("x", LEFT.replace('"in"', '"other"'))))
        [source] = harness.bus.inbound.sources
        assert "another folder" in str(source.paused)
        [warning] = await list_warnings(harness, whole(route("x", LEFT)))
        assert "If this change only undoes" in warning
        await harness.bus.pauses.resume("route", "x")
        assert source.paused is None


@asynccontextmanager
async def start_with_left_files(folder: Path) -> AsyncIterator[Harness]:
    for name in ("in", "other"):
        (folder / name).mkdir()
    async with start(folder, whole(route("x", LEFT)), sources=True) as harness:
        await read_all(harness)
        yield harness


@pytest.mark.parametrize("reason", [None, "stocktaking"])
async def test_a_change_that_fails_leaves_the_pauses_as_they_were(tmp_path: Path, reason: str | None) -> None:
    async def fail() -> None:
        raise StoreError("the change cannot be recorded")

    async with start_with_left_files(tmp_path) as harness:
        bus = harness.bus
        if reason is not None:
            await bus.pauses.pause("route", "x", reason, by="ann")
        earlier = await bus.store.read(read_pauses)
        bus.config.file.write_text(whole(route("x", OTHER_LEFT)))
        config = replace(load(bus.config.file, bus.registry), bus=bus.config.bus)
        with pytest.raises(StoreError):
            await switch_config(bus, config, bus.registry, commit=fail)
        assert [source.paused for source in bus.inbound.sources] == [reason]
        assert await bus.store.read(read_pauses) == earlier


async def test_the_pause_names_that_of_an_operator_which_it_replaces(tmp_path: Path) -> None:
    async with start_with_left_files(tmp_path) as harness:
        await harness.bus.pauses.pause("route", "x", "stocktaking", until=harness.bus.clock.now() + 60, by="ann")
        await harness.apply_config(whole(route("x", OTHER_LEFT)))
        [source] = harness.bus.inbound.sources
        assert str(source.paused).startswith('ann had already paused it ("stocktaking"). Also, source x reads another')
        assert source.paused_until is None


async def test_the_pause_says_that_an_undone_change_reads_nothing_again(tmp_path: Path) -> None:
    async with start_with_left_files(tmp_path) as harness:
        await harness.apply_config(whole(route("x", OTHER_LEFT)))
        await harness.apply_config(whole(route("x", LEFT)))
        [source] = harness.bus.inbound.sources
        assert "If this change only undoes" in str(source.paused)


async def test_a_route_that_was_off_during_the_change_is_paused_when_it_is_switched_on(tmp_path: Path) -> None:
    async with start_with_left_files(tmp_path):
        pass
    async with start(tmp_path, whole(route("x", OTHER_LEFT) + 'off = "moving"'), sources=True) as harness:
        await harness.apply_config(whole(route("x", OTHER_LEFT)))
        [source] = harness.bus.inbound.sources
        assert "another folder" in str(source.paused)
