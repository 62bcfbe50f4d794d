"""A configuration whose routes hold each kind of memory, and edits of its text. `Site` fills in the words with `$`."""

import re
import tomllib
from collections.abc import Callable

Edit = Callable[[str], str]

_ROUTES = """
esb = 2
[defaults]
owner = "you@example.org"
[retry.quick]
transient = { first = "1s", cap = "1s" }

[route.invoices]
from.sql = "sqlite:///$share/shop.db"
from.query = "SELECT id, total FROM invoices"
from.growing = "id"
from.key = "id"
from.overlap = "1s"
from.every = "1s"
to = ["ledger"]

[route.clients]
from.sql = "sqlite:///$share/shop.db"
from.query = "SELECT id, changed FROM clients"
from.growing = "changed"
from.time_zone = "UTC"
from.overlap = "1s"
from.every = "1s"
to = ["crm"]

[route.tickets]
from.poll = "GET $partners/tickets?since={state.since}"
from.items = "body.data"
from.state.since = "item.updated"
from.start.since = "2026-01-01T00:00:00Z"
from.every = "1s"
to = ["desk"]

[route.payments]
from.http = "POST /payments"
once = "{body.id}"
do = [{ read = "json" }]
to = ["bank"]

[route.rows]
from = { file = "../one/in", match = "*.csv", settled = "20ms", every = "500ms" }
do = [{ read = "csv" }, { split = "rows", once = "{body.id}" }, { write = "json" }]
to = ["books"]

[route.numbers]
from.http = "POST /numbers"
do = [{ read = "json" }, { enrich = "counter", with = "north", into = "body.number" }, { write = "json" }]
to = ["archive"]

[route.orders]
from.http = "POST /orders"
once = "{body.customer} {body.version}"
do = [{ read = "json" }]
to = ["wms"]

[route.lines]
from.http = "POST /lines"
do = [{ read = "json" }, { gather = "{body.order}", until = { count = "3", max_age = "1d" } }, { write = "json" }]
to = ["packer"]

[route.events]
from.http = "POST /events"
do = [{ read = "json" }, { resequence = "{body.id}", gap = "1h" }]
to = ["journal"]

[route.prices]
from.http = "POST /prices"
do = [{ read = "json" }]
to = ["shop"]

[route.returns]
from.http = "POST /returns"
do = [{ read = "json" }, { enrich = "customers", with = "{body.id}", into = "body.who" }, { write = "json" }]
to = ["refunds"]

[route.letters]
from.http = "POST /letters"
to = ["mailer"]

[route.imports]
from.http = "POST /imports"
to = ["importer"]

[target.counter]
counter = "invoices/{body}"

[target.customers]
http = "GET $partners/customers/{body}"

[target.shop]
http = "PUT $partners/shop/{body.sku}"

[target.journal]
http = "POST $partners/journal"
id_header = "Idempotency-Key"
order_by = "{body.order}"

[target.wms]
http = "POST $partners/wms"
id_header = "Idempotency-Key"
order_by = "{body.customer}"
retry = "quick"
"""
_PLAIN_TARGET = """
[target.{0}]
http = "POST $partners/{0}"
id_header = "Idempotency-Key"
"""
_PLAIN_TARGETS = "ledger crm desk bank books archive packer refunds mailer importer"
_SECOND_ROUTE = """
[route.rush]
from.http = "POST /rush"
order_by = "{body.customer}"
do = [{ read = "json" }]
to = ["wms"]
"""
_SECOND_TARGET = """
[target.reporting]
http = "PUT $partners/reporting/{body.customer}"
"""
_CONNECTIONS = """
[connection.db]
sql = "sqlite:///$share/shop.db"
[connection.api]
http = "$partners"
"""

PROJECT = _ROUTES + "".join(map(_PLAIN_TARGET.format, _PLAIN_TARGETS.split()))
TARGETS = list(tomllib.loads(PROJECT)["target"])
MOVES = [f"--move={name}={name}_de" for name in TARGETS]


def _replace(text: str, pattern: str, replacement: str) -> str:
    """An edit that changes nothing would let its test pass."""
    edited = re.sub(pattern, replacement, text)
    assert edited != text, pattern
    return edited


def rename_routes(text: str) -> str:
    return _replace(text, r"\[route\.(\w+)]", r"[route.\1_de]")


def rename_targets(text: str) -> str:
    text = _replace(text, r"\[target\.(\w+)]", r"[target.\1_de]")
    return _replace(text, f'"({"|".join(TARGETS)})"', r'"\1_de"')


def add_was(text: str) -> str:
    return _replace(text, r"\[\w+\.(\w+)_de]", r'\g<0>\nwas = "\1"')


def accept_lost_keys(text: str) -> str:
    return text + '\n[[waive]]\ncode = "W279"\nat = "route"\nreason = "the loss is tried"\nuntil = 2099-12-31\n'


def remove_was(text: str) -> str:
    return _replace(text, r"was = .*\n", "")


def redirect_targets(text: str) -> str:
    return _replace(text, r'(http = "\w+ )\$partners', r"\1$other_host")


def redirect_sources(text: str) -> str:
    text = _replace(text, r"shop\.db", "replica.db")
    return _replace(text, r"\$partners/tickets", "$other_host/tickets")


def extend_queries(text: str) -> str:
    text = _replace(text, " FROM ", ", note FROM ")
    return _replace(text, r"tickets\?", "tickets?limit=50&")


def convert_notes(text: str) -> str:
    """Gives the column of `extend_queries` other values."""
    return _replace(text, ", note FROM ", ", upper(note) AS note FROM ")


def use_connections(text: str) -> str:
    text = _replace(text, r"from\.sql = .*", 'from.connection = "db"')
    text = _replace(text, r'http = "(POST|PUT) \$partners', r'connection = "api"\nmethod = "\1"\npath = "')
    return text + _CONNECTIONS


def split_routes(text: str) -> str:
    """Each route keeps its source, and a second route gets the rest."""
    second_route = r'to = ["route:\1_work"]\n[route.\1_work]\nfrom.route = true\n'
    return _replace(text, r"\[route\.(\w+)]\n(from.*\n)+", rf"\g<0>{second_route}")


def add_steps(text: str) -> str:
    text = _replace(text, '{ read = "json" }', r'\g<0>, { log = "read" }')
    return _replace(text, '{ write = "json" }', r'{ log = "passed" }, \g<0>')


def add_tap(text: str) -> str:
    return _replace(text, r']\nto = \["bank"]', r', { tap = "wms" }\g<0>')


def add_route(text: str) -> str:
    return text + _SECOND_ROUTE


def add_target(text: str) -> str:
    return _replace(text, r'to = \["wms"]', 'to = ["wms", "reporting"]') + _SECOND_TARGET
