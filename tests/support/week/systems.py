"""The systems behind the targets. Each lists its writes, and can be down or refuse rows.

Tables and files are real, because their adapters make a repeat harmless, and because a double never gets a part of
many rows."""

import json
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from support.week.judge import Write

from esb import Delivery
from esb.errors import MaybeSent, Rejected, Unavailable
from esb.plugin.targets import Reply
from esb.testing.harness import Double

PLACES = ("shop", "spare")
"""The route sends to one of these targets. A change of the configuration chooses the other."""
REFUSED_TERMS = "never"


class System:
    """`memory` is the state that is not in a file. A kill takes it back together with the files."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.is_down = False
        self.memory: list[tuple[str, Write]] = []
        self.doubles: dict[str, Double] = {}

    def writes(self) -> list[Write]:
        raise NotImplementedError

    def tables(self) -> dict[str, list[str]]:
        """The ids of the rows that each target has now. Only a database tells them."""
        return {}

    def set_down(self, is_down: bool) -> None:
        self.is_down = is_down

    def refuse(self, sku: str) -> None:
        """Refuses the rows of this key from now on, in place of the key before. A file refuses nothing."""

    def lose_response(self, on_lost: Callable[[Write], None] | None) -> None:
        """The next write takes effect without a response. That needs a network. None takes this back."""


class Database(System):
    def __init__(self, folder: Path, unique: str = "") -> None:
        super().__init__(folder)
        self._run("CREATE TABLE log (target, id, qty)")
        self._run("CREATE TABLE refused (sku); INSERT INTO refused VALUES ('')")
        for name in PLACES:
            self._run(
                f"CREATE TABLE {name} (id TEXT, sku TEXT, qty INTEGER, plant TEXT, terms TEXT, delivery TEXT"
                f"{f', UNIQUE ({unique})' if unique else ''})"
            )
            for event in ("INSERT", "UPDATE"):
                self._run(f"""CREATE TRIGGER {name}_{event} AFTER {event} ON {name} BEGIN
                SELECT RAISE(ABORT, 'refused') WHERE new.terms = '{REFUSED_TERMS}' OR new.sku IN refused;
                INSERT INTO log VALUES ('{name}', new.id, new.qty); END""")

    def _run(self, script: str) -> None:
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            db.executescript(script)

    def _select(self, query: str) -> list[Any]:
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            return db.execute(query).fetchall()

    def _table(self, name: str) -> str:
        return f"{name}_away" if self.is_down else name

    def writes(self) -> list[Write]:
        return [Write(*row) for row in self._select("SELECT target, id, qty FROM log ORDER BY rowid")]

    def tables(self) -> dict[str, list[str]]:
        return {name: [id for (id,) in self._select(f"SELECT id FROM {self._table(name)}")] for name in PLACES}

    def set_down(self, is_down: bool) -> None:
        super().set_down(is_down)
        for name in PLACES:
            old, new = (name, f"{name}_away") if is_down else (f"{name}_away", name)
            self._run(f"ALTER TABLE {old} RENAME TO {new}")

    def refuse(self, sku: str) -> None:
        self._run(f"UPDATE refused SET sku = '{sku}'")


class Orders(Database):
    """Each row is a head with two lines, which repeat its id."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, unique="sku")
        for name in PLACES:
            self._run(f"CREATE TABLE {name}_lines (sku TEXT REFERENCES {name} (sku), id TEXT)")

    def tables(self) -> dict[str, list[str]]:
        for name in PLACES:
            heads = self._select(f"SELECT sku, id FROM {self._table(name)}")
            assert sorted(self._select(f"SELECT sku, id FROM {name}_lines")) == sorted(2 * heads)
        return super().tables()


class Folder(System):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        (folder / "out").mkdir()

    def writes(self) -> list[Write]:
        files = sorted((self.folder / ("away" if self.is_down else "out")).glob("[!.]*.jsonl"))
        rows = [(file.stem, json.loads(line)) for file in files for line in file.read_text().splitlines()]
        return [Write(target, row["id"], row["qty"]) for target, row in rows]

    def set_down(self, is_down: bool) -> None:
        super().set_down(is_down)
        out, away = self.folder / "out", self.folder / "away"
        if is_down:
            out.rename(away)
            out.touch()  # the target would make a missing folder again
        else:
            out.unlink()
            away.rename(out)


class Api(System):
    """It ignores a request whose delivery id it has had. With `is_put` the targets in PLACES get no ids."""

    def __init__(self, folder: Path, is_put: bool = False) -> None:
        super().__init__(folder)
        self._is_put, self._refused = is_put, ""
        self._on_lost: Callable[[Write], None] | None = None
        self.doubles = {name: _Endpoint(name, self) for name in ("create", "confirm", *PLACES)}

    def writes(self) -> list[Write]:
        return [write for _, write in self.memory]

    def refuse(self, sku: str) -> None:
        self._refused = sku

    def lose_response(self, on_lost: Callable[[Write], None] | None) -> None:
        self._on_lost = on_lost

    def respond(self, target: str, delivery_id: str, row: dict[str, Any]) -> Reply:
        if self.is_down:
            raise Unavailable("connection refused", code="D411")
        if (self._is_put and target in PLACES) or delivery_id not in dict(self.memory):
            if row.get("terms") == REFUSED_TERMS or row.get("sku") == self._refused:
                raise Rejected("status 422")
            self.memory.append((delivery_id, write := Write(target, row["id"], row.get("qty"))))
            if on_lost := self._on_lost:
                self._on_lost = None
                on_lost(write)
                raise MaybeSent("no answer in time")
        return Reply(status=200, body=b"{}", media_type="application/json")


class _Endpoint(Double):
    def __init__(self, name: str, api: Api) -> None:
        super().__init__(name)
        self._api = api

    async def deliver(self, delivery: Delivery):
        row = json.loads(await delivery.body())
        self.answer(lambda _: self._api.respond(self.name, delivery.id, row))
        return await super().deliver(delivery)
