"""The admin API against its own OpenAPI document: schemathesis asks a real process whatever the document allows."""

import asyncio
import json
import subprocess
import sys
import urllib.request
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from support.bus_process import BusProcess
from support.ports import free_port
from support.users import USERS, key_of
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "schema"
admin = "127.0.0.1:{port}"
admin_key = "secret:admin"
[secrets]
admin = "env:ADMIN_KEY"
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.orders]
from = {{ memory = "schema-test" }}
to = ["out"]
"""
KEY = "k" * 32


def wait(port: int, running_bus: BusProcess) -> None:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/health", headers={"Authorization": f"Bearer {KEY}"})

    def answers() -> bool:
        with suppress(OSError), urllib.request.urlopen(request, timeout=5):
            return True
        assert running_bus.process.poll() is None, running_bus.tail()
        return False

    block_until(answers)


def fetch(port: int, path: str) -> Any:
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers={"Authorization": f"Bearer {KEY}"})
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)


def run_schemathesis(folder: Path, port: int, examples: int, *options: str) -> None:
    done = subprocess.run(
        [
            str(Path(sys.executable).parent / "schemathesis"), "run", "openapi.json", "--url",
            f"http://127.0.0.1:{port}", "--checks", "not_a_server_error,status_code_conformance,"
            "content_type_conformance,response_schema_conformance", "--max-examples", str(examples), "--phases",
            "fuzzing", "--seed", "1", "--no-color", "--generation-with-security-parameters", "false",
            "--warnings", "off", *options,
        ],
        cwd=folder, capture_output=True, text=True, timeout=400, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr


def list_changes(port: int) -> list[object]:
    """The journal without its refusals."""
    return [item for item in fetch(port, "/actions?limit=1000")["actions"] if not item["what"].startswith("refused ")]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("without_key", "as_viewer", "as_admin"), [(0, 0, 1), pytest.param(1, 3, 8, marks=pytest.mark.soak)]
)
def test_no_request_that_the_document_allows_causes_a_server_error_with_or_without_rights(
    tmp_path: Path, without_key: int, as_viewer: int, as_admin: int
) -> None:
    """The numbers are requests for each operation."""
    port = free_port()
    (tmp_path / "routes.toml").write_text(CONFIG.format(port=port) + USERS)
    running_bus = BusProcess(tmp_path, env={"ADMIN_KEY": KEY})
    running_bus.start()
    try:
        wait(port, running_bus)
        (tmp_path / "openapi.json").write_text(json.dumps(fetch(port, "/openapi.json")))
        journal = list_changes(port)
        if without_key:
            run_schemathesis(tmp_path, port, without_key)
        if as_viewer:
            run_schemathesis(tmp_path, port, as_viewer, "-H", f"Authorization: Bearer {key_of('vera')}")
        assert list_changes(port) == journal
        assert fetch(port, "/status")["accepting"]
        harmless = ("--exclude-path", "/drain", "--exclude-path", "/backup")
        run_schemathesis(tmp_path, port, as_admin, "-H", f"Authorization: Bearer {key_of('ada')}", *harmless)
    finally:
        code = running_bus.stop()
    assert code == 0


def test_the_api_on_tcp_without_a_key_is_refused_at_start(tmp_path: Path) -> None:
    port = free_port()
    text = CONFIG.format(port=port).replace('admin_key = "secret:admin"\n', "")
    (tmp_path / "routes.toml").write_text(text)
    running_bus = BusProcess(tmp_path)
    running_bus.start()
    assert running_bus.process is not None
    assert running_bus.process.wait(90) in (2, 3)
    assert "key" in running_bus.tail()


def test_a_request_without_the_key_is_401(tmp_path: Path) -> None:
    port = free_port()
    (tmp_path / "routes.toml").write_text(CONFIG.format(port=port))

    async def ask() -> int:
        import aiohttp

        async with aiohttp.ClientSession() as session, session.get(f"http://127.0.0.1:{port}/status") as answer:
            return answer.status

    running_bus = BusProcess(tmp_path, env={"ADMIN_KEY": KEY})
    running_bus.start()
    try:
        wait(port, running_bus)
        assert asyncio.run(ask()) == 401
    finally:
        running_bus.stop()
