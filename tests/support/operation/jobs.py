"""Everyday configurations, and the rows that their senders have. Both releases must load each of them."""

from typing import Literal, NamedTuple

BUS_PORT, API_PORT, CHAT_PORT = 8001, 8002, 8003
SHOPS = ("north", "south")
KNOWN_ZIP = "Z1"


class Row(NamedTuple):
    sku: str
    shop: str
    qty: str
    price: str
    zip: str
    day: str
    note: str


class Job(NamedTuple):
    """`sender` says how rows come: each in a request, all in a file, or in a table. `receiver` has the outages and the
    refusals. `route` and `target` are the keys of the route `rows` and the target `shop`."""

    sender: Literal["json", "xml", "list", "table"]
    route: str
    receiver: Literal["api", "database", "folder"]
    target: str
    list_rows: int = 12


def _call(method: str, path: str) -> str:
    return f'http = "{method} http://127.0.0.1:{API_PORT}/{path}"\nid_header = "Idempotency-Key"\n'


_REQUESTS = 'from = { http = "POST /in" }\n'
_FILES = 'from = { file = "in", match = "*.csv", done = "in/done", bad = "in/bad", settled = "0s" }\n'
_MAP = '{ map = "row" }, { write = "json" }'
_ORDERS = _REQUESTS + f'do = [{{ read = "json" }}, {_MAP}]\n'
_ROWS = _FILES + f'do = [{{ read = "csv" }}, {{ split = "rows" }}, {_MAP}]\n'
_XML = _REQUESTS + 'do = [{ read = "xml", arrays = ["order.note"] }, { write = "json" }]'
_BOOKING = f"""from = {{ http = "POST /in", reply = "from:shop" }}
bad = "reply 422"
do = [{{ read = "json" }}, {{ enrich = "erp", with = "{{body}}", into = "local.booked" }}, {_MAP}]
[target.erp]
{_call("POST", "erp")}"""
_EXPORT = """[route.rows.from]
sql = "sqlite:///shop.db"
time_zone = "UTC"
query = "SELECT sku, qty, note FROM stock ORDER BY sku"
export = { cron = "0 2 * * *", encoding = "windows-1252" }"""
_TABLE = 'sql = "sqlite:///shop.db"\ntable = "articles"\n'

JOBS = {
    "orders": Job("json", _ORDERS, "api", _call("POST", "orders")),
    "in-order": Job("json", _ORDERS + 'order_by = "{body.sku}"', "api", _call("PUT", "articles/{body.sku}")),
    "xml": Job("xml", _XML, "api", _call("POST", "orders")),
    "booking": Job("json", _BOOKING, "api", _call("POST", "orders")),
    "append": Job("json", _ORDERS, "folder", 'file = "out"\nname = "orders.jsonl"\nappend = true'),
    "post-rows": Job("list", _ROWS, "api", _call("POST", "stock"), 30),
    "put-rows": Job("list", _ROWS, "api", _call("PUT", "articles/{body.sku}")),
    "batches": Job("list", _ROWS, "api", _call("POST", "stock") + 'batch = { count = 4, wait = "2s" }'),
    "tenants": Job("list", _ROWS, "api", _call("POST", "{body.shop}/stock"), 160),
    "upsert": Job("list", _ROWS, "database", _TABLE + 'upsert = "sku"'),
    "replace": Job("list", _ROWS, "database", _TABLE + 'replace = "all"', 40),
    "keep-equal": Job("list", _ROWS, "database", _TABLE + 'upsert = "sku"\nreplace = "all"'),
    "convert": Job(
        "list", _FILES + 'do = [{ read = "csv" }, { write = "json" }]', "folder", 'file = "out"\nname = "{source.name}"'
    ),
    "export": Job("table", _EXPORT, "folder", 'file = "out"\nname = "stock-{today}.csv"\nexists = "replace"'),
}


def config_text(job: Job) -> str:
    """Retries have no jitter, because it is derived from ids, which are random."""
    alerts = {"failures": "down = true\ndead = 1\nparked = 1\nquarantined = 1", "problems": "problems = true"}
    times = 'for = "1m"\nresolve_after = "1m"'
    return f"""esb = 2
[bus]
http = "127.0.0.1:{BUS_PORT}"
time_zone = "Europe/Berlin"
[defaults]
owner = "team@example.org"
retry = "usual"
[retry.usual]
transient = {{ jitter = "0%" }}
[notify.chat]
webhook = "http://127.0.0.1:{CHAT_PORT}/"
[lookup.depots]
csv = "depots.csv"
key = "zip"
value = "depot"
[map.row]
sku = "body.sku"
shop = "body.shop"
qty = "int(body.qty)"
price = "decimal(body.price)"
depot = 'lookup("depots", body.zip)'
[target.shop]
{job.target}
[route.rows]
to = ["shop"]
{job.route}
""" + "".join(f"[alert.{name}]\n{conditions}\n{times}\n" for name, conditions in alerts.items())
