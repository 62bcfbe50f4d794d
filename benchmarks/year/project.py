"""The files of the bus: 30 routes, their lookups, tables and secrets."""

from dataclasses import dataclass
from pathlib import Path

from support.servers.databases import PASSWORD
from support.users import user_section

from benchmarks.year.partners import LOOKUPS, OUTBOXES, QUEUES, Partners

ORDER_ROUTES = 14
APIS = 3
CUSTOMERS = 500
DEPOTS = 20
USER = "ada"
USER_SECTION = user_section(USER, "admin", payloads=True)
CANARY_FILE = "routes.next.toml"

HEAD = """esb = 2

[bus]
name = "year"
http = "127.0.0.1:{http_port}"
admin = "127.0.0.1:{admin_port}"
{more}

[defaults]
owner = "integration@example.org"
retain = {{ body = "7d", journey = "14d" }}

[secrets]
token = "file:secrets/token"
database = "file:secrets/database"
sftp-key = "file:secrets/sftp-key"

[lookup.customers]
csv = "customers.csv"
key = "code"
value = "name"
editors = ["ada"]

[map.order]
id = "body.id"
customer = 'lookup("customers", body.customer)'
price = "body.product.price"
version = "{version}"
"""
LOOKUP = """
[lookup.products_{n}]
sql = "SELECT sku, name, price FROM product"
url = "{database}"
password = "secret:database"
every = "20h"
key = "sku"
"""
API = """
[target.{name}]
http = "POST http://127.0.0.1:{port}/{name}"
id_header = "Idempotency-Key"
headers = {{ X-Token = "secret:token" }}
"""
ORDERS = """
[route.orders_{n}]
from = {{ http = "POST /orders_{n}" }}
keys = {{ order = "{{body.id}}" }}
do = [
  {{ read = "json" }},
  {{ enrich = "products_{lookup}", with = "{{body.sku}}", into = "body.product" }},
  {{ map = "order" }},
  {{ write = "json" }},
]
to = ["api_{api}"]
"""
BOOKINGS = """
[route.bookings_{n}]
from = {{ amqp = "{broker}", queue = "bookings_{n}" }}
do = [{{ read = "json" }}, {{ map = "booking" }}, {{ write = "json" }}]
to = ["database"]
"""
OUTBOX = """
[route.outbox_{n}]
to = ["events"]

[route.outbox_{n}.from]
sql = "{database}"
password = "secret:database"
table = "outbox_{n}"
delete = true
payload = "body"
every = "2s"
"""
LISTS = """
[route.lists_{n}]
once_for = "12h"
do = [{{ read = "csv" }}, {{ split = "rows" }}, {{ write = "json" }}]
to = ["api_{n}"]

[route.lists_{n}.from]
sftp = "{url}"
host_key = "{host_key}"
key = "secret:sftp-key"
match = "*.csv"
trigger = "NAME.ok"
after = "delete"
settled = "1s"
every = "2s"
"""
OTHERS = """
[map.booking]
id = "body.id"
sku = "body.sku"

[map.invoice]
id = "body.Invoice.Id"

[target.database]
sql = "{database}"
password = "secret:database"
table = "booking"
upsert = "id"
order_by = "{{body.id}}"

[target.events]
amqp = "{broker}"
routing_key = "events"
safe_to_repeat = true

[target.uploads]
sftp = "{uploads}"
safe_to_repeat = true
host_key = "{host_key}"
key = "secret:sftp-key"
name = "{{message.id}}.json"
exists = "replace"

[route.events]
from = {{ http = "POST /events" }}
to = ["events"]

[route.uploads]
from = {{ http = "POST /uploads" }}
to = ["uploads"]

[route.stock]
from = {{ http = "POST /stock" }}
do = [{{ read = "json" }}, {{ map = "booking" }}, {{ write = "json" }}]
to = ["database"]

[route.invoices]
from = {{ http = "POST /invoices" }}
do = [{{ read = "xml" }}, {{ map = "invoice" }}, {{ write = "json" }}]
to = ["api_0"]

[route.shipments]
from = {{ http = "POST /shipments" }}
do = [{{ read = "json" }}]
cases = {{ table = "depots.csv", on = "body.depot", editors = ["ada"] }}

[route.forwarded]
from = {{ http = "POST /forwarded" }}
to = ["route:inner"]

[route.inner]
from = {{ route = true }}
to = ["api_1"]

[route.nightly]
from = {{ timer = "nightly", cron = "0 2 * * *", body = "{{}}" }}
to = ["reports"]

[route.sales_{renames}]
{was}
from = {{ http = "POST /sales" }}
to = ["api_2"]
"""


@dataclass(frozen=True)
class Edition:
    """The parts of the configuration that change during the year."""

    version: int = 1000
    renames: int = 0
    has_canary: bool = False


@dataclass(frozen=True)
class Project:
    """The folder of one node."""

    folder: Path
    partners: Partners
    http_port: int
    admin_port: int
    is_clustered: bool

    def create(self, token: str) -> None:
        for name in ("lookups", "secrets"):
            (self.folder / name).mkdir(parents=True)
        self.write_secret("token", token)
        self.write_secret("database", PASSWORD)
        self.write_secret("sftp-key", self.partners.sshd.key.read_text())
        customers = "".join(f"C{n},Customer {n}\n" for n in range(CUSTOMERS))
        (self.folder / "lookups" / "customers.csv").write_text(f"code,name\n{customers}")
        depots = "".join(f"D{n},api_{n % APIS},\n" for n in range(DEPOTS))
        (self.folder / "lookups" / "depots.csv").write_text(f"key,to,note\n{depots}")
        self.write(Edition())

    def write_secret(self, name: str, value: str) -> None:
        unfinished = self.folder / "secrets" / "new"
        unfinished.touch(0o600)
        unfinished.write_text(value)
        unfinished.rename(unfinished.with_name(name))

    def write(self, edition: Edition, name: str = "routes.toml") -> None:
        (self.folder / name).write_text(self._head(edition) + self._routes(edition) + USER_SECTION)

    def _head(self, edition: Edition) -> str:
        more = []
        if edition.has_canary:
            more.append(f'canary = {{ config = "{CANARY_FILE}", share = "50%" }}')
        if self.is_clustered:
            more += [f'broker = "amqp://127.0.0.1:{self.partners.broker_port}"', "homes = true"]
        return HEAD.format(
            http_port=self.http_port,
            admin_port=self.admin_port,
            more="\n".join(more),
            version=edition.version,
        )

    def _routes(self, edition: Edition) -> str:
        sshd = self.partners.sshd
        ports = {name: proxy.port for name, proxy in self.partners.proxies.items()}
        shared = {
            "database": f"postgresql://esb@127.0.0.1:{ports['sql']}/postgres",
            "broker": f"amqp://127.0.0.1:{ports['amqp']}",
            "host_key": sshd.host_key,
        }
        apis = [*(f"api_{n}" for n in range(APIS)), "reports"]
        downloads = [sshd.url(folder, ports["sftp"]) for folder in self.partners.downloads]
        uploads = sshd.url(self.partners.uploads, ports["sftp"])
        was = f'was = "sales_{edition.renames - 1}"' if edition.renames else ""
        sections = [
            *(LOOKUP.format(n=n, **shared) for n in range(LOOKUPS)),
            *(API.format(name=name, port=ports["http"]) for name in apis),
            *(ORDERS.format(n=n, lookup=n % LOOKUPS, api=n % APIS) for n in range(ORDER_ROUTES)),
            *(BOOKINGS.format(n=n, **shared) for n in range(QUEUES)),
            *(OUTBOX.format(n=n, **shared) for n in range(OUTBOXES)),
            *(LISTS.format(n=n, url=url, **shared) for n, url in enumerate(downloads)),
            OTHERS.format(uploads=uploads, renames=edition.renames, was=was, **shared),
        ]
        return "".join(sections)
