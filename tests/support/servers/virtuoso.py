"""Debian's Virtuoso on a port of the loopback: an engine behind ODBC for which esb has no dialect."""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.ports import free_port
from support.servers.databases import Server

FIRST_PASSWORD = "dba"
SETTINGS = """[Database]
DatabaseFile = shop.db
[Parameters]
ServerPort = 127.0.0.1:{port}
DisableUnixSocket = 1
CaseMode = 2
LiteMode = 1
NumberOfBuffers = 2000
"""


@contextmanager
def virtuoso_server() -> Iterator[Server]:
    port, driver = free_port(), next(Path("/usr/lib").glob("*/odbc/virtodbc_r.so"))
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "virtuoso.ini").write_text(SETTINGS.format(port=port))
        command = ["virtuoso-t", "+foreground"]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            try:
                assert any(b"Server online" in line for line in process.stdout)
                yield Server("virtuoso", f"odbc:Driver={driver};Host=127.0.0.1:{port};UID=dba", port)
            finally:
                process.kill()
