"""Subfolders, gzip, marker files, modes and names in use, at every target that writes files."""

import gzip
import hashlib
import json
import os
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.aws.peers import serve_requests
from esb_plugins.adapters.aws.s3_peer import MemoryBucket
from esb_plugins.adapters.remote_files import target as remote_target
from esb_plugins.adapters.remote_files.components import SECRET, _server
from esb_plugins.adapters.remote_files.session import Refused
from msgspec import Struct
from msgspec.structs import replace
from support.file_bus import file_bus
from support.plugin_context import FakeServices, make_context, options_of
from support.remote_folders import COMPONENTS, delivery_of, tree
from support.small_configs import HEAD, lint_messages, loaded
from support.waiting import until

from esb import ConfigError, DeliveryError, ExpressionError, MaybeSent, Occupied, OptionError, Rejected, Unavailable
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.health import list_information, list_problems
from esb.config.toml.writer import format_value
from esb.expressions.escaping import escape
from esb.testing.harness import open_harness

TARGETS = [
    name for (kind, name), item in COMPONENTS.items() if kind == "target" and "exists" in item.options.__struct_fields__
]
every_target = pytest.mark.parametrize("kind", TARGETS)
ROUTE = """
[route.files]
from = { file = "drop", recursive = true, unpack = true, settled = "0s", every = "20ms" }
to = ["out"]
"""


class Place(Struct):
    """An empty folder of a target, with the options that lead to it."""

    kind: str
    folder: str
    login: dict[str, Any]
    files: Callable[[], dict[str, bytes]]
    fetch: Callable[[str], object]

    def open(self, **given: Any) -> Any:
        component = COMPONENTS["target", self.kind]
        options = options_of(component, **{component.main: self.folder}, **self.login, **given)
        component.check(options)
        return component.open(options, make_context(FakeServices(secrets={"login": SECRET})))


@asynccontextmanager
async def place_of(kind: str, root: Path) -> AsyncIterator[Place]:
    if kind == "file":
        yield Place(
            kind, str(root / "out"), {}, lambda: tree(root / "out"), lambda name: (root / "out" / name).unlink()
        )
    elif kind == "s3":
        bucket = MemoryBucket()

        def files() -> dict[str, bytes]:
            return {key.removeprefix("/shop/out/"): item.content for key, item in bucket.objects.items()}

        async with serve_requests(bucket.answer) as server:
            keys = {"access_key": "secret:login", "secret_key": "secret:login"}
            yield Place(
                kind,
                "s3://shop/out",
                {"endpoint": f"http://{server.address}", **keys},
                files,
                lambda name: bucket.objects.pop(f"/shop/out/{name}"),
            )
    else:
        async with _server(kind, root, lambda path: "yes") as options:
            login = {"password": "secret:login"} | {key: value for key, value in options.items() if value is not None}
            login |= {"user": "esb"} if kind == "smb" else {}
            yield Place(
                kind,
                login.pop(kind).rstrip("/") + "/out",
                login,
                lambda: tree(root / "server/out"),
                lambda name: (root / "server/out" / name).unlink(),
            )


def drop(root: Path, files: dict[str, bytes]) -> None:
    for name, content in files.items():
        (root / "drop" / name).parent.mkdir(parents=True, exist_ok=True)
        (root / "drop" / name).write_bytes(content)


def count_markers(place: Place) -> int:
    try:
        return sum(name.endswith(".ok") for name in place.files())
    except FileNotFoundError:  # a temporary file was renamed
        return 0


@pytest.mark.slow
@every_target
async def test_a_tree_is_written_as_a_tree_of_packed_files_with_markers(kind: str, tmp_path: Path) -> None:
    files = {"a": b"", "DE/a": b"1", "DE/50%2F ü/a": random.Random(1).randbytes(1_100_000)}
    drop(tmp_path, files)
    (tmp_path / "login").write_text(SECRET)
    async with place_of(kind, tmp_path) as place:
        folder = place.folder + "/{source.size >= 0 ? 'all' : 'no/ne'}/{source.folder}"
        options = {kind: folder, "name": "{source.name}.gz", "compression": "gzip", "trigger": "NAME.ok", **place.login}
        text = f'{HEAD}[secrets]\nlogin = "file:login"\n[target]\nout = {format_value(options)}\n{ROUTE}'
        async with file_bus(tmp_path, text):
            await until(lambda: count_markers(place) == len(files))
    written = place.files()
    assert {name: gzip.decompress(written.pop(f"all/{name}.gz")) for name in files} == files
    assert written == {f"all/{name}.gz.ok": b"" for name in files}


@pytest.mark.slow
@every_target
async def test_a_marker_follows_only_its_own_file_also_after_a_crash(kind: str, tmp_path: Path) -> None:
    delivery = delivery_of("DE/a.gz", b"1")
    async with place_of(kind, tmp_path) as place:
        async with place.open(compression="gzip") as target:
            await target.deliver(delivery)
        before = place.files()
        assert before["DE/a.gz"][4:8] == bytes(4)  # no time
        async with place.open(compression="gzip", trigger="STEM.ok") as target:
            for name in ("DE/a.gz", "../a", "/a", "DE//a", "-x/a", "x\x1b/a", "a.ok", "x" * 254):
                with pytest.raises(Rejected):
                    await target.deliver(delivery_of(name, b"2", "another"))
            assert place.files() == before
            for _ in range(2):
                await target.deliver(replace(delivery, maybe_sent=True))
        assert place.files() == before | {"DE/a.ok": b""}
        for wrong in ({"trigger": "all.ok"}, {"trigger": "../NAME"}, {"trigger": "NAME.ok", "exists": "number"}):
            with pytest.raises(OptionError):
                place.open(**wrong)


@pytest.mark.slow
@every_target
async def test_a_number_goes_into_the_name_and_not_into_the_subfolder(kind: str, tmp_path: Path) -> None:
    async with place_of(kind, tmp_path) as place, place.open(exists="number") as target:
        for body in "12":
            receipt = await target.deliver(delivery_of("v1.0/a.csv", body.encode(), body))
    assert receipt.note.endswith("v1.0/a-2.csv")
    assert place.files() == {"v1.0/a.csv": b"1", "v1.0/a-2.csv": b"2"}


@pytest.mark.slow
@every_target
async def test_many_files_of_one_name_are_numbered_in_turn_and_a_repeat_adds_none(kind: str, tmp_path: Path) -> None:
    deliveries = [delivery_of("a", b"x" * number, str(number)) for number in range(1, 12)]
    async with place_of(kind, tmp_path) as place, place.open(exists="number") as target:
        for delivery in (*deliveries, replace(deliveries[8], maybe_sent=True)):
            await target.deliver(delivery)
    assert place.files() == {"a": b"x"} | {f"a-{number}": b"x" * number for number in range(2, 12)}


@every_target
def test_the_order_of_replaced_files_has_the_folder_in_its_key(kind: str) -> None:
    component = COMPONENTS["target", kind]
    options = options_of(component, **{component.main: "out/{body.country}"}, name="a", exists="replace")
    assert component.overwrites(options) == ["out/{body.country}", "a"]


async def test_a_delivery_fails_until_its_marker_is_written(tmp_path: Path) -> None:
    (tmp_path / "out/a.ok").mkdir(parents=True)
    async with place_of("file", tmp_path) as place, place.open(trigger="NAME.ok") as target:
        with pytest.raises(Unavailable, match=r"a\.ok cannot be written"):
            await target.deliver(delivery_of("a", b"1"))
        (tmp_path / "out/a.ok").rmdir()
        await target.deliver(delivery_of("a", b"1"))
    assert place.files() == {"a": b"1", "a.ok": b""}


async def test_lines_are_appended_once_in_each_subfolder_and_never_behind_a_link(tmp_path: Path) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "out/link").symlink_to(tmp_path / "out")
    deliveries = {at: delivery_of(f"{name}/a", b"%d" % at, str(at)) for at, name in enumerate([*"x.yx", "link"])}
    for _ in range(2):
        async with place_of("file", tmp_path) as place, place.open(append=True, roll={"rows": 9}) as target:
            await target.deliver_pipelined(deliveries, results := {})
        assert (results[1].code, results[4].code) == ("D470", "D471")
        assert [(tmp_path / "out" / name / "a-0001").read_text() for name in "xy"] == ["0\n3\n", "2\n"]


def test_a_value_in_a_folder_has_the_guards_of_a_name() -> None:
    for value, text in [*((value, "body.x") for value in ("", "..", "a/b", "a\\b", "-a")), ("a/../b", "source.folder")]:
        with pytest.raises(ExpressionError):
            escape(value, "folder", text)


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ('file = "out/{today}"', ""),
        ('file = "out/{{a}}"', ""),
        ('file = "out/{{2026}}"', ""),
        ('file = "out/{2026-01}"', "a number is not a placeholder"),
        ('file = "out/{12345678-1234-1234-1234-123456789012}"', "a number is not a placeholder"),
        ('file = "out/{country}"', "E2"),
        ('file = "out/{body.country}"', "E178"),
        ('file = "out/{today}"\nname = "a"\nbatch = { count = 2, wait = "1s" }', "depends on the message"),
        ('ftp = "ftps://u@{header.host}/in"\nreceipts = false', "take no placeholder"),
        ('file = "{header.kind}-files"', "W963"),
        ('file = "out"\ncompression = "gzip"', "W964"),
        ('file = "out"\nname = "a"\nexists = "wait"\nbatch = { count = 2, wait = "1s" }', "W641"),
        ('file = "out"\nname = "a"\nexists = "wait"\nbatch = { count = 2, wait = "1s" }\norder_by = "none"', ""),
        ('file = "drop/{source.folder}"', "W510"),
        ('file = "out"\nappend = true\ntrigger = "NAME.ok"', "needs a complete file"),
        ('file = "out"\nappend = true\nname = "a.gz"\ncompression = "gzip"', "needs a complete file"),
    ],
)
def test_the_check_names_each_setting_that_would_not_work(keys: str, problem: str) -> None:
    lines = lint_messages(f"{HEAD}[target.out]\n{keys}\n{ROUTE}")
    assert [problem in line for line in lines] == [True] * bool(problem), lines


@pytest.mark.slow
async def test_zero_bytes_of_gzip_and_a_name_in_latin_1_are_refused_with_their_reason(tmp_path: Path) -> None:
    latin = {os.fsdecode(name.encode("latin-1")): b"1" for name in ("Straße", "Bär")}
    drop(tmp_path, {"failed.gz": b"", "empty.gz": gzip.compress(b""), **latin})
    name = r"""name = '{source.name.replace("\\xdf", "ß")}'"""
    async with file_bus(tmp_path, f'{HEAD}[target.out]\nfile = "out"\n{name}\n{ROUTE}'):
        await until(lambda: len([*tmp_path.glob("out/[!.]*"), *tmp_path.glob("drop/bad/*.reason.txt")]) == 4)
    assert tree(tmp_path / "out") == {"empty": b"", "Straße": b"1"}
    reasons = [path.read_text() for path in sorted(tmp_path.glob("drop/bad/*.reason.txt"))]
    assert "not UTF-8" in reasons[0]
    assert "M296" in reasons[1]
    assert "zero bytes" in reasons[1]


@pytest.mark.slow
@pytest.mark.parametrize("value", ["body.country", "local.country", "lookup('countries', 1)"])
def test_a_folder_whose_value_no_message_has_is_refused(value: str) -> None:
    text = f"""{HEAD}[map.m]\nid = "body.id"
[target.out]\nfile = "out/{{{value}}}"\nname = "a"\nexists = "replace"
[route.r]\nfrom = {{ memory = "in" }}\nto = ["out"]
do = [{{ read = "json" }}, {{ map = "m" }}, {{ write = "json" }}]"""
    with pytest.raises(ConfigError, match="E216|E224|E355|E821"):
        loaded(text)


@pytest.mark.slow
async def test_a_batch_is_one_packed_file_with_one_marker(tmp_path: Path) -> None:
    drop(tmp_path, {"a.json": b"1", "b.json": b"2"})
    keys = 'name = "all.gz"\ncompression = "gzip"\ntrigger = "NAME.ok"\nbatch = { count = 2, wait = "1m" }'
    async with file_bus(tmp_path, f'{HEAD}[target.out]\nfile = "out"\n{keys}\n{ROUTE}'):
        await until((tmp_path / "out/all.gz.ok").exists)
    assert sorted(json.loads(gzip.decompress((tmp_path / "out/all.gz").read_bytes()))) == [1, 2]


@pytest.mark.slow
async def test_a_refused_marker_does_not_upload_its_file_again_after_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_empty, delivery = remote_target._write_empty, delivery_of("a", b"1")

    async def refuse_marker(session: Any, path: str) -> None:
        if path.endswith(".ok"):
            raise Refused("denied")
        await write_empty(session, path)

    async with place_of("sftp", tmp_path) as place:
        place.login |= {"trigger": "NAME.ok", "receipts": "/receipts"}
        with monkeypatch.context() as patch, pytest.raises(DeliveryError, match=r"a\.ok") as failure:
            patch.setattr(remote_target, "_write_empty", refuse_marker)
            async with place.open() as target:
                await target.deliver(delivery)
        (tmp_path / "server/out/a").unlink()  # a server that hides the files that it has got
        async with place.open() as target:
            await target.deliver(replace(delivery, maybe_sent=isinstance(failure.value, MaybeSent)))
    assert place.files() == {"a.ok": b""}


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "options"), [*((kind, {}) for kind in TARGETS), ("sftp", {"rename": False})])
async def test_an_equal_delivery_waits_for_the_file_and_its_marker_also_after_a_crash(
    kind: str, options: dict[str, Any], tmp_path: Path
) -> None:
    second = delivery_of("a", b"1", "second")
    async with place_of(kind, tmp_path) as place, place.open(exists="wait", trigger="NAME.ok", **options) as target:
        await target.deliver(delivery_of("a", b"1", "first"))
        for name in ("a", "a.ok"):
            for maybe_sent in (False, True):
                with pytest.raises(Occupied, match=f"{name} still exists"):
                    await target.deliver(replace(second, maybe_sent=maybe_sent))
            place.fetch(name)
        assert place.files() == {}
        await target.deliver(replace(second, maybe_sent=True))
        assert place.files() == {"a": b"1", "a.ok": b""}


@pytest.mark.slow
@every_target
async def test_a_file_that_a_crash_left_without_its_marker_does_not_wait_for_ever(kind: str, tmp_path: Path) -> None:
    delivery = delivery_of("a", b"1")
    async with place_of(kind, tmp_path) as place:
        async with place.open() as target:
            await target.deliver(delivery)
        async with place.open(exists="wait", trigger="NAME.ok") as target:
            with nullcontext() if kind == "s3" else pytest.raises(Occupied):  # only an object always names its writer
                await target.deliver(replace(delivery, maybe_sent=True))
        assert place.files() == {"a": b"1", "a.ok": b""}


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "options"), [("file", {}), ("s3", {}), ("sftp", {"receipts": "/receipts"})])
async def test_a_repeat_does_not_wait_for_its_own_file(kind: str, options: dict[str, Any], tmp_path: Path) -> None:
    async with place_of(kind, tmp_path) as place:
        for maybe_sent in (False, True):
            async with place.open(exists="wait", **options) as target:
                await target.deliver(delivery_of("a", b"1", maybe_sent=maybe_sent))
        assert place.files() == {"a": b"1"}


async def test_waiting_deliveries_keep_their_order_use_no_attempt_and_are_explained(tmp_path: Path) -> None:
    text = f"""{HEAD}
[retry.short]
transient = {{ attempts = 2, max_age = "20s" }}
[target.out]
file = "out"
name = "a"
exists = "wait"
retry = "short"
{ROUTE}"""
    bodies = [b"1", b"2", b"2", b"3"]
    folder = tmp_path / "out"
    async with open_harness(text, folder=tmp_path, real=["out"]) as bus:
        control = create_control_bus(bus.bus)
        for body in bodies:
            await bus.send("files", body)
        await bus.advance(10)
        (information,) = await list_information(control)
        assert information["reason"].startswith("D476 a still exists")
        assert [item["component"] for item in await list_problems(control)] == ["route.files"]  # paused in a test
        assert control.backlog.measure_pace("out", None)["obstacle"].startswith("the receiver has not taken")
        await bus.advance(20)
        assert "D476" in [item.get("code") for item in await list_problems(control)]
        folder.rename(tmp_path / "away")
        folder.touch()
        while not bus.bus.outbound.lanes["out"].outcomes.outage.failed_at:  # one failure, later than `max_age`
            await bus.advance(1)
        folder.unlink()
        (tmp_path / "away").rename(folder)
        await bus.advance(5)
        assert (await control.backlog.list_waiting({}))["groups"][0]["why"].startswith("D476")
        for body in bodies:
            assert tree(folder) == {"a": body}
            (folder / "a").unlink()
            await bus.advance(6)
        assert await list_information(control) == []
        assert "D476" not in [item.get("code") for item in await list_problems(control)]


@pytest.mark.slow
async def test_a_half_file_without_its_marker_is_completed_after_a_crash(tmp_path: Path) -> None:
    async with (
        place_of("sftp", tmp_path) as place,
        place.open(exists="wait", trigger="NAME.ok", rename=False) as target,
    ):
        await target.deliver(delivery_of("a", b"1", "first"))
        with pytest.raises(Occupied):
            await target.deliver(delivery_of("a", b"12", maybe_sent=True))
        place.fetch("a.ok")
        for other in (delivery_of("a", b"12"), delivery_of("a", b"22", maybe_sent=True)):
            with pytest.raises(Occupied):
                await target.deliver(other)
        await target.deliver(delivery_of("a", b"12", maybe_sent=True))
        assert place.files() == {"a": b"12", "a.ok": b""}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "options", "file_mode", "folder_mode"),
    [
        ("file", {"mode": "660", "trigger": "NAME.ok"}, 0o660, 0o770),
        ("file", {"mode": "0664", "append": True}, 0o664, 0o775),
        ("sftp", {"mode": "440", "trigger": "NAME.ok"}, 0o440, 0o750),
        ("sftp", {"mode": "666", "trigger": "NAME.ok", "rename": False}, 0o666, 0o777),
    ],
)
async def test_new_files_and_folders_have_the_mode_whatever_the_umask(
    kind: str, options: dict[str, Any], file_mode: int, folder_mode: int, tmp_path: Path
) -> None:
    umask = os.umask(0o077)
    try:
        async with place_of(kind, tmp_path) as place, place.open(**options) as target:
            await target.deliver(delivery_of("DE/a", b"1\n"))
    finally:
        os.umask(umask)
    (out,) = tmp_path.rglob("out")
    assert {path.stat().st_mode & 0o777 for path in out.glob("DE/a*")} == {file_mode}
    assert [path.stat().st_mode & 0o777 for path in (out.parent, out, out / "DE")] == [0o700, folder_mode, folder_mode]


@pytest.mark.parametrize(
    "wrong",
    [
        {"mode": "888"},
        {"mode": "4755"},
        {"mode": "040"},
        {"mode": "440", "append": True},
        {"exists": "wait", "append": True},
    ],
)
async def test_a_mode_or_a_wait_that_cannot_work_is_refused(wrong: dict[str, Any], tmp_path: Path) -> None:
    async with place_of("file", tmp_path) as place:
        with pytest.raises(OptionError):
            place.open(**wrong)


@pytest.mark.parametrize("number", ["644", "0o644"])
async def test_a_mode_that_is_a_number_is_refused_without_advice_for_another_mode(number: str) -> None:
    with pytest.raises(ConfigError, match="write it in quotes"):
        async with open_harness(f'{HEAD}[target.out]\nfile = "out"\nmode = {number}\n{ROUTE}'):
            pass


@pytest.mark.parametrize(
    ("folder", "key"), [("out", ["{body.id}"]), ("out/{body.land}", ["out/{body.land}", "{body.id}"])]
)
def test_only_a_folder_with_placeholders_is_a_part_of_the_stored_key(folder: str, key: list[str]) -> None:
    text = f'esb = 2\n[target.out]\nfile = "{folder}"\nname = "{{body.id}}"\nexists = "replace"\n'
    target = loaded(text).targets["out"]
    assert target.component.overwrites(target.options) == key


def repeat_of(name: str, content: bytes, earlier: bytes, message: str = "m") -> Any:
    digests = (hashlib.sha256(earlier).hexdigest(),)
    return delivery_of(name, content, f"{message}.t.r1", message_id=message, earlier_digests=digests)


@every_target
@pytest.mark.parametrize("compression", ["none", "gzip"])
async def test_a_repeat_replaces_its_earlier_file_and_no_other(kind: str, compression: str, tmp_path: Path) -> None:
    unpack = gzip.decompress if compression == "gzip" else bytes
    old = b"0" * 1_100_000 if compression == "gzip" else b"old"
    async with place_of(kind, tmp_path) as place, place.open(compression=compression) as target:
        await target.deliver(delivery_of("own", old, "m.t"))
        await target.deliver(delivery_of("taken", b"theirs", "n.t", message_id="n"))
        for _ in range(2):
            await target.deliver(repeat_of("own", b"new", old))
        with pytest.raises(Rejected, match='exists = "replace"'):
            await target.deliver(repeat_of("taken", b"new", old))
        assert {name: unpack(data) for name, data in place.files().items()} == {"own": b"new", "taken": b"theirs"}


@pytest.mark.parametrize("kind", [kind for kind in TARGETS if kind not in ("file", "s3")])
async def test_a_repeat_without_a_rename_replaces_its_earlier_file(kind: str, tmp_path: Path) -> None:
    async with place_of(kind, tmp_path) as place, place.open(rename=False, trigger="NAME.ok") as target:
        await target.deliver(delivery_of("a", b"earlier", "m.t"))
        await target.deliver(repeat_of("a", b"new", b"earlier"))
        with pytest.raises(Rejected):
            await target.deliver(repeat_of("a", b"third", b"other"))
        assert place.files() == {"a": b"new", "a.ok": b""}


@pytest.mark.parametrize("kind", ["file", "s3"])
async def test_a_repeat_leaves_the_equal_file_of_another_message(kind: str, tmp_path: Path) -> None:
    async with place_of(kind, tmp_path) as place, place.open() as target:
        await target.deliver(delivery_of("a", b"old", "n.t", message_id="n"))
        with pytest.raises(Rejected):
            await target.deliver(repeat_of("a", b"new", b"old"))
        assert place.files() == {"a": b"old"}


@pytest.mark.parametrize("kind", ["file", "s3"])
async def test_a_repeat_follows_an_exists_that_keeps_the_earlier_file(kind: str, tmp_path: Path) -> None:
    async with place_of(kind, tmp_path) as place:
        async with place.open(exists="number") as target:
            await target.deliver(delivery_of("a", b"old", "m.t"))
            await target.deliver(repeat_of("a", b"new", b"old"))
        async with place.open(exists="wait") as target:
            with pytest.raises(Occupied):
                await target.deliver(repeat_of("a", b"new", b"old"))
        assert place.files() == {"a": b"old", "a-2": b"new"}
