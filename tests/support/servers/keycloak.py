"""Keycloak on the loopback, in its mode for development, with one realm."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from support.ports import free_port
from support.servers.catalog import DOWNLOADS
from support.waiting import block_until

SECRET = "secret of the client"
"""That of each client, and the password of the admin."""


class Keycloak:
    """A running server. `issuer` is that of the realm `plant`."""

    def __init__(self, port: int, process: subprocess.Popen[bytes]) -> None:
        self._url = f"http://127.0.0.1:{port}"
        self._process = process
        self.issuer = f"{self._url}/realms/plant"
        self.endpoints = f"{self.issuer}/protocol/openid-connect"

    def post(self, endpoint: str, client: str, **form: str) -> Any:
        """Posts a form as one of the realm's clients."""
        body = urlencode({"client_id": client, "client_secret": SECRET, **form}).encode()
        return _ask(Request(f"{self.endpoints}/{endpoint}", body))

    def token(self, client: str, scope: str = "") -> str:
        asked = {"scope": scope} if scope else {}  # it refuses an empty one
        return str(self.post("token", client, grant_type="client_credentials", **asked)["access_token"])

    def administer(self, method: str, path: str, body: Any = None) -> Any:
        """Calls the admin API below `/admin/realms`."""
        form = {"grant_type": "password", "client_id": "admin-cli", "username": "admin", "password": SECRET}
        login = _ask(Request(f"{self._url}/realms/master/protocol/openid-connect/token", urlencode(form).encode()))
        headers = {"Authorization": f"Bearer {login['access_token']}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        return _ask(Request(f"{self._url}/admin/realms{path}", data, headers, method=method))

    def stop(self) -> None:
        """Its script starts a first Java of its own, so the whole group is ended."""
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()


def _ask(request: Request) -> Any:
    with urlopen(request, timeout=120) as response:
        return json.loads(response.read() or b"null")


@contextlib.contextmanager
def running_keycloak(realm: Mapping[str, Any]) -> Iterator[Keycloak]:
    """It runs in a copy, because its first start writes into its own folder."""
    port = free_port()
    settings = {
        "JAVA_OPTS_APPEND": "-Xmx512m -XX:TieredStopAtLevel=1",
        "KC_BOOTSTRAP_ADMIN_USERNAME": "admin",
        "KC_BOOTSTRAP_ADMIN_PASSWORD": SECRET,
    }
    with tempfile.TemporaryDirectory() as folder:
        home, log = Path(shutil.copytree(DOWNLOADS / "keycloak", Path(folder, "home"))), Path(folder, "log")
        command = [str(home / "bin" / "kc.sh"), "start-dev", "--http-host=127.0.0.1", f"--http-port={port}"]
        with log.open("wb") as output:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=os.environ | settings,
                start_new_session=True,
            )  # fmt: skip
        server = Keycloak(port, process)

        def is_listening() -> bool:
            assert process.poll() is None, f"Keycloak ended: {log.read_text()}"
            return "Listening on" in log.read_text()

        try:
            block_until(is_listening, "Keycloak listens", seconds=600)
            server.administer("POST", "", {**realm, "realm": "plant", "enabled": True})
            yield server
        finally:
            server.stop()
