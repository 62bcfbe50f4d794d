"""HAPI FHIR (R4) on the loopback, with Patients and Observations in memory."""

import contextlib
import json
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from urllib.request import Request, urlopen

from support.ports import free_port
from support.servers.catalog import DOWNLOADS
from support.servers.java import JAVA
from support.waiting import block_until


class FhirServer(NamedTuple):
    port: int

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/fhir"

    def call(self, path: str, resource: Any = None) -> Any:
        """GET, or POST with a resource."""
        body = None if resource is None else json.dumps(resource).encode()
        headers = {"Accept": "application/fhir+json", "Content-Type": "application/fhir+json"}
        with urlopen(Request(f"{self.url}/{path}", body, headers), timeout=120) as response:
            return json.load(response)

    def search(self, query: str) -> list[Any]:
        return [entry["resource"] for entry in self.call(query).get("entry", [])]


@contextlib.contextmanager
def running_hapi() -> Iterator[FhirServer]:
    server, source = FhirServer(free_port()), Path(__file__).with_name("Hapi.java")
    quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
    command = [*JAVA, quiet, "-cp", f"{DOWNLOADS}/hapi/lib/*", str(source), str(server.port)]
    with tempfile.TemporaryDirectory() as home:
        log = Path(home, "log")
        with log.open("wb") as output:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=home)

        def is_listening() -> bool:
            assert process.poll() is None, f"HAPI ended: {log.read_text()}"
            return "HAPI listens" in log.read_text()

        try:
            block_until(is_listening, "HAPI listens", seconds=240)
            # The first requests load many classes, which on a busy machine takes longer than esb waits.
            server.call("Patient", {"resourceType": "Patient", "identifier": [{"value": "first"}]})
            assert len(server.search("Patient?identifier=first")) == 1
            yield server
        finally:
            process.kill()
            process.wait()
