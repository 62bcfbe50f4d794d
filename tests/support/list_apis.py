"""Web APIs with lists, on a free port of this machine: any habit, and a CRM that behaves like Salesforce's REST API."""

import json
import re
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit


class Request(NamedTuple):
    method: str
    target: str
    headers: Any
    body: bytes

    @property
    def path(self) -> str:
        return urlsplit(self.target).path

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.target).query))

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class Response(NamedTuple):
    """A body that is not bytes is sent as JSON. There is no header Date, unless `headers` has one."""

    body: Any
    status: int = 200
    headers: dict[str, str] = {}


class Api:
    """`habit` gives a Response, or only its body."""

    def __init__(self, habit: Callable[[Request], Any]) -> None:
        self.habit = habit
        self.requests: list[Request] = []
        self.port = 0

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"


@contextmanager
def serving(habit: Callable[[Request], Any]) -> Iterator[Api]:
    api = Api(habit)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
            api.requests.append(request := Request(self.command, self.path, self.headers, body))
            found = api.habit(request)
            response = found if isinstance(found, Response) else Response(found)
            body = response.body if isinstance(response.body, bytes) else json.dumps(response.body).encode()
            self.send_response_only(response.status)
            for name, value in {"Content-Type": "application/json", **response.headers}.items():
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_PUT = do_PATCH = do_DELETE = do_GET

    class Server(ThreadingHTTPServer):
        request_queue_size = 64

        def handle_error(self, request: object, client_address: object) -> None:
            """A client that was killed is no fault of a test."""

    with Server(("127.0.0.1", 0), Handler) as server:
        api.port = server.server_address[1]
        thread = threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True)
        thread.start()
        try:
            yield api
        finally:
            server.shutdown()
            thread.join()


def _refusal(status: int, code: str) -> Response:
    return Response([{"message": code.lower(), "errorCode": code}], status)


class Crm:
    """A token without a lifetime, queries in pages of two, and collections of up to 200 records with a result each."""

    DATA = "/services/data/v62.0"
    TOKEN = "00Dxx!AQEAQ"
    _TIME = r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ)"

    def __init__(self, contacts: list[dict[str, Any]] | None = None, leads: list[dict[str, Any]] | None = None) -> None:
        self.contacts, self.leads = contacts or [], leads or []
        self.collections: list[int] = []
        self._locators: list[list[dict[str, Any]]] = []

    def __call__(self, request: Request) -> Any:
        if request.path == "/services/oauth2/token":
            return {"access_token": self.TOKEN, "token_type": "Bearer", "issued_at": "1767225600000"}
        if request.headers["Authorization"] != f"Bearer {self.TOKEN}":
            return _refusal(401, "INVALID_SESSION_ID")
        path = request.path.removeprefix(self.DATA)
        if (request.method, path) == ("GET", "/query"):
            return self._query(request.query["q"])
        if request.method == "GET" and (found := re.fullmatch(r"/query/01g(\d+)-(\d+)", path)):
            return self._page(int(found[1]), int(found[2]))
        if (request.method, path) == ("POST", "/composite/sobjects"):
            return self._save(request.json, "")
        if request.method == "PATCH" and path.startswith("/composite/sobjects/Lead/"):
            return self._save(request.json, path.rpartition("/")[2])
        return _refusal(404, "NOT_FOUND")

    def _query(self, text: str) -> Any:
        if found := re.search(rf"FROM Contact WHERE SystemModstamp >= {self._TIME} AND \w+ < {self._TIME}", text):
            records = [item for item in self.contacts if found[1] <= item["SystemModstamp"] < found[2]]
        elif found := re.search(r"FROM Lead WHERE Email = '([^']*)'$", text):
            records = [item for item in self.leads if item["Email"] == found[1]]
        else:
            return _refusal(400, "MALFORMED_QUERY")
        self._locators.append(records)
        return self._page(len(self._locators) - 1, 0)

    def _page(self, locator: int, at: int) -> Any:
        records = self._locators[locator]
        done = at + 2 >= len(records)
        following = {} if done else {"nextRecordsUrl": f"{self.DATA}/query/01g{locator}-{at + 2}"}
        return {"totalSize": len(records), "done": done, **following, "records": records[at : at + 2]}

    def _save(self, body: Any, key: str) -> Any:
        if not isinstance(body, dict) or any(item.get("attributes") != {"type": "Lead"} for item in body["records"]):
            return _refusal(400, "JSON_PARSER_ERROR")
        if len(body["records"]) > 200:
            return _refusal(400, "EXCEEDED_ID_LIMIT")
        assert body["allOrNone"] is False
        self.collections.append(len(body["records"]))
        return [self._save_one(record, key) for record in body["records"]]

    def _save_one(self, record: dict[str, Any], key: str) -> Any:
        if not record.get("LastName"):
            error = {"statusCode": "REQUIRED_FIELD_MISSING", "message": "Required fields are missing: [LastName]"}
            return {"success": False, "errors": [{**error, "fields": ["LastName"]}]}
        known = next((item for item in self.leads if key and item.get(key) == record[key]), None)
        if known is None:
            self.leads.append(record)
        else:
            known.update(record)
        return {
            "id": f"00Q{self.leads.index(known or record):015}",
            "success": True,
            "errors": [],
            "created": not known,
        }


class LogPlatform:
    """`_bulk` with the action `create`. A `total` must be a number. The items at the places `busy`, counted over all
    requests, get 429."""

    def __init__(self, busy: Sequence[int] = ()) -> None:
        self.busy = busy
        self.documents: dict[str, Any] = {}
        self.items = 0

    def __call__(self, request: Request) -> Any:
        assert request.body.endswith(b"\n") and request.headers["Content-Type"] == "application/x-ndjson"
        lines = [json.loads(line) for line in request.body.splitlines()]
        pairs = zip((line["create"]["_id"] for line in lines[::2]), lines[1::2], strict=True)
        items = [{"_id": name, **self._create(name, document)} for name, document in pairs]
        return {"errors": any("error" in item for item in items), "items": [{"create": item} for item in items]}

    def _create(self, name: str, document: Any) -> dict[str, Any]:
        self.items += 1
        if self.items in self.busy:
            return {"status": 429, "error": {"type": "es_rejected_execution_exception", "reason": "the queue is full"}}
        if isinstance(document.get("total"), str):
            return {"status": 400, "error": {"type": "mapper_parsing_exception", "reason": "failed to parse [total]"}}
        if name in self.documents:
            return {"status": 409, "error": {"type": "version_conflict_engine_exception"}}
        self.documents[name] = document
        return {"status": 201, "result": "created"}
