"""A system is a named connection, or else a server. The map knows what stops when it is down."""

import msgspec
import pytest
from support.page_bus import open_page_bus
from support.small_configs import HEAD, loaded, registry
from support.users import bearer, user_section

from esb.clock import SystemClock
from esb.config.loader import load
from esb.config.tools.graph import build_graph
from esb.config.tools.graph_dot import format_dot
from esb.config.tools.system_names import name_systems
from esb.config.tools.systems import build_systems
from esb.engine.routing.component_services import BusServices
from esb.testing.harness import write_config
from esb.testing.plugin_checks.examples import Example

ADAPTERS = {
    f"{kind} {name}": item for (kind, name), item in registry().components.items() if kind in ("source", "target")
}
NO_SERVERS = {
    None: ["target any_of", "target counter", "target reconcile", "source topic"],
    "callers": ["source as2", "source http", "source soap", "source smtp", "source mllp", "source tcp"],
    "local": [
        "source file",
        "target file",
        "target read_file",
        "target run",
        "source serial",
        "target serial",
        "source sql",
        "target sql",
    ],
    "timer": ["source timer"],
    "unknown": ["source memory", "target memory", "source s3", "target s3"],
}


def context_of(config):
    return BusServices(config, registry(), SystemClock()).context


def systems_of_targets(config):
    systems = name_systems(config, context_of(config))
    return [systems[target.place].name for target in config.targets.values()]


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_the_example_of_each_adapter_has_its_kind_of_system(adapter, tmp_path):
    config = Example(ADAPTERS[adapter]).load(tmp_path, registry())
    spec = next(item for item in config.adapters if f"{item.component.kind} {item.component.name}" == adapter)
    system = name_systems(config, context_of(config)).get(spec.place)
    expected = next((kind for kind, adapters in NO_SERVERS.items() if adapter in adapters), "server")
    assert (system and system.kind) == expected, system
    assert format_dot(config, build_graph(config), build_systems(config, context_of(config)))


CONNECTIONS = """
[connection]
erp = { http = "POST https://erp.example.org/api" }
crm = { http = "POST https://gate.example.org/crm" }
pim = { http = "POST https://gate.example.org/pim" }
share = { file = "/srv/share" }
"""
TARGETS = {
    'connection = "erp", path = "orders"': "erp",
    'http = "PUT https://ERP.example.org:443/other"': "erp",
    'http = "POST https://erp.example.org:8443/api"': "erp.example.org:8443",
    'http = "POST https://gate.example.org/pim/items"': "pim",
    'http = "POST https://gate.example.org/pimp?key=Wren"': "gate.example.org",
    'http = "POST http://erp/x", proxy = "http://proxy.example.org:3128"': "erp (server)",
    'http = "POST http://127.0.0.1:9/a"': "localhost:9",
    'http = "POST http://localhost:9/b"': "localhost:9",
    'sql = "postgresql://wren@db.example.org/a", table = "t"': "db.example.org:5432",
    'sql = "postgresql://ann@db.example.org:5432/b", table = "t"': "db.example.org:5432",
    'sql = "odbc:DRIVER={x;Server=y};UID=wren;Server=db2", table = "t"': "sql db2",
    'kafka = "k2:9092,k1:9092", topic = "a"': "k1:9092",
    'kafka = "k2:9092", topic = "b"': "k1:9092",
    'file = "/srv/share/a"': "share",
    'file = "/srv/shared/a"': "folder /srv/shared",
    'file = "./out/a"': "folder out",
}


def test_addresses_of_one_server_or_connection_are_one_system():
    targets = "".join(f"t{number} = {{ {keys} }}\n" for number, keys in enumerate(TARGETS))
    assert systems_of_targets(loaded(f"{HEAD}{CONNECTIONS}[target]\n{targets}")) == list(TARGETS.values())


@pytest.mark.parametrize(
    ("address", "system"),
    [
        ("fax://ann:Wren@fax1:99/a?key=Wren", "fax1:99"),
        ("fax1:99", "fax1:99"),
        ("fax://ann:1/2@fax1", "fax"),
        ("Wren", "fax"),
    ],
)
def test_a_plugin_without_declarations_shows_only_its_server_or_its_name(address, system):
    config = loaded(f'{HEAD}[target.t]\nmemory = "{address}"')
    plugin = msgspec.structs.replace(ADAPTERS["target memory"], name="fax", trusted=False, locations=None)
    target = msgspec.structs.replace(config.targets["t"], component=plugin)
    assert systems_of_targets(msgspec.structs.replace(config, targets={"t": target})) == [system]


COMPANY = f"""{HEAD}
[target]
erp = {{ http = "POST https://erp/orders" }}
stock = {{ http = "GET https://erp/stock" }}
spare = {{ http = "POST https://spare/orders" }}
either = {{ any_of = ["erp", "spare"] }}
trial = {{ any_of = ["spare", "erp"], by = "share:{{1}}", shares = {{ erp = "5%" }}, compare = true }}
queue = {{ kafka = "broker:9092", topic = "jobs" }}
archive = {{ file = "archive" }}
[route]
orders = {{ from = {{ http = "POST /orders" }}, to = ["erp", "route:filing"] }}
filing = {{ from = {{ route = true }}, to = "archive" }}
polled = {{ from = {{ poll = "GET https://erp/news", every = "1h" }}, to = "topic:news" }}
news = {{ from = {{ topic = "news" }}, to = "queue" }}
jobs = {{ from = {{ kafka = "broker:9092", topic = "jobs", group = "g" }}, to = "archive" }}
tapped = {{ from = {{ http = "POST /tapped" }}, do = [{{ tap = "erp" }}], to = "archive" }}
safe = {{ from = {{ http = "POST /safe" }}, to = "either" }}
tried = {{ from = {{ http = "POST /tried" }}, to = "trial" }}
service = {{ from = {{ route = true, reply = "from:stock" }}, to = "stock" }}
[route.quotes]
from = {{ http = "POST /quotes" }}
do = [{{ read = "json" }}, {{ enrich = "route:service", with = "{{body.id}}", into = "body.stock" }}]
to = "archive"
"""


@pytest.fixture(scope="module")
def config():
    return loaded(COMPANY)


@pytest.fixture(scope="module")
def company(config):
    return build_systems(config, context_of(config))


def test_an_outage_names_each_route_with_its_effect(company):
    assert msgspec.to_builtins(company.outages["erp"]) == {
        "no_input": ["polled"],
        "waiting": ["orders", "service"],
        "blocked": ["quotes", "service"],
        "copies": ["tapped", "tried"],
        "degraded": ["safe"],
        "behind": ["jobs", "news"],
    }
    assert company.outages["spare"].waiting == ["tried"]


def test_a_route_has_the_systems_behind_handovers_calls_and_topics(company):
    routes = {route.name: route for route in company.routes}
    assert routes["orders"].sends_to == ["erp", "folder archive"]
    assert routes["news"].takes_from == ["erp"]
    assert routes["tapped"].copies_to == ["erp"]
    assert routes["quotes"].asks == ["erp"]
    assert [(arrow.end, arrow.routes) for arrow in company.arrows if arrow.start == "erp"] == [
        ("broker:9092", ["news", "polled"])
    ]


def test_a_queue_appears_once_and_joins_its_routes(config, company):
    assert [msgspec.structs.astuple(join) for join in company.joins] == [
        ("broker:9092", "topic jobs", {"news": ["queue"]}, {"jobs": [0]})
    ]
    dot = format_dot(config, build_graph(config), company)
    assert 'subgraph "cluster broker:9092" { label = "broker:9092"; "to queue" }' in dot
    assert '"to queue" -> "route jobs"' in dot
    assert "from kafka" not in dot


def test_the_dead_letters_of_a_copy_come_from_the_system_of_its_route():
    config = loaded(f"""{HEAD}
[target]
out = {{ file = "out" }}
audit = {{ file = "audit", dead_letters = "route:lost" }}
[route]
lost = {{ from = {{ route = true }}, to = "out" }}
orders = {{ from = {{ http = "POST /a" }}, do = [{{ tap = "audit" }}], to = "out" }}
""")
    assert build_systems(config, context_of(config)).routes[0].takes_from == ["callers"]


def test_a_route_goes_on_with_the_last_rows_of_a_lookup(tmp_path):
    text = f"""{HEAD}
[lookup.items]
sql = "select id, name from items"
url = "postgresql://wren@db/erp"
key = "id"
[target.out]
file = "out"
[route.named]
from = {{ http = "POST /a" }}
do = [{{ read = "json" }}, {{ set = {{ "body.name" = 'lookup("items", body.id).name' }} }}]
to = "out"
"""
    config = load(write_config(tmp_path, text, {"lookups/items.sql.csv": "id,name\n1,a\n"}), registry())
    assert build_systems(config, context_of(config)).outages["db:5432"].degraded == ["named"]


async def test_a_user_sees_only_the_own_routes_and_their_systems(tmp_path):
    text = f"""{HEAD}
[target]
mine = {{ file = "mine" }}
wren = {{ file = "wren" }}
[route]
own = {{ from = {{ memory = "own" }}, to = ["mine", "route:wren-1"] }}
wren-1 = {{ from = [{{ route = true }}, {{ memory = "wren" }}], to = ["wren", "mine"] }}
wren-2 = {{ from = {{ file = "mine" }}, to = "wren" }}
{user_section("ada", "admin")}
{user_section("lena", "editor")}
rights = {{ own = ["see"] }}
"""
    async with open_page_bus(tmp_path, text) as bus:
        graph = await (await bus.client.get("/graph", headers=bearer("lena"))).json()
        assert graph["system_map"]["shared_targets"] == ["mine"]
        for path in ("/graph", "/ui/map", "/ui/map?save=1"):
            limited = await (await bus.client.get(path, headers=bearer("lena"))).text()
            assert "mine" in limited, path
            assert "wren" not in limited, path
            assert "wren" in await (await bus.client.get(path, headers=bearer("ada"))).text()
