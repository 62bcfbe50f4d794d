"""A body whose file has changed since it was accepted is never passed on."""

from pathlib import Path

import pytest
from support.message_outcomes import balanced, fate
from support.waiting import until

from esb.admin.store_access import writable_access
from esb.engine.store.sqlite.body_file import PIECE_BYTES
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.store import Store
from esb.errors import BodyDamaged
from esb.testing.harness import open_harness

LARGE = b'[{"pay":"100.00","text":"%b"}]' % (b"x" * 70_000)
HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n[target.out]\nmemory = "out"\n'


@pytest.fixture(autouse=True)
def damaging_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Changes the first file of a body in front of its commit."""
    accept = Store.accept

    def damage_and_accept(store: Store, *given: object, **options: object) -> object:
        for file in sorted(store.bodies.folder.iterdir())[:1]:
            file.write_bytes(file.read_bytes().replace(b"100.00", b"900.00"))
        return accept(store, *given, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(Store, "accept", damage_and_accept)


async def parked(store: Store) -> list[str]:
    rows = await store.read(lambda db: db.execute("SELECT error FROM delivery WHERE state = 'parked'").fetchall())
    return [reason for (reason,) in rows]


@pytest.mark.slow
@pytest.mark.parametrize("more", ["", "batch = { count = 2 }"])
async def test_the_delivery_is_parked_and_holds_no_other(tmp_path: Path, more: str) -> None:
    async with open_harness(
        f'{HEAD}{more}\n[route.pay]\nfrom = {{ memory = "in" }}\nto = ["out"]', folder=tmp_path
    ) as bus:
        for body in (LARGE, b'[{"pay":"5.00"}]'):
            await bus.send("pay", body, media_type="application/json")
        await bus.advance(60)
        [reason], [body] = await parked(bus.bus.store), bus.targets["out"].bodies
        assert reason.startswith("damaged body: bodies/")
        assert (b"5.00" in body, b"900.00" in body) == (True, False)
        [file] = bus.bus.store.bodies.folder.iterdir()
        with pytest.raises(BodyDamaged):
            await bus.bus.store.body_rows.read(int(file.name))  # as for another node
        with pytest.raises(BodyDamaged):
            await writable_access(bus.bus.store).read_body(None, file.name)


@pytest.mark.slow
@pytest.mark.parametrize("step", ['{ split = "body" }', '{ gather = "all", until = { count = "1", max_age = "1h" } }'])
async def test_a_message_that_waits_for_a_step_is_quarantined(tmp_path: Path, step: str) -> None:
    route = f'[route.pay]\nfrom = {{ memory = "in" }}\ndo = [{{ read = "json" }}, {step}]\nto = ["out"]'
    async with open_harness(HEAD + route, folder=tmp_path) as bus:
        accepted = await bus.send("pay", LARGE)
        await bus.settled()
        state, reason = await fate(bus, accepted.id)
        assert (state, reason[:17], bus.targets["out"].bodies) == ("quarantined", "S880 damaged body", [])
        assert await balanced(bus)


async def test_a_subscription_stops_in_front_of_the_event_and_says_why(tmp_path: Path) -> None:
    routes = """[route.pay]
from = { memory = "in" }
to = ["topic:paid"]
[route.book]
from = { topic = "paid", name = "book" }
paused = "for now"
to = ["out"]"""
    async with open_harness(HEAD + routes, folder=tmp_path, sources=True) as bus:
        await bus.send("pay", LARGE)
        for file in bus.bus.store.bodies.folder.iterdir():
            file.write_bytes(LARGE[:-1])
        await bus.bus.pauses.resume("route", "book")
        await until(lambda: any("damaged body" in item.reason for item in bus.bus.services.healths.values()))
        assert bus.targets["out"].bodies == []


async def test_a_body_that_changes_while_it_is_read_does_not_come_to_its_end(tmp_path: Path) -> None:
    files = BodyFiles(tmp_path, lambda: 1, durable=False)
    body = await files.write(b"x" * 2 * PIECE_BYTES)
    (tmp_path / "1").write_bytes(b"x" * PIECE_BYTES + b"y" * PIECE_BYTES)
    pieces = files.stream("1", body.sha256)
    assert await anext(pieces) == b"x" * PIECE_BYTES
    with pytest.raises(BodyDamaged):
        await anext(pieces)
