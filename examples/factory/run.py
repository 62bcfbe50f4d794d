"""Runs routes.toml in a real bus with stand-ins for the scale, the database and the MES, and checks the result."""

import json
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import termios
import threading
import time
import tty
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ESB = [sys.executable, "-c", "from esb.cli import main; main()"]
TIMEOUT_S = 120

LINES = b"US,NT,+0011.90kg\r\nST,NT,+0012.50kg\r\n2.50kg\r\nOL,GS,+9999.99kg\r\nST,GS,+0100.00kg\r\n"
TABLE = """
CREATE TABLE lots (
  id INTEGER PRIMARY KEY, number TEXT, article TEXT, pieces INT, scrap INT, state TEXT, reported_at TEXT
);
INSERT INTO lots VALUES (1, 'L-1', 'A-7', 500, 4, 'finished', NULL), (2, 'L-2', 'A-7', 120, 0, 'running', NULL);
"""
EXPECTED = [
    '/lots {"lot":"L-1","article":"A-7","good":496,"scrap":4}',
    '/lots {"lot":"L-2","article":"A-7","good":300,"scrap":0}',
    '/weighings {"scale":"packing-1","weight":100.00,"unit":"kg","net":false}',
    '/weighings {"scale":"packing-1","weight":12.50,"unit":"kg","net":true}',
]


class Mes(BaseHTTPRequestHandler):
    """Refuses the first request to each path for now. `received` has the others by their idempotency keys."""

    received: dict[str, str] = {}
    refused: set[str] = set()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        is_up = self.path in self.refused
        self.refused.add(self.path)
        if is_up:
            self.received[self.headers["Idempotency-Key"]] = f"{self.path} {body}"
        self.send_response(201 if is_up else 503)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, format: str, *arguments: Any) -> None:
        """Prints nothing."""


@contextmanager
def running_bus(folder: Path, device: str, port: int) -> Iterator[None]:
    """The bus of this example, with the addresses of the stand-ins."""
    shutil.copytree(HERE / "maps", folder / "maps")
    text = (HERE / "routes.toml").read_text().replace("/dev/ttyS0", device)
    text = text.replace("https://mes.example.org", f"http://127.0.0.1:{port}")
    (folder / "routes.toml").write_text(text)
    with (folder / "log").open("w") as log, subprocess.Popen([*ESB, "run"], cwd=folder, stdout=log, stderr=log) as bus:
        try:
            yield
        except BaseException:
            print((folder / "log").read_text(), file=sys.stderr)
            raise
        finally:
            bus.terminate()


def wait_for(what: str, is_true: Callable[[], object]) -> None:
    end = time.monotonic() + TIMEOUT_S
    while not is_true():
        if time.monotonic() > end:
            raise SystemExit(f"not within {TIMEOUT_S} s: {what}")
        time.sleep(0.1)
    print(f"ok  {what}", flush=True)


def held(folder: Path, kind: str) -> list[Any]:
    """The groups of messages that wait for a person."""
    done = subprocess.run([*ESB, "held", "--kind", kind, "--json"], cwd=folder, capture_output=True, check=True)
    return list(json.loads(done.stdout)["groups"])


def play(folder: Path, scale: int, database: sqlite3.Connection) -> None:
    wait_for("the finished lot has reached the MES, which was down at first", lambda: Mes.received)
    wait_for("the line of the scale is open", lambda: termios.tcgetattr(scale)[4] == termios.B9600)
    wait_for("nothing is parked yet", lambda: not held(folder, "parked"))
    os.write(scale, LINES)
    database.execute("UPDATE lots SET pieces = 300, state = 'finished' WHERE id = 2")
    wait_for("two weights and the second lot have followed", lambda: len(Mes.received) >= len(EXPECTED))
    wait_for(
        "both lots are marked", lambda: not database.execute("SELECT 1 FROM lots WHERE reported_at IS NULL").fetchall()
    )
    wait_for("the broken line is in the quarantine", lambda: len(held(folder, "quarantine")) == 1)
    wait_for("the overload is parked", lambda: len(held(folder, "parked")) == 1)


def main() -> None:
    scale, line = os.openpty()
    tty.setraw(line)
    with tempfile.TemporaryDirectory() as name, HTTPServer(("127.0.0.1", 0), Mes) as mes:
        folder = Path(name)
        threading.Thread(target=mes.serve_forever, daemon=True).start()
        with closing(sqlite3.connect(folder / "packing.db", timeout=TIMEOUT_S, isolation_level=None)) as database:
            database.executescript(TABLE)
            with running_bus(folder, os.ttyname(line), mes.server_port):
                play(folder, scale, database)
        mes.shutdown()
    received = sorted(Mes.received.values())
    print(*received, sep="\n")
    if received != EXPECTED:
        raise SystemExit("the MES has not got what was expected")
    print("ok  the MES has each weight and each lot once")


if __name__ == "__main__":
    main()
