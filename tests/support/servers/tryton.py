"""The ERP Tryton on the loopback, with its module for sales, a company, and a PostgreSQL of its own."""

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from support.bus_process import is_open
from support.ports import free_port
from support.servers import databases
from support.servers.catalog import DOWNLOADS
from support.waiting import block_until

PASSWORD = "password-of-the-erp"
"""That of the user `admin`."""
PROGRAMS = DOWNLOADS / "tryton" / "bin"
TEMPLATE = DOWNLOADS / "tryton" / "erp.sql"
"""A dump of the new database. Its first setup takes a minute or more."""


@contextlib.contextmanager
def running_tryton(articles: Sequence[str]) -> Iterator[str]:
    """Gives the URL of JSON-RPC. The articles cost 2.50. The first has the id 1 and a stock of 100, the next 2 and 200."""
    port = free_port()
    with tempfile.TemporaryDirectory() as folder, databases.postgresql_server() as database:
        Path(folder, "password").write_text(PASSWORD)
        settings = {
            "PATH": os.environ["PATH"],
            "PGPASSWORD": databases.PASSWORD,
            "TRYTONPASSFILE": f"{folder}/password",
            "TRYTOND_DATABASE__URI": database.url.removesuffix("postgres"),
            "TRYTOND_DATABASE__PATH": folder,
            "TRYTOND_WEB__LISTEN": f"127.0.0.1:{port}",
        }
        _create_database(database, settings)
        _run([PROGRAMS / "python", "-I", Path(__file__).with_name("tryton_company.py"), *articles], settings)
        log = Path(folder, "log")
        with (
            log.open("wb") as output,
            subprocess.Popen([PROGRAMS / "trytond", "-d", "erp"], stdout=output, stderr=output, env=settings) as server,
        ):
            try:
                block_until(lambda: server.poll() is not None or is_open(port), "Tryton listens", seconds=600)
                assert server.poll() is None, log.read_text()
                yield f"http://127.0.0.1:{port}/erp/"
            finally:
                server.kill()


def _create_database(database: databases.Server, settings: Mapping[str, str]) -> None:
    database.run("CREATE DATABASE erp")
    url = f"{settings['TRYTOND_DATABASE__URI']}erp"
    psql = Path(database.client[0])
    if TEMPLATE.exists():
        _run([psql, "-Xq", "-v", "ON_ERROR_STOP=1", "-f", TEMPLATE, url], settings)
        return
    modules = ["-u", "sale", "--activate-dependencies"]
    _run([PROGRAMS / "trytond-admin", "-d", "erp", *modules, "--email", "admin@example.org"], settings)
    unfinished = TEMPLATE.with_suffix(".part")
    _run([psql.with_name("pg_dump"), "-f", unfinished, url], settings)
    unfinished.rename(TEMPLATE)


def _run(command: Sequence[str | Path], settings: Mapping[str, str]) -> None:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, env=settings)
    assert done.returncode == 0, done.stdout + done.stderr
