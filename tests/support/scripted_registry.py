"""A schema registry with Confluent's API in a thread, which fails as a test says."""

import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import unquote

PATH = "/apis/v6"


class ScriptedRegistry:
    """`failure` is the status and body of every answer. No request is answered while `gate` is clear."""

    def __init__(self) -> None:
        self.url = ""
        self.schemas: dict[int, dict[str, Any]] = {}
        self.subjects: dict[str, list[int]] = {}
        self.requests: list[str] = []
        self.failure: tuple[int, Any] | None = None
        self.retry_after = ""
        self.login: str | None = None
        self.is_read_only = False
        self.is_compatible = True
        self.fits_older_versions: bool | None = True
        """None stands for a registry that can only compare with one version."""
        self.gate = threading.Event()
        self.gate.set()

    def add(self, subject: str, text: str, kind: str = "AVRO", references: dict[str, str] | None = None) -> int:
        """Registers a schema that refers to the first versions of other subjects, by name. Returns its id."""
        named = [{"name": name, "subject": other, "version": 1} for name, other in (references or {}).items()]
        kinds = {} if kind == "AVRO" else {"schemaType": kind}
        return self._add(subject, {"schema": text, **kinds, **({"references": named} if named else {})})

    def _add(self, subject: str, schema: dict[str, Any]) -> int:
        number = len(self.schemas) + 1
        self.schemas[number] = schema
        self.subjects.setdefault(subject, []).append(number)
        return number

    def _version(self, subject: str, number: int) -> tuple[int, Any]:
        version = self.subjects[subject].index(number) + 1
        return 200, {**self.schemas[number], "id": number, "subject": subject, "version": version}

    def answer(self, path: str, body: Any, login: str | None) -> tuple[int, Any]:
        self.requests.append(path.removeprefix(PATH))
        self.gate.wait(60)
        if self.failure is not None:
            return self.failure
        if login != self.login:
            return 401, {"error_code": 401, "message": "Unauthorized"}
        match [unquote(part) for part in path.partition("?")[0].removeprefix(f"{PATH}/").split("/")]:
            case ["schemas", "ids", number] if int(number) in self.schemas:
                return 200, self.schemas[int(number)]
            case ["subjects"]:
                return 200, list(self.subjects)
            case ["subjects", name] if found := [n for n in self.subjects.get(name, ()) if self.schemas[n] == body]:
                return self._version(name, found[0])
            case ["subjects", name, "versions"] if body is None:
                return 200, list(range(1, len(self.subjects[name]) + 1))
            case ["subjects", name, "versions"] if self.is_read_only:
                return 422, {"error_code": 42205, "message": f"Subject {name} is in read-only mode"}
            case ["subjects", name, "versions"]:
                return 200, {"id": self._add(name, body)}
            case ["subjects", name, "versions", version] if name in self.subjects:
                return self._version(name, self.subjects[name][int(version) - 1])
            case ["compatibility", "subjects", _, "versions"] if self.fits_older_versions is None:
                return 405, {"error_code": 405, "message": "HTTP 405 Method Not Allowed"}
            case ["compatibility", "subjects", _, "versions"] if not self.fits_older_versions:
                return 200, {"is_compatible": False, "messages": ["version 1 lacks the field"]}
            case ["compatibility", "subjects", name, *_] if name in self.subjects:
                return 200, {"is_compatible": self.is_compatible, "messages": ["the type of id has changed"]}
            case ["schemas", "ids", _] | ["subjects", _] | ["subjects", _, "versions", _] | ["compatibility", *_]:
                return 404, {"error_code": 40403, "message": "Schema not found"}
        return 404, {"error_code": 404, "message": "HTTP 404 Not Found"}


@contextmanager
def scripted_registry(tls: ssl.SSLContext | None = None) -> Iterator[ScriptedRegistry]:
    registry = ScriptedRegistry()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "null")
            status, answer = registry.answer(self.path, body, self.headers["Authorization"])
            data = answer if isinstance(answer, bytes) else json.dumps(answer).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(data)))
            if registry.retry_after:
                self.send_header("Retry-After", registry.retry_after)
            self.end_headers()
            self.wfile.write(data)

        do_POST = do_GET

        def log_message(self, format: str, *arguments: Any) -> None:
            """Nothing on the terminal of a test."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        registry.url = f"{'http' if tls is None else 'https'}://127.0.0.1:{server.server_address[1]}{PATH}"
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield registry
        finally:
            registry.gate.set()
            server.shutdown()
            thread.join()
