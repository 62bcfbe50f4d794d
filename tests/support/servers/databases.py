"""Debian's PostgreSQL and MariaDB on a port of the loopback, and an SQLite file. Each has one user, `esb`. Tests reach
them through clients that the adapter does not use."""

import hashlib
import hmac
import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace
from support.certificates import Pair
from support.paths import ROOT
from support.ports import free_port

PASSWORD = "k4tze"
EMPTY_DATABASES = ROOT / ".build" / "databases"
SCRAM_ROUNDS = 2 if "PYTEST_VERSION" in os.environ else 4096
"""The usual rounds are most of the cost of a connection. A benchmark must pay them, and Bento's driver refuses two."""


class Server(Struct, frozen=True):
    """`client` is the command that runs the statements of its standard input. SQLite has a `file` instead."""

    kind: str
    url: str
    port: int = 0
    client: Sequence[str] = ()
    file: Path | None = None

    def run(self, sql: str) -> list[str]:
        """Runs statements. Returns the rows, with `|` between their values."""
        if self.file is not None:
            with closing(sqlite3.connect(self.file, timeout=60)) as database:
                rows = database.execute(sql) if sql.startswith("SELECT") else database.executescript(sql)
                return ["|".join("NULL" if value is None else str(value) for value in row) for row in rows]
        done = subprocess.run(self.client, input=sql, capture_output=True, text=True, check=False, env=_environment())
        if done.returncode:
            raise RuntimeError(done.stderr)
        return done.stdout.replace("\t", "|").splitlines()


def sqlite_file(file: Path, *, odbc: bool = False) -> Server:
    """An empty database, addressed directly or through the ODBC driver of libsqliteodbc."""
    file.touch()
    url = f"odbc:Driver=SQLite3;Database={file};BigInt=1" if odbc else f"sqlite:///{file}"
    return Server("odbc" if odbc else "sqlite", url, file=file)


@contextmanager
def postgresql_server(tls: Pair | None = None, *, fsync: bool = False) -> Iterator[Server]:
    with stopped_postgresql(tls, fsync=fsync) as running, running() as server:
        yield server


@contextmanager
def stopped_postgresql(
    tls: Pair | None = None, *, fsync: bool = False
) -> Iterator[Callable[[], AbstractContextManager[Server]]]:
    """Gives a function that runs the server, each time with the same data and port."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: int(path.parent.name))
    port = free_port()
    with _folder("postgres", tls, password=_scram_secret()) as (folder, user):
        login = ["-U", "esb", "-A", "scram-sha-256", f"--pwfile={folder}/password"]
        _create_data(folder, user, [f"{programs}/initdb", *login, "--no-sync", "-D", f"{folder}/data"])
        command = [
            *user,
            f"{programs}/postgres",
            "-D",
            f"{folder}/data",
            "-k",
            "",
            "-h",
            "127.0.0.1",
            f"-p{port}",
            f"--fsync={fsync}",
        ]
        command += ["-l", f"--ssl_cert_file={folder}/cert", f"--ssl_key_file={folder}/key"] if tls else []
        url = f"postgresql://esb@127.0.0.1:{port}/postgres"
        client = [f"{programs}/psql", "-XqAt", "-v", "ON_ERROR_STOP=1", "-P", "null=NULL", url]
        yield lambda: contextmanager(_serve)(command, Server("postgresql", url, port, client))


@contextmanager
def mariadb_server(tls: Pair | None = None, *, is_small: bool = True) -> Iterator[Server]:
    """The server is not strict and has a time zone of its own, as many old ones do."""
    port = free_port()
    setup = "CREATE DATABASE shop CHARSET utf8mb4;\n"
    setup += f"GRANT ALL ON *.* TO esb@'127.0.0.1' IDENTIFIED BY '{PASSWORD}' WITH GRANT OPTION;\n"
    with _folder("mysql", tls, setup=setup) as (folder, user):
        common = ["--no-defaults", f"--datadir={folder}/data", f"--tmpdir={folder}", "--skip-name-resolve"]
        common += ["--innodb-log-file-size=4M", "--innodb-buffer-pool-size=16M"] if is_small else []
        common += ["--innodb-flush-log-at-trx-commit=0"]
        _create_data(folder, user, ["/usr/bin/mariadb-install-db", *common, "--skip-test-db"])
        command = [*user, "/usr/sbin/mariadbd", *common, "--bind-address=127.0.0.1", f"--port={port}", "--sql-mode="]
        command += [f"--socket={folder}/socket", f"--init-file={folder}/setup", "--default-time-zone=+02:00"]
        command += [f"--ssl-cert={folder}/cert", f"--ssl-key={folder}/key"] if tls else []
        client = ["mariadb", "--no-defaults", "-NBr", "-h127.0.0.1", f"-P{port}", "-uesb", "--skip-ssl", "shop"]
        yield from _serve(command, Server("mariadb", f"mariadb://esb@127.0.0.1:{port}/shop", port, client))


@contextmanager
def pgbouncer_server(behind: Server, mode: str) -> Iterator[Server]:
    """PgBouncer with its default settings before a PostgreSQL. It changes the session as often as its mode allows."""
    port = free_port()
    settings = f"[databases]\npostgres = host=127.0.0.1 port={behind.port}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"
    settings += f"listen_port = {port}\nunix_socket_dir =\npool_mode = {mode}\nserver_round_robin = 1\n"
    with _folder("postgres", None, users=f'"esb" "{PASSWORD}"\n', settings=settings) as (folder, user):
        Path(folder, "settings").write_text(f"{settings}auth_type = scram-sha-256\nauth_file = {folder}/users\n")
        url = behind.url.replace(str(behind.port), str(port))
        server = Server("pgbouncer", url, port, [*behind.client[:-1], url])
        # It inherits that a background job ignores SIGQUIT, and after SIGTERM a newer one waits for its clients.
        yield from _serve([*user, "/usr/sbin/pgbouncer", f"{folder}/settings"], server, signal.SIGKILL)


def by_psqlodbc(server: Server) -> Server:
    """The same PostgreSQL, addressed through its ODBC driver."""
    url = f"odbc:Driver=PostgreSQL Unicode;Server=127.0.0.1;Port={server.port};Database=postgres;UID=esb"
    return Server("psqlodbc", url, server.port, server.client)


def by_odbc(server: Server) -> Server:
    """The same database of the same `kind`, addressed through its ODBC driver."""
    if server.file:
        return replace(server, url=sqlite_file(server.file, odbc=True).url + ";FKSupport=1")
    url = f"odbc:Driver=MariaDB Unicode;Server=127.0.0.1;Port={server.port};Database=shop;UID=esb;Charset=utf8mb4"
    return replace(server, url=url if server.kind == "mariadb" else by_psqlodbc(server).url)


def _environment() -> dict[str, str]:
    secrets = {"PGPASSWORD": PASSWORD, "MYSQL_PWD": PASSWORD}
    return {"PATH": "/usr/sbin:/usr/bin:/bin", "LC_ALL": "C.UTF-8", "PGTZ": "UTC", "PGSSLMODE": "disable", **secrets}


@contextmanager
def _folder(owner: str, tls: Pair | None, **files: str) -> Iterator[tuple[str, list[str]]]:
    """A folder with these files, and the command that runs a program as its owner. The servers do not run as root, and
    their own users could not reach a folder among those of pytest."""
    user = ["setpriv", f"--reuid={owner}", f"--regid={owner}", "--clear-groups"] if os.getuid() == 0 else []
    files |= {"cert": tls.cert.read_text(), "key": tls.key.read_text()} if tls else {}
    with tempfile.TemporaryDirectory() as folder:
        for name, text in files.items():
            Path(folder, name).touch(0o600)
            Path(folder, name).write_text(text)
        for path in (folder, *Path(folder).iterdir()) if user else ():
            shutil.chown(path, owner, owner)
        yield folder, user


def _scram_secret() -> str:
    """PASSWORD as PostgreSQL stores it."""
    salt = b"only for the tests"
    salted = hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), salt, SCRAM_ROUNDS)
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server_key = hmac.digest(salted, b"Server Key", "sha256")
    fields = (SCRAM_ROUNDS, b64encode(salt), b64encode(stored_key), b64encode(server_key))
    return (b"SCRAM-SHA-256$%d:%b$%b:%b" % fields).decode()


def _create_data(folder: str, user: Sequence[str], command: Sequence[str]) -> None:
    """Makes the subfolder `data`. The command takes a second, so later servers get a copy of its result."""
    installed_at = Path(command[0]).stat().st_ctime
    recipe = repr((user, command, installed_at, _scram_secret())).replace(folder, "")
    archive = EMPTY_DATABASES / f"{hashlib.sha256(recipe.encode()).hexdigest()[:16]}.tar"
    if archive.exists():
        _prepare(["tar", "-C", folder, "-xf", str(archive)])
        return
    _prepare([*user, *command])
    EMPTY_DATABASES.mkdir(parents=True, exist_ok=True)
    unfinished = archive.with_name(Path(folder).name)
    _prepare(["tar", "-C", folder, "-cf", str(unfinished), "data"])
    unfinished.rename(archive)


def _prepare(command: Sequence[str]) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd="/", env=_environment())
    assert done.returncode == 0, done.stdout + done.stderr


def _serve(command: Sequence[str], server: Server, end_by: int = signal.SIGTERM) -> Iterator[Server]:
    with (
        tempfile.TemporaryFile("w+") as log,
        subprocess.Popen(command, stdout=log, stderr=log, cwd="/", env=_environment()) as process,
    ):
        try:
            end = time.monotonic() + 200
            while not _answers(server):
                assert process.poll() is None and time.monotonic() < end, (log.seek(0), log.read())
                time.sleep(0.1)
            yield server
        finally:
            # SIGINT lets PostgreSQL end without waiting for its clients.
            process.send_signal(signal.SIGINT if server.kind == "postgresql" else end_by)


def _answers(server: Server) -> bool:
    try:
        return server.run("SELECT 1") == ["1"]
    except RuntimeError:
        return False
