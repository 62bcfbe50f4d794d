"""The systems around the bus, in the working directory. Each lists what it has got, and the receivers can fail."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from aiohttp import web
from support.operation.jobs import API_PORT, CHAT_PORT, Row
from support.operation.machine import Machine, socket_of


class _WebServer:
    def __init__(self, machine: Machine, port: int) -> None:
        self._got: list[str] = []
        listening = machine.create_server(web.Server(self.respond, loop=machine), port=port)
        self._listener = machine.run_until_complete(listening)

    async def respond(self, request: web.BaseRequest) -> web.Response:
        raise NotImplementedError

    def close(self) -> None:
        self._listener.close()


class Chat(_WebServer):
    def __init__(self, machine: Machine) -> None:
        super().__init__(machine, CHAT_PORT)

    async def respond(self, request: web.BaseRequest) -> web.Response:
        told = await request.json()
        self._got += [f"{alert} {told['event']} {told['subject']}" for alert in told["alerts"]]
        return web.Response()

    def take_new(self) -> list[str]:
        new, self._got = self._got, []
        return new


class Api(_WebServer):
    """It lists the requests that it has accepted. How often esb tries in vain is no promise."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine, API_PORT)
        self._statuses: dict[str, int] = {}
        self._resources: dict[str, str] = {}
        self._ids: set[str] = set()

    async def respond(self, request: web.BaseRequest) -> web.Response:
        body, key = await request.text(), request.headers["Idempotency-Key"]
        status = next((status for word, status in self._statuses.items() if word in body), 200)
        if status == 200:
            self._got.append(f"{request.method} {request.path} {body}{' with a known id' if key in self._ids else ''}")
            self._ids.add(key)
            if request.method == "PUT":
                self._resources[request.path] = body
        response = web.json_response({}, status=status)
        response.force_close()  # an open connection would outlast `go_down`
        return response

    def list_got(self) -> list[str]:
        return [*self._got, *(f"{path} is {body}" for path, body in self._resources.items())]

    def answer(self, status: int, word: str) -> None:
        self._statuses[word] = status

    def refuse(self, sku: str) -> None:
        self.answer(422, sku)

    def go_down(self) -> None:
        _move(socket_of(API_PORT), "away.sock")

    def end_faults(self) -> None:
        self._statuses.clear()
        _move("away.sock", socket_of(API_PORT))


class Database:
    """Targets write to the table `articles`, and exports read `stock`."""

    def __init__(self) -> None:
        self._table = "articles"
        _execute("CREATE TABLE articles (sku TEXT PRIMARY KEY, shop TEXT, qty INTEGER, price NUMERIC, depot TEXT)")
        _execute(f"CREATE TABLE stock ({', '.join(f'{name} TEXT' for name in Row._fields)})")
        _execute("CREATE TABLE refused (sku)")
        for event in ("INSERT", "UPDATE"):
            _execute(f"""CREATE TRIGGER on_{event} AFTER {event} ON articles
                BEGIN SELECT RAISE(ABORT, 'refused') WHERE new.sku IN refused; END""")

    def set_stock(self, rows: Sequence[Row]) -> None:
        _execute("DELETE FROM stock")
        for row in rows:
            _execute(f"INSERT INTO stock VALUES ({', '.join('?' * len(row))})", *row)

    def list_got(self) -> list[str]:
        return [str(row) for row in _execute(f"SELECT * FROM {self._table}")]

    def refuse(self, sku: str) -> None:
        _execute("INSERT INTO refused VALUES (?)", sku)

    def go_down(self) -> None:
        self._rename("away")

    def end_faults(self) -> None:
        _execute("DELETE FROM refused")
        self._rename("articles")

    def _rename(self, name: str) -> None:
        if name != self._table:
            _execute(f"ALTER TABLE {self._table} RENAME TO {name}")
            self._table = name


class Folder:
    def __init__(self) -> None:
        self._path = Path("out")
        self._path.mkdir()

    def list_got(self) -> list[str]:
        files = [*self._path.glob("[!.]*"), *Path("away").glob("[!.]*")]
        return [f"{file.name} {line!r}" for file in files for line in file.read_bytes().splitlines(keepends=True)]

    def go_down(self) -> None:
        if self._path.is_dir():
            self._path.rename("away")
            self._path.touch()  # the target would make a missing folder again

    def end_faults(self) -> None:
        self._path.unlink()
        _move("away", "out")


def _move(name: str, new_name: str) -> None:
    if Path(name).exists():
        Path(name).rename(new_name)


def _execute(statement: str, *values: str) -> list[Any]:
    with closing(sqlite3.connect("shop.db")) as db, db:
        return db.execute(statement, values).fetchall()
