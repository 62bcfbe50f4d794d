"""What 500 partners with SFTP cost: the start of the bus, its memory, and one more row.

Each has its own login and connection, at one SFTP server in this process. Ends with 1 when a bar is not reached.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path

import asyncssh

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE / "peers"), str(HERE.parent / "tests")]

from process_usage import cpu_seconds, peak_memory  # noqa: E402
from support.bus_process import BusProcess  # noqa: E402
from support.waiting import until  # noqa: E402

BARS = {
    "seconds of processor time for the start": 3.0,
    "seconds of processor time until all partners have logged in": None,
    "peak memory in MB": 250.0,
    "seconds for a new row": 2.0,
    "seconds of processor time for that row": None,
}
STARTED = "next: esb status"
"""The last line that a start logs. The admin API responds earlier, while sources are still being opened."""
PASSWORD = "of-the-benchmark"
TABLE = "partners.csv"
CONFIG = """esb = 2
defaults.owner = "bench@example.org"
secrets.partner = "file:secrets/${name}@${host}"
[lookup.partners]
csv = "partners.csv"
key = "name"
templates = ["sftp"]
[template.sftp]
connection = { sftp = "sftp://${name}@${host}/~", password = "secret:partner", host_key = "${host_key}" }
target = { connection = "${name}", path = "in", order_by = "all", concurrency = 1, safe_to_repeat = true }
route = { from = { connection = "${name}", path = "out", every = "5m", settled = "1s" }, to = ["erp"] }
[target.erp]
file = "erp"
[route.invoices]
from = { file = "invoices" }
do = [{ read = "json" }]
to = { from = "{body.partner}", allow = ["lookup:partners"] }
"""


class Login(asyncssh.SSHServer):
    def password_auth_supported(self) -> bool:
        return True

    def validate_password(self, username: str, password: str) -> bool:
        return password == PASSWORD


def write_project(folder: Path, host: str, host_key: str, count: int) -> list[dict[str, str]]:
    """Writes a project with this many partners, and the secret of one more. Returns the rows of all of them."""
    rows = [
        {"name": f"p{number}", "template": "sftp", "host": host, "host_key": host_key} for number in range(count + 1)
    ]
    for name in ("lookups", "secrets", "invoices"):
        (folder / name).mkdir(parents=True)
    for row in rows:
        secret = folder / "secrets" / f"{row['name']}@{host}"
        secret.touch(0o600)
        secret.write_text(PASSWORD)
    lines = [",".join(rows[0]), *(",".join(row.values()) for row in rows[:count]), ""]
    (folder / "lookups" / TABLE).write_text("\n".join(lines))
    (folder / "routes.toml").write_text(CONFIG)
    return rows


async def add_row(bus: BusProcess, row: dict[str, str]) -> None:
    """Adds a row as the page does. Applying its draft tests the login, and starts its target and its source."""
    status, draft = await bus.ask("/tables/edit", {"table": TABLE, "edits": [{"op": "put", "cells": row}]})
    assert status == 200, draft
    action = {"draft": draft["draft"]["id"], "revision": draft["draft"]["revision"], "reason": "a new partner"}
    status, applied = await bus.ask("/tables/apply", action)
    assert status == 200 and applied["state"] == "applied", applied


async def measure(folder: Path, count: int) -> list[float]:
    """Returns the figures in the order of BARS."""
    share = folder / "share"
    for name in ("in", "out"):
        (share / name).mkdir(parents=True)
    logged_in: set[str] = set()

    def serve_files(channel: asyncssh.SSHServerChannel[bytes]) -> asyncssh.SFTPServer:
        logged_in.add(channel.get_extra_info("username"))
        return asyncssh.SFTPServer(channel, chroot=bytes(share))

    key = asyncssh.generate_private_key("ssh-ed25519")
    serving = asyncssh.listen(
        "127.0.0.1", 0, server_factory=Login, server_host_keys=[key], sftp_factory=serve_files, backlog=count
    )
    async with serving as server:
        rows = write_project(folder / "bus", f"127.0.0.1:{server.get_port()}", key.get_fingerprint(), count)
        async with BusProcess(folder / "bus", fork=False).running() as bus:
            assert bus.process is not None
            pid = bus.process.pid
            await until(lambda: STARTED in bus.tail(), pause=0.01)
            start_s = cpu_seconds(pid)
            await until(lambda: len(logged_in) == count, seconds=600, pause=0.2)
            logins_s = cpu_seconds(pid)
            began = time.monotonic()
            await add_row(bus, rows[-1])
            row_s = time.monotonic() - began
            assert rows[-1]["name"] in logged_in
            return [start_s, logins_s, sum(peak_memory(pid)), row_s, cpu_seconds(pid) - logins_s]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partners", type=int, default=500)
    with tempfile.TemporaryDirectory() as folder:
        figures = asyncio.run(measure(Path(folder), parser.parse_args().partners))
    is_missed = False
    for (name, bar), figure in zip(BARS.items(), figures, strict=True):
        print(f"{name}: {figure:.1f}" + (f" (at most {bar:g})" if bar else ""))
        is_missed = is_missed or (bar is not None and figure > bar)
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
