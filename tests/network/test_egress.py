"""`[bus] egress`. The only allowed host is 127.0.0.1; `localhost` is a refused name of the same server."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest
from esb_plugins.adapters.soap.peers import WSDL
from support.as2_bus import key_files
from support.bus_process import BusProcess
from support.dry_runs import run_command
from support.http_peer import answer, peer
from support.plugin_context import FakeAccept
from support.ports import free_port
from support.shop_database import read_rows
from support.waiting import until

from esb import ConfigError, EsbError, Script, Tls, Unavailable, check_egress
from esb.admin.changes.trial_components import open_components
from esb.clock import SystemClock
from esb.config.loader import load
from esb.config.locations import write_files
from esb.config.model import Config
from esb.engine.routing.component_services import BusServices
from esb.features.alerts.channels import NotSent, send_notification
from esb.features.alerts.notification import describe_test
from esb.features.cluster.rabbitmq.connect import Server, check_host
from esb.features.sql_lookups.queries import LookupUnavailable
from esb.network.callers.provider import ProviderEndpoint
from esb.network.egress import Egress, EgressRule, enforce_egress
from esb.network.tokens import post_form
from esb.plugin.registry import load_plugins
from esb.redaction import Secrets
from esb.testing.harness import open_harness, write_config

REGISTRY = load_plugins()
ALLOWED, REFUSED = "127.0.0.1", "localhost"
HEAD = f'esb = 2\n[bus]\negress = ["{ALLOWED}"]\n[defaults]\nowner = "a@example.org"\n[secrets]\nkey = "file:key"\n'
FILES = {"key": "a-password", "contracts/orders.wsdl": WSDL}
ROUTE = '[route.a]\nfrom = { memory = "a" }\nto = ["out"]\n'


@pytest.mark.parametrize(
    ("entry", "allowed", "refused"),
    [
        ("erp.example.org", ["erp.example.org", "ERP.example.org."], ["a.erp.example.org", "erp.example.org.test", ""]),
        ("*.example.org", ["a.example.org", "a.b.example.org"], ["example.org", "anexample.org", "a/.example.org"]),
        ("127.0.0.1", ["127.0.0.1", "::ffff:127.0.0.1"], ["localhost", "127.0.0.2", "127.1", "2130706433"]),
        ("192.0.2.0/24:443", ["192.0.2.9"], ["192.0.3.9", "192.0.2.9.example.org"]),
        ("[2001:db8::7]:443", ["2001:db8:0::7", "[2001:db8::7]"], ["2001:db8::8"]),
        ("2001:db8::/32", ["2001:db8::8"], ["::1", "192.0.2.9"]),
        ("erp.example.org:444", [], ["erp.example.org"]),
    ],
)
def test_an_entry_allows_only_its_hosts(entry: str, allowed: list[str], refused: list[str]) -> None:
    assert [host for host in (*allowed, *refused) if Egress([entry]).allows(host, 443)] == allowed


@pytest.mark.parametrize(
    "entry", ["", "*", "*.", "*.1", "a*.org", "http://a.org", "a.org:0", "a.org/x", "192.0.2.7/24"]
)
def test_an_entry_that_names_no_hosts_is_refused(entry: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        EgressRule.parse(entry)


def test_no_list_allows_all_an_empty_one_nothing_and_a_draft_changes_neither() -> None:
    with enforce_egress(None), enforce_egress([]):
        check_egress(REFUSED, 1)
    with enforce_egress([]), enforce_egress(None), pytest.raises(Unavailable, match="localhost:1 is not in"):
        check_egress(REFUSED, 1)
    with enforce_egress(None), enforce_egress([], overrides=True), pytest.raises(Unavailable):
        check_egress(REFUSED, 1)
    check_egress(REFUSED, 1)


@asynccontextmanager
async def closing_server() -> AsyncIterator[tuple[int, list[object]]]:
    """The port of a server that closes each connection at once, and the list of those connections."""
    seen: list[object] = []

    def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        seen.append(writer)
        writer.close()

    async with await asyncio.start_server(connected, ALLOWED, 0) as server:
        yield server.sockets[0].getsockname()[1], seen


def configure(folder: Path, text: str) -> Config:
    return load(write_config(folder, HEAD + text, FILES), REGISTRY)


async def unlisted(config: Config) -> list[str]:
    return [problem.message for problem in await open_components(config, REGISTRY) if problem.code == "E680"]


async def connect_once(config: Config, name: str) -> None:
    """Lets a target or the source connect. Raises its error, or that which a source reports as its health."""
    spec = config.targets["out"] if name.startswith("target") else config.routes["a"].sources[0]
    async with BusServices(config, REGISTRY, SystemClock()) as services, AsyncExitStack() as stack:
        services.open_auths()
        if spec.component.probe is not None:
            await spec.component.probe(spec.options, services.context(spec, name))
            return
        running = asyncio.ensure_future((await services.open(spec, name, stack)).run(FakeAccept()))
        try:
            await until(lambda: running.done() or any(item.state != "up" for item in services.healths.values()))
        finally:
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running
        raise Unavailable(services.healths[name].reason)


LOGIN = ', password = "secret:key"'
AWS = ', endpoint = "http://@", access_key = "secret:key", secret_key = "secret:key"'
BOTH = {
    "ftp": 'ftp = "ftp://u%40@/in"' + LOGIN,
    "sftp": f'sftp = "sftp://u%40@/in", host_key = "SHA256:{"A" * 43}"' + LOGIN,
    "smb": 'smb = "smb://u%40@/share"' + LOGIN,
    "s3": 's3 = "s3://shop/in"' + AWS,
    "sqs": 'sqs = "q"' + AWS,
    "stomp": 'stomp = "stomp://@", queue = "q"',
    "mqtt": 'mqtt = "mqtt://@", topic = "q", client_id = "a"',
}
ADAPTERS = {
    **{f"{kind} {name}": text for name, text in BOTH.items() for kind in ("source", "target")},
    "source amqp": 'amqp = "amqp://@", queue = "q"',
    "source eventbridge": 'eventbridge = "q"' + AWS,
    "source imap": 'imap = "imap://@/INBOX", user = "u"' + LOGIN,
    "source kafka": 'kafka = "@", topic = "q", group = "g"',
    "source mllp": 'mllp = "@", dial = true',
    "source poll": 'poll = "GET http://@/", every = "1s"',
    "source sql": 'sql = "mariadb://u%40@/db", table = "t", delete = true',
    "source tcp": 'tcp = "@", dial = true, frame = "stx-etx"',
    "target amqp": 'amqp = "amqp://@", routing_key = "q"',
    "target as2": 'as2 = "http://@/", us = "A", them = "B", key = "secret:as2", certificate = "certificates/bolt.pem"',
    "target eventbridge": 'eventbridge = "default", source = "a", detail_type = "b"' + AWS,
    "target http": 'http = "POST http://@/"',
    "target kafka": 'kafka = "@", topic = "q"',
    "target ldap": 'ldap = "ldaps://@", base = "dc=a", filter = "(cn=a)"',
    "target mllp": 'mllp = "@"',
    "target smtp": 'smtp = "smtp://@", from = "a%40example.org", to = "b%40example.org", subject = "x"',
    "target soap": 'soap = "contracts/orders.wsdl", operation = "PlaceOrder", url = "http://@/"',
    "target sql": 'sql = "postgresql://u%40@/db", table = "t"',
    "target tcp": 'tcp = "@", frame = "stx-etx"',
}
"""`@` stands for the address, and `%40` for an at sign."""


def with_adapter(folder: Path, name: str, address: str) -> Config:
    options = ADAPTERS[name].replace("@", address).replace("%40", "@")
    if name == "target as2":
        write_files(folder, key_files())
        return configure(folder, f'as2 = "file:secrets/as2"\n[target]\nout = {{ {options} }}\n{ROUTE}')
    if name.startswith("target"):
        return configure(folder, f"[target]\nout = {{ {options} }}\n{ROUTE}")
    return configure(folder, '[target.out]\nmemory = "out"\n' + ROUTE.replace('memory = "a"', options))


async def until_connected(seen: list[object], attempt: Callable[[], Awaitable[object]]) -> None:
    task = asyncio.ensure_future(attempt())
    await until(lambda: seen)
    await asyncio.wait([task], timeout=1)  # a library that is cancelled while it connects may leave its socket open
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


@pytest.mark.slow
@pytest.mark.parametrize("name", ADAPTERS)
async def test_an_adapter_connects_only_to_a_listed_host_and_the_check_knows_it(tmp_path: Path, name: str) -> None:
    async with closing_server() as (port, seen):
        refused = with_adapter(tmp_path, name, f"{REFUSED}:{port}")
        assert [f"{REFUSED}:{port} is not in" in text for text in await unlisted(refused)] == [True]
        with pytest.raises(Unavailable, match=rf"{REFUSED}:{port} is not in \[bus\] egress"):
            await connect_once(refused, name)
        assert seen == []
        allowed = with_adapter(tmp_path, name, f"{ALLOWED}:{port}")
        assert await unlisted(allowed) == []
        await until_connected(seen, lambda: connect_once(allowed, name))


def test_every_adapter_that_calls_out_is_tried() -> None:
    adapters = [item for (kind, _), item in REGISTRY.components.items() if kind in ("source", "target")]
    assert {f"{item.kind} {item.name}" for item in adapters if item.calls is not None} == ADAPTERS.keys()


async def test_a_host_from_a_message_ends_that_message_and_holds_up_no_other(tmp_path: Path) -> None:
    async with peer() as server:
        target = (
            f'[target.out]\nhttp = "POST http://{{header.host}}:{server.port}/"\nhosts = ["{ALLOWED}", "{REFUSED}"]\n'
        )
        async with open_harness(HEAD + target + ROUTE, files=FILES, real=["out"]) as harness:
            refused = await harness.send("a", "1", headers={"host": REFUSED})
            await harness.send("a", "2", headers={"host": ALLOWED})
            await until(lambda: server.seen)
            await harness.settled()
            assert (await harness.bus.services.message_status(refused.id)).state == "dead"
    assert [request.body for request in server.seen] == [b"2"]


@pytest.mark.parametrize(("host", "proxy"), [(REFUSED, ALLOWED), (ALLOWED, REFUSED)])
async def test_a_proxy_and_the_host_behind_it_must_both_be_listed(tmp_path: Path, host: str, proxy: str) -> None:
    async with closing_server() as (port, seen):
        config = configure(
            tmp_path, f'[target.out]\nhttp = "POST http://{host}:{port}/"\nproxy = "http://{proxy}:{port}"\n{ROUTE}'
        )
        assert len(await unlisted(config)) == 1
        with pytest.raises(Unavailable, match="egress"):
            await connect_once(config, "target.out")
    assert seen == []


async def test_a_token_endpoint_and_the_proxy_of_the_environment_are_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    async with peer() as server:
        monkeypatch.setenv("https_proxy", server.url("", host=REFUSED))
        monkeypatch.setenv("no_proxy", "example.org")
        with enforce_egress([ALLOWED]):
            for url in (server.url(host=REFUSED), server.url(scheme="https")):
                with pytest.raises(Unavailable, match=f"{REFUSED}:{server.port} is not in"):
                    await post_form(url, {}, {})
            assert (await post_form(server.url(), {}, {}))[0] == 200
        assert server.connections == 1


@pytest.mark.parametrize(
    "channel", ['webhook = "secret:key"', 'smtp = "smtp://@"\nfrom = "a%40a.org"\nto = ["b%40a.org"]']
)
async def test_an_alert_goes_only_to_a_listed_host_and_does_not_name_it(tmp_path: Path, channel: str) -> None:
    async def notify(address: str) -> None:
        config = configure(tmp_path, "[notify.ops]\n" + channel.replace("@", address).replace("%40", "@"))
        (tmp_path / "key").write_text(f"http://{address}/hook")
        secrets, item = Secrets(config.secrets, tmp_path), describe_test("ops", config, 0)
        with enforce_egress(config.bus.egress):
            await send_notification(item, config.channels["ops"], secrets, tmp_path, 0)

    async with closing_server() as (port, seen):
        with pytest.raises(NotSent, match=r"^its host or its proxy is not in \[bus\] egress$"):
            await notify(f"{REFUSED}:{port}")
        assert seen == []
        await until_connected(seen, lambda: notify(f"{ALLOWED}:{port}"))


@pytest.mark.parametrize("scheme", ["postgresql", "mariadb"])
async def test_a_lookup_is_read_only_from_listed_hosts(tmp_path: Path, scheme: str) -> None:
    async with closing_server() as (port, seen):

        def read(other: str) -> Awaitable[bytes]:
            return asyncio.to_thread(read_rows, f"{scheme}://u@{other}:{port}/db", "SELECT 1", "password", tmp_path)

        with enforce_egress([ALLOWED]):
            with pytest.raises(LookupUnavailable, match="egress"):
                await read(REFUSED)
            assert seen == []
            with pytest.raises(LookupUnavailable, match="the query failed"):
                await read(ALLOWED)
            assert seen


async def test_the_provider_of_a_login_is_asked_only_at_a_listed_host() -> None:
    async with peer(answer(200, "{}")) as server:
        with enforce_egress([ALLOWED]):
            with pytest.raises(EsbError):
                await ProviderEndpoint(server.url(host=REFUSED), "keys").ask()
            assert server.connections == 0
            assert await ProviderEndpoint(server.url(), "keys").ask() == {}


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
async def test_a_directory_is_asked_only_at_a_listed_host() -> None:
    from esb.network.callers.ldap_session import open_session

    async with closing_server() as (port, seen):

        def connect(host: str) -> None:
            with open_session(f"ldap://{host}:{port}", Tls().client(Path()), "dc=example"):
                pass

        with enforce_egress([ALLOWED]):
            with pytest.raises(Unavailable, match="egress"):
                connect(REFUSED)
            assert seen == []
            with pytest.raises(Unavailable):
                await asyncio.to_thread(connect, ALLOWED)
            assert seen


@pytest.mark.slow
async def test_spans_follow_no_redirect_to_another_host(tmp_path: Path) -> None:
    from esb.features.tracing.otlp_tracer import _make_exporter

    async with peer() as other, peer(answer(307, location=other.url("/v1/traces", host=REFUSED))) as server:
        config = configure(tmp_path, f'[bus.tracing]\notlp = "{server.url("")}"\n')
        assert config.bus.tracing is not None
        exporter = _make_exporter(config, config.bus.tracing)
        with enforce_egress(config.bus.egress):
            await asyncio.to_thread(exporter.export, [])
        exporter.shutdown()
    assert (len(server.seen), other.connections) == (1, 0)


@pytest.mark.slow
async def test_kafka_is_not_used_when_it_names_a_broker_that_is_not_listed(tmp_path: Path) -> None:
    sample = REGISTRY.components["target", "kafka"].sample
    assert sample is not None
    assert sample.target_peer is not None
    async with sample.target_peer(Script(tmp_path)) as options:
        address = options["kafka"].replace(ALLOWED, "localhost")
        config = configure(tmp_path, f'[target.out]\nkafka = "{address}"\ntopic = "orders"\n{ROUTE}')
        with enforce_egress(["localhost"]), pytest.raises(Unavailable, match=rf"{ALLOWED}:\d+ is not in"):
            await connect_once(config, "target.out")
        with enforce_egress(["localhost", ALLOWED]):
            await connect_once(config, "target.out")


@pytest.mark.slow
@pytest.mark.parametrize(
    "section",
    [
        '[auth.a]\noauth2 = "https://@/token"\nid = "a"\nsecret = "secret:key"',
        '[auth.a]\njwks = "https://@/keys"\nissuer = "https://id.example.org"\naudience = "a"\nalgorithms = ["RS256"]',
        '[auth.a]\nintrospection = "https://@/"\nid = "a"\nsecret = "secret:key"',
        '[auth.a]\nldap = "ldaps://@"',
        '[notify.a]\nwebhook = "https://@/hook"',
        '[connection.a]\nhttp = "https://@"\n[target.a]\nconnection = "a"\nhttp = "PUT /a"',
        '[connection.a]\nsql = "postgresql://u%@/db"\n[lookup.a]\nconnection = "a"\nsql = "SELECT 1"\nkey = "a"',
        '[bus.tracing]\notlp = "https://@"',
        '[lookup.a]\nsql = "SELECT 1"\nurl = "postgresql://u%@/db"\nkey = "a"',
        '[lookup.a]\nsql = "SELECT 1"\nurl = "mariadb://u%@/db"\nkey = "a"',
        '[route.b]\nfrom = { memory = "b" }\nto = ["out"]\ndo = [{ read = "json_schema", registry = "https://@" }]',
    ],
)
def test_the_check_reports_the_hosts_of_other_sections(tmp_path: Path, section: str) -> None:
    for host in (ALLOWED, REFUSED):
        text = f'{HEAD}[target.out]\nmemory = "out"\n{ROUTE}{section.replace("@", f"{host}:1").replace("%", "@")}'
        output = run_command("check", "-f", str(write_config(tmp_path, text, FILES)))[1]
        assert ("E680" in output) is (host == REFUSED), output


@pytest.mark.slow
async def test_check_and_plan_report_each_host_of_the_broker_and_of_targets(tmp_path: Path) -> None:
    head = HEAD.replace("[defaults]", f'http = "{ALLOWED}:{(port := free_port())}"\n[defaults]')
    route = ROUTE.replace('memory = "a"', 'http = "POST /a"')
    write_config(tmp_path, f'{head}[target.out]\nmemory = "out"\n{route}', FILES)
    async with BusProcess(tmp_path).running(port):
        head = head.replace("[defaults]", f'homes = false\nbroker = "amqps://{ALLOWED}:1,{REFUSED}/plant"\n[defaults]')
        file = write_config(tmp_path, f'{head}[target.out]\nhttp = "PUT http://{REFUSED}:1/"\n{route}', FILES)
        for command in ("check", "plan"):
            status, output = await asyncio.to_thread(run_command, command, "-f", str(file))
            hosts = sorted(re.findall(r"E680 .*?(\S+) is not in", output))
            assert (bool(status), hosts) == (True, [f"{REFUSED}:1", f"{REFUSED}:5671"]), output


async def test_the_broker_of_the_bus_is_called_only_at_a_listed_host() -> None:
    async with closing_server() as (port, seen):
        server = Server([(REFUSED, port), (ALLOWED, port)], 10)
        with enforce_egress([ALLOWED]):
            assert "D680" in await check_host(server, 0)
            assert seen == []
            assert "D680" not in await check_host(server, 1)
            assert seen


async def test_a_bus_neither_starts_with_an_unlisted_host_nor_applies_one() -> None:
    right, wrong = (f'{HEAD}[target.out]\nhttp = "PUT http://{host}:1/"\n{ROUTE}' for host in (ALLOWED, REFUSED))
    with pytest.raises(ConfigError, match="E680"):
        await open_harness(wrong, files=FILES).__aenter__()
    async with open_harness(right, files=FILES) as harness:
        with pytest.raises(ConfigError, match="E680"):
            await harness.apply_config(wrong)
        with pytest.raises(ConfigError, match="E260"):
            await harness.apply_config(wrong.replace(f'["{ALLOWED}"]', f'["{REFUSED}"]'))
