"""`esb schemas` against a registry that speaks Confluent's protocol."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from esb.cli import esb

ORDER = '{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}'
ANSWERS: dict[str, Any] = {
    "/subjects": ["orders-value", "a/b"],
    "/subjects/orders-value/versions": [1],
    "/subjects/orders-value/versions/1": {"subject": "orders-value", "version": 1, "id": 17, "schema": ORDER},
    "/subjects/a%2Fb/versions": [1, 2],
    "/subjects/a%2Fb/versions/1": {"subject": "a/b", "version": 1, "id": 18, "schema": "{}", "schemaType": "JSON"},
    "/subjects/a%2Fb/versions/2": {
        "subject": "a/b",
        "version": 2,
        "id": 19,
        "schema": "{}",
        "references": [{"name": "../x", "subject": "orders-value", "version": 1}],
    },
    "/subjects/orders-value/versions/1?deleted=true": {"schema": ORDER},
    "/odd/subjects": {"no": "list"},
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        found = ANSWERS.get(self.path)
        known = found is not None and self.headers["Authorization"] in (None, "Basic ZXNiOnMzY3JldA==")
        body = json.dumps(found).encode()
        self.send_response(200 if known else 404)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: Any) -> None:
        """Nothing on the terminal of a test."""


@pytest.fixture
def registry() -> Iterator[str]:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_address[1]}"
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


def typed(*words: str) -> tuple[int, str]:
    result = CliRunner().invoke(esb, ["schemas", *words], prog_name="esb")
    return result.exit_code, result.output


def test_the_schemas_are_fetched_by_their_numbers_and_messages_are_read_by_them(
    registry: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert typed(registry) == (
        0,
        "17\torders-value\t1\tnew\n18\ta/b\t1\tnew\n"
        "19\ta/b\t2\tleft out: it refers to '../x', which is no file in or below its folder\n",
    )
    assert sorted(path.name for path in (tmp_path / "maps" / "registry").iterdir()) == ["17.avsc", "18.json"]
    assert typed(registry, "--subject", "orders-value") == (0, "17\torders-value\t1\tthere\n")
    Path("order.bin").write_bytes(b"\0\0\0\0\x11\x0e")
    command = ["convert", "--from", "avro", "--from-opt", "framing=registry", "--to", "json", "order.bin"]
    assert CliRunner().invoke(esb, command, prog_name="esb").stdout == '{"id":7}'


def test_a_login_of_the_configuration_is_used(registry: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KEY", "s3cret")
    config = '[secrets]\nkey = "env:KEY"\n[auth.registry]\nbasic = "esb"\npassword = "secret:key"\n'
    Path("routes.toml").write_text(f"esb = 2\n{config}")
    assert typed(registry, "--subject", "orders-value", "--auth", "registry")[0] == 0
    monkeypatch.setenv("KEY", "other")
    assert typed(registry, "--subject", "orders-value", "--auth", "registry")[0] == 3
    assert typed(registry, "--auth", "nobody")[0] == 2


def test_a_server_that_is_no_registry_is_reported_in_one_line(
    registry: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for url, code in ((f"{registry}/odd", 3), (f"{registry}/none", 3), ("http://127.0.0.1:1", 3), ("file:///etc", 2)):
        ended, output = typed(url)
        assert (ended, len(output.splitlines())) == (code, 1), output
