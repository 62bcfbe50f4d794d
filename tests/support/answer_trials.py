"""Trials of an HTTP target: each status and answer meets each `ok`, method, batch and way to follow pages.

The API gives its odd answer once to each request that has the second record, and accepts a repeat."""

import json
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import product
from typing import Any

from support.list_apis import Request, Response
from support.release_trials import Series, Trial
from support.value_trials import route

STATUSES = [200, 202, 302, 400, 401, 403, 404, 408, 409, 422, 429, 500, 503, 504]
ANSWERS = {
    "empty": ({}, {}),
    "known": ({"code": "exists", "id": 7}, {}),
    "error": ({"error": "no", "code": "failed"}, {}),
    "page": (b"<html>Sorry</html>", {"Content-Type": "text/html"}),
    "limit": ({"error": "later"}, {"Retry-After": "60"}),
}
OKS = [
    "", "!has(reply.error)", "has(reply.id)", 'reply.code in ["created", "exists"]', "status in [200, 409]",
    "status < 300 || has(reply.id)",
]  # fmt: skip
CALLS = [
    f"{method} URL/{path}"
    for method in ("POST", "PUT", "PATCH", "DELETE")
    for path in ("items", "items/{body.id}", "{body.shop}/items")
]
BATCHES = {
    "whole": 'batch = { count = 4, wait = "1m" }',
    "lines": 'batch = { count = 4, wait = "1m", as = "ndjson" }',
    "each": """batch = { count = 4, wait = "1m", results = "reply.results", each = "result.ok" }""",
    "classes": 'batch = { count = 4, wait = "1m" }\nclasses = { 403 = "permanent", 409 = "delivered" }',
}
RECORDS = {f"record {number}": json.dumps({"id": f"r{number}", "shop": "s"}).encode() for number in range(1, 5)}
ODD_RECORD = "r2"
PAGINGS = [
    "", 'items = "body.data"', 'items = "body.data", next = "Link"', 'items = "body.data", next = "body.next"',
    'items = "body.data", page = "page", first = 1', 'items = "body.data", cursor = "body.next_cursor", page = "page"',
]  # fmt: skip
SIGNS = {
    "no sign": ({}, {}),
    "Link": ({}, {"Link": '<?page=2>; rel="next"'}),
    "next": ({"next": "?page=2"}, {}),
    "next_cursor": ({"next_cursor": "2"}, {}),
    "has_more": ({"has_more": True}, {}),
    "hasMore": ({"hasMore": True}, {}),
}
SECOND_PAGES = {
    "a last page": Response({"data": [3]}),
    "an empty page": Response({"data": []}),
    "errors": Response({"errors": ["busy"]}),
    **{str(status): Response({}, status) for status in (403, 404, 500)},
}


def respond(odd: Response, request: Request, earlier: Sequence[Request]) -> Any:
    text = request.target + request.body.decode()
    is_repeat = any((item.target, item.body) == (request.target, request.body) for item in earlier)
    if (
        len(earlier) == 1 if request.method == "DELETE" else ODD_RECORD in text and not is_repeat
    ):  # a DELETE has no body
        return odd
    return {"code": "created", "id": 1, "results": [{"ok": True}] * text.count('"shop"')}


def write_trial(call: str, title: str, options: str, status: int, answer: str) -> Trial:
    body, headers = ANSWERS[answer]
    target = f'[target.NAME]\nhttp = "{call}"\nid_header = "Idempotency-Key"\n{options}\n'
    habit = partial(respond, Response(body, status, headers))
    return Trial(f"{call}; {title}; answer {status} {answer}", route('{ read = "json" }', target), RECORDS, habit)


def give_page(sign: str, second: str, request: Request, earlier: Sequence[Request]) -> Any:
    fields, headers = SIGNS[sign]
    page = request.query.get("page", "1")
    if page == "1":
        return Response({"data": [1, 2], **fields}, 200, headers)
    is_repeat = any(item.target == request.target for item in earlier)
    return SECOND_PAGES[second] if page == "2" and not is_repeat else {"data": []}


def page_trial(paging: str, sign: str, second: str) -> Trial:
    step = f"""{{ enrich = "NAME", with = "{{body.id}}", into = "body.all"{paging and ", "}{paging} }}"""
    sections = route(f'{{ read = "json" }}, {step}', '[target.NAME]\nhttp = "GET URL/rows"\n')
    sections = sections.replace('to = ["NAME"]', 'to = ["NAME-out"]') + '[target.NAME-out]\nmemory = "NAME"\n'
    title = f"enrich {paging or 'without items'}; first page with {sign}; then {second}"
    return Trial(title, sections, {"record 1": RECORDS["record 1"]}, partial(give_page, sign, second))


def list_series() -> Iterator[Series]:
    post, answers = "POST URL/items", list(product(STATUSES, ANSWERS))
    yield Series(
        [
            write_trial(post, f"ok {ok or 'is absent'}", ok and f"ok = '{ok}'", *answer)
            for ok in OKS
            for answer in answers
        ],
    )
    yield Series([write_trial(call, "alone", "", status, "error") for call in CALLS for status in (200, 404, 429, 500)])
    yield Series(
        [
            write_trial(post, f"batch {name}", text, status, answer)
            for name, text in BATCHES.items()
            for status in STATUSES
            for answer in ("error", "limit")
        ],
    )
    yield Series(
        [
            page_trial(paging, sign, second)
            for paging, sign in product(PAGINGS, SIGNS)
            for second in list(SECOND_PAGES)[: None if "," in paging else 1]
        ],
    )
