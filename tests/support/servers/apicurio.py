"""Apicurio Registry on the loopback, with its schemas in memory."""

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.request import Request, urlopen

from support.ports import free_port
from support.servers.catalog import DOWNLOADS
from support.servers.java import JAVA
from support.waiting import block_until


@contextlib.contextmanager
def running_apicurio() -> Iterator[str]:
    """Yields the URL of its API for Confluent's clients."""
    port, jar = free_port(), next((DOWNLOADS / "apicurio").glob("*-runner.jar"))
    command = [*JAVA, "-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}", "-jar", str(jar)]
    with tempfile.TemporaryDirectory() as home:
        log = Path(home, "log")
        with log.open("wb") as output:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=home)

        def is_listening() -> bool:
            assert process.poll() is None, f"Apicurio ended: {log.read_text()}"
            return "Listening on" in log.read_text()

        try:
            block_until(is_listening, "Apicurio listens", seconds=240)
            url = f"http://127.0.0.1:{port}/apis/ccompat/v6"
            # The first registration loads many classes, which on a busy machine takes longer than esb waits.
            body = b'{"schemaType": "PROTOBUF", "schema": "message First {}"}'
            urlopen(
                Request(f"{url}/subjects/first/versions", body, {"Content-Type": "application/json"}), timeout=120
            ).close()
            yield url
        finally:
            process.kill()
            process.wait()
