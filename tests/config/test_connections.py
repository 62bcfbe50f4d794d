"""A source, target or lookup with `connection` is the same as one that has the keys of that connection itself."""

from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import replace
from support.config_schema import fits
from support.small_configs import errors, found, lint_messages, loaded, registry, written

from esb.cli.authoring.check import check_config
from esb.config.loader import load
from esb.config.model import Config
from esb.config.tools.affected_routes import affected_routes, changed_routes
from esb.config.tools.diff import compare_configs
from esb.config.tools.effective_values import effective_config, flatten
from esb.config.tools.hot_reload_rules import targets_to_open
from esb.plugin.component import RESERVED_KEYS, Component, Kind
from esb.plugin.registry import Registry
from esb.testing.plugin_checks.examples import Example

HEAD = 'esb = 2\ndefaults.owner = "tests@example.org"\nsecrets.mq = "env:MQ"\n'
BROKER = f"""{HEAD}[connection.mq]
amqp = "amqp://mq.example.org/dev"
user = "esb"
password = "secret:mq"
prefetch = 7
timeout = "5s"
[route.orders]
from = {{ connection = "mq", queue = "orders" }}
to = ["export"]
[target.export]
connection = "mq"
routing_key = "export"
"""
ERP = 'http = "https://erp.example.org/api"'


def with_target(connection: str, own: str) -> str:
    return f'{HEAD}connection.c = {{ {connection} }}\ntarget.t = {{ connection = "c", {own} }}\n'


def assert_no_change(before: Config, after: Config) -> None:
    assert (before.routes, before.targets) == (after.routes, after.targets)
    assert not (compare_configs(before, after) or targets_to_open(before, after) or affected_routes(before, after))


@pytest.fixture
def _prod(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")


def prod(text: str) -> dict[str, Any]:
    return {"routes.prod": text}


@pytest.mark.parametrize(
    ("kind", "name"), sorted(key for key in registry().components if key[0] in ("source", "target"))
)
def test_moving_the_options_of_any_adapter_to_a_connection_is_no_change(kind: Kind, name: str, tmp_path: Path) -> None:
    example = Example(registry().components[kind, name])
    before = example.load(tmp_path, registry())
    moved = {key: example.options[key] for key in example.options.keys() - RESERVED_KEYS[kind] - {"only_reads"}}
    before.file.unlink()
    example.change({**dict.fromkeys(moved), "connection": "c"}, {"connection": {"c": moved}})
    after = example.load(tmp_path, registry())
    assert_no_change(before, after)
    assert (after.connections["c"].adapter, len(after.connections["c"].uses)) == (name, 1)
    assert fits(after.file.read_text())


def test_each_use_takes_the_keys_of_its_kind_and_its_own_keys_win() -> None:
    config = loaded(BROKER + 'user = "other"\n[target.copy]\nlike = "export"\nuser = false\npassword = false\n')
    source, target = config.routes["orders"].sources[0].options, config.targets["export"]
    assert (source.user, source.prefetch, target.options.user, target.timeout) == ("esb", 7, "other", 5)
    assert config.raw_values["target"]["copy"].keys() == {"amqp", "routing_key", "timeout"}
    assert config.connections["mq"].uses == (("route", "orders", "from"), ("target", "export"), ("target", "copy"))
    assert fits(BROKER)
    assert not fits(BROKER.replace("prefetch", "prefech"))


@pytest.mark.parametrize(
    ("connection", "own", "address"),
    [
        (ERP, 'method = "PUT", path = "/orders/{message.id}"', "PUT https://erp.example.org/api/orders/{message.id}"),
        (ERP, 'http = "POST /orders"', "POST https://erp.example.org/api/orders"),
        (ERP, 'method = "POST"', "POST https://erp.example.org/api"),
        (ERP, 'http = "GET ?next=https://a/../b"', "GET https://erp.example.org/api?next=https://a/../b"),
        ('http = "POST https://erp/?client=1"', 'path = "a?b=2"', "POST https://erp/a?b=2&client=1"),
        ('http = "POST https://erp"', 'path = "@other.example.org"', "POST https://erp/@other.example.org"),
        ('file = "/srv/"', 'path = "/orders"', "/srv/orders"),
        ('file = "EDI out"', 'file = "NEW orders"', "EDI out/NEW orders"),
        ('file = "share"', 'read_file = "terms", name = "a"', "share/terms"),
        ('ftp = "ftps://esb@files", password = "secret:mq"', 'path = "~/in"', "ftps://esb@files/~/in"),
        (
            'sqs = "", region = "eu-west-1", access_key = "secret:mq", secret_key = "secret:mq"',
            'sqs = "orders"',
            "orders",
        ),
    ],
)
def test_a_use_adds_to_the_address(connection: str, own: str, address: str) -> None:
    assert loaded(with_target(connection, own)).targets["t"].main_value == address
    assert fits(with_target(connection, own))


def test_a_source_polls_a_connection_for_http() -> None:
    route = 'route.r = { from = [{ connection = "c", method = "GET", path = "new", every = "1m" }], to = ["t"] }'
    (source,) = loaded(with_target(ERP, 'method = "POST"') + route).routes["r"].sources
    assert (source.component.name, source.main_value) == ("poll", "GET https://erp.example.org/api/new")


@pytest.mark.parametrize("key", ["http", "url"])
def test_soap_adds_its_path_to_the_url(key: str, tmp_path: Path) -> None:
    example = Example(registry().components["target", "soap"])
    section = {key: "https://erp.example.org"} | ({"soap": example.options.pop("soap")} if key == "url" else {})
    example.change({"connection": "c", "path": "/ws"}, {"connection": {"c": section}})
    assert example.load(tmp_path, registry()).targets["erp"].options.url == "https://erp.example.org/ws"


@pytest.mark.parametrize(
    ("connection", "own"),
    [
        (ERP, 'http = "POST https://other.example.org/"'),
        (ERP, 'method = "POST https://other.example.org/"'),
        (ERP, 'path = "/a/%2e%2e/../admin"'),
        (ERP, 'path = "/a", http = "POST /b"'),
        (ERP, "path = 1"),
        (ERP, 'file = "out"'),
        ('file = "out"', 'file = "/srv/out"'),
        ('file = "out"', 'method = "POST"'),
        ('kafka = "kafka:9092"', 'path = ",other:9092", topic = "a"'),
        ('sql = "odbc:DSN=a"', 'path = ";Server=other"'),
        ('imap = "imaps://mail"', ""),
    ],
)
def test_a_use_cannot_leave_its_connection(connection: str, own: str) -> None:
    (error,) = errors(with_target(connection, own))
    assert error.startswith("5:")
    assert " E276 " in error


@pytest.mark.parametrize(
    ("old", "new", "begin"),
    [
        ('"mq", queue', '"qm", queue', '11:23 E276 route "orders": no connection named "qm"'),
        ("prefetch", "prefech", '8:1 E110 connection "mq": unknown key "prefech"; did you mean "prefetch"?'),
        ("prefetch = 7", 'paused = "why"', '8:1 E110 connection "mq": unknown key "paused"'),
        ("prefetch = 7", 'prefetch = "x"', "8:12 E112"),
        ("secret:mq", "secret:qm", "7:"),
        ("amqp =", "ampq =", "5:1 E203"),
    ],
)
def test_an_error_is_at_the_line_that_has_it(old: str, new: str, begin: str) -> None:
    assert [error[: len(begin)] for error in errors(BROKER.replace(old, new))] == [begin]


def test_render_names_both_lines_of_an_address_with_a_path() -> None:
    values = dict(flatten(effective_config(loaded(with_target(ERP, 'http = "PUT /a"')), registry())))
    assert values["target.t.http"].origin == "routes.toml:4 and routes.toml:5"


def test_a_problem_keeps_the_place_that_a_waiver_names() -> None:
    (problem,) = (item for item in found(BROKER.replace('"5s"', "[]")) if item.severity == "error")
    assert (problem.line, problem.place) == (9, "target.export.timeout")


@pytest.mark.parametrize(("at", "left"), [("target.none", 1), ("route.orders", 1), ("connection.mq", 0)])
def test_a_warning_is_shown_once_until_each_use_is_waived(at: str, left: int, tmp_path: Path) -> None:
    text = with_target(f'{ERP}, ca = "none.pem"', 'method = "PUT"').replace(".c =", ".mq =").replace('"c"', '"mq"')
    text += 'route.orders = { from = { connection = "mq", method = "GET", every = "1m" }, to = ["t"] }\n'
    text += f'[[waive]]\ncode = "W511"\nat = "{at}"\nreason = "only in production"\nuntil = 2999-01-01'
    assert [item.code for item in check_config(written(tmp_path, text), registry())[1]].count("W511") == left


@pytest.mark.parametrize("nested", [False, True])
def test_http_and_soap_take_the_same_certificates(nested: bool, tmp_path: Path) -> None:
    files = {"ca": "ca.pem", "cert": "own.pem", "key": "own.key"}
    example = Example(registry().components["target", "soap"])
    section = {"http": "https://erp.example.org"} | ({"tls": files} if nested else files)
    example.change({"connection": "c"}, {"connection": {"c": section}})
    example.document["target"]["rest"] = {"connection": "c", "method": "PUT"}
    targets = example.load(tmp_path, registry()).targets
    for options in (targets["erp"].options.tls, targets["rest"].options):
        assert {key: getattr(options, key) for key in files} == files


@pytest.mark.parametrize("key", ["verify = false", 'login = { user = "a" }', "port = 8443", 'url = "https://prod"'])
def test_a_key_that_no_use_takes_is_a_warning(key: str) -> None:
    (warning,) = lint_messages(with_target(f"{ERP}, {key}", 'method = "POST", id_header = "Id"'))
    assert f'W309 connection "c": {key.split()[0]} has no effect' in warning


def test_an_unused_connection_is_a_warning() -> None:
    assert 'W322 connection "c" is never' in lint_messages(HEAD + 'connection.c.file = "a"', whole=True)[0]


def test_a_lookup_takes_the_database_and_does_not_ignore_tls() -> None:
    text = f'{HEAD}lookup.l = {{ connection = "db", sql = "SELECT 1", key = "a" }}\n[connection.db]\nconnections = 2\n'
    for url in ("sqlite:///shop.db", "mariadb://esb@db/shop"):
        assert loaded(text + f'sql = "{url}"').raw_values["lookup"]["l"]["url"] == url
    assert "only SQL databases" in errors(text.replace("connections = 2", 'http = "https://db"'))[0]
    text += 'sql = "postgresql://esb@db/shop"\npassword = "secret:mq"\n'
    assert loaded(text).raw_values["lookup"]["l"]["password"] == "secret:mq"
    assert fits(text)
    assert loaded(text + 'tls.ca = "ca.pem"').raw_values["lookup"]["l"]["tls"] == {"ca": "ca.pem"}
    assert any("server_name" in error for error in errors(text + 'tls.server_name = "a"'))
    without = loaded(text.replace("key =", "tls = false, key =") + 'tls.ca = "a"')
    assert without.raw_values["lookup"]["l"]["tls"] is False


class Fax(Struct, forbid_unknown_fields=True):
    server: str
    path: str = ""


class Modem(Fax):
    connection: str = ""


def with_plugin(options: type[Fax]) -> Registry:
    unopened: Any = None
    fax = Component(kind="target", name="fax", about="", options=options, main="server", open=unopened, example="")
    return replace(registry(), components={**registry().components, ("target", "fax"): fax})


def test_a_plugin_needs_no_change_and_keeps_its_own_options() -> None:
    config = loaded(with_target('fax = "fax:1"', 'path = "a"'), plugins=with_plugin(Fax))
    assert config.targets["t"].options == Fax("fax:1", "a")
    config = loaded(HEAD + 'target.t = { fax = "fax:1", connection = "isdn" }', plugins=with_plugin(Modem))
    assert config.targets["t"].options == Modem("fax:1", connection="isdn")


@pytest.mark.parametrize(
    ("connection", "own", "before"),
    [
        ('file = "out"', 'path = "a"', 'file = "../out/a"'),
        ('file = "out/{message.id}"', "", 'file = "../out/{message.id}"'),
        ('sql = "sqlite:///a.db"', 'table = "a"', 'sql = "sqlite:///../a.db", table = "a"'),
        ('tcp = "host:1", tls.ca = "ca.pem"', "", 'tcp = "host:1", tls.ca = "../ca.pem"'),
        ('http = "https://a", ca = "c"', 'http = "PUT /b"', 'http = "PUT https://a/b", ca = "../c"'),
        ('fax = "fax:1"', "", 'fax = "fax:1"'),
        ('file = "sales", owner = "sales"', "", 'file = "../sales", owner = "sales"'),
        ('file = "out"', "name = false", 'file = "../out"'),
        ('http = "PUT https://a", tls.ca = "c"', "", 'http = "PUT https://a", ca = "../c"'),
    ],
)
def test_paths_start_at_the_file_of_the_connection(connection: str, own: str, before: str, tmp_path: Path) -> None:
    main, plugins = f'{HEAD}include = "routes.d/*"\n', with_plugin(Fax)
    old = load(written(tmp_path, main, routes_d__a=f"target.t = {{ {before} }}"), plugins)
    main += f"connection.c = {{ {connection} }}"
    assert_no_change(
        old, load(written(tmp_path, main, routes_d__a=f'target.t = {{ connection = "c", {own} }}'), plugins)
    )


@pytest.mark.parametrize("done", ["old/{today}", "in/old", "in/old/{today}"])
def test_a_source_moves_its_files_to_the_folder_that_the_connection_means(done: str) -> None:
    main = f'{HEAD}include = "routes.d/*"\ntarget.t.memory = "t"\nconnection.c = {{ file = "in", done = "{done}" }}'
    use = 'route.r = { from = { connection = "c", match = "*.csv" }, to = ["t"] }'
    options = loaded(main, routes_d__a=use).routes["r"].sources[0].options
    assert (options.folder, options.done) == ("../in", done.replace("in/", "../in/"))


def test_a_list_of_files_starts_at_the_connection() -> None:
    main = f'{HEAD}include = "routes.d/*"\nconnection.c = {{ soap = "contracts/a.wsdl", trust = ["a.pem"] }}'
    options = loaded(main, routes_d__a='target.t = { connection = "c", operation = "A" }').targets["t"].options
    assert (options.soap, options.trust) == ("../contracts/a.wsdl", ("../a.pem",))


def test_a_plugin_that_may_name_a_folder_starts_at_the_connection() -> None:
    main = f'{HEAD}include = "routes.d/*"\nconnection.c.fax = "spool"'
    use = 'target.t = { connection = "c", do = [{ read = "json" }, { write = "json" }] }'
    target = loaded(main, plugins=with_plugin(Fax), routes_d__a=use).targets["t"]
    assert (target.folder, Path(str(target.do[0].folder)).name) == (None, "routes.d")


def test_rights_by_route_do_not_cover_a_connection() -> None:
    assert changed_routes(loaded(BROKER), loaded(BROKER.replace("mq.example", "other.example"))) is None
    assert changed_routes(loaded(BROKER), loaded(BROKER + "persistent = false")) == {"orders"}


@pytest.mark.usefixtures("_prod")
def test_an_environment_changes_all_uses_and_render_names_its_line() -> None:
    overlay = prod('[connection.mq]\namqp = "amqp://prod.example.org"')
    values = dict(flatten(effective_config(loaded(BROKER, **overlay), registry())))
    for key in ("route.orders.from", "target.export"):
        assert (values[f"{key}.amqp"].value, values[f"{key}.amqp"].origin) == (
            "amqp://prod.example.org",
            "routes.prod.toml:2",
        )
        assert values[f"{key}.user"].origin == "routes.toml:6"
    assert "W277" not in str(lint_messages(BROKER, **overlay))


@pytest.mark.usefixtures("_prod")
def test_an_environment_can_change_the_adapter_and_give_or_take_a_connection() -> None:
    def target(text: str, overlay: str) -> Any:
        return loaded(text, **prod(overlay)).raw_values["target"]["t"]

    text = with_target('file = "out", append = true', 'path = "a", name = "b"')
    assert target(text, 'connection.c = { ftp = "ftps://u@h", password = "secret:mq" }')["ftp"] == "ftps://u@h/a"
    assert target(text, 'target.t = { connection = false, file = "/x" }') == {"file": "/x", "name": "b"}
    plain = f'{HEAD}connection.c.file = "/srv"\ntarget.t = {{ file = "out", name = "b" }}'
    assert target(plain, 'target.t.connection = "c"') == {"file": "/srv", "name": "b"}
    (error,) = errors(BROKER, **prod('target.export.amqp = "amqp://prod.example.org"'))
    assert error.startswith("routes.prod.toml:1:22 E276")


@pytest.mark.usefixtures("_prod")
@pytest.mark.parametrize(
    ("old", "new", "other", "is_kept"),
    [
        ('amqp = "amqp://dev"', 'amqp = "amqp://prod"', 'target.b.amqp = "amqp://DEV:5672/"', True),
        ('amqp = "amqp://mq/dev"', 'amqp = "amqp://mq/prod"', 'route.b.from = [{ amqp = "amqp://mq/dev" }]', True),
        ('amqp = "amqp://mq/dev"', 'amqp = "amqp://mq/prod"', 'target.b.amqp = "amqp://mq/logs"', False),
        ('amqp = "amqp://mq"', 'amqp = "amqp://mq/prod"', 'connection.b.amqp = "amqp://mq"', True),
        ('amqp = "amqp://dev"', 'amqp = "amqp://prod"', 'target.b.like = "a"', False),
        ('like = "b"', 'amqp = "amqp://prod"', 'target.b.amqp = "amqp://dev"', True),
        ('http = "PUT http://dev/a"', 'http = "PUT http://prod/a"', 'auth.b.oauth2 = "http://dev/token"', True),
        ('http = "PUT http://h/dev/a"', 'http = "PUT http://h/prod/a"', 'target.b.http = "GET http://h/dev/b"', True),
        ('http = "PUT http://dev/a"', 'http = "PUT http://prod/a"', 'route.b.runbook = "http://dev/b"', False),
        ('http = "PUT http://h/a"', 'http = "POST http://h/a"', 'target.b.http = "GET http://h/a"', False),
        ('kafka = "a:1,b:1"', 'kafka = "c:1"', 'target.b.kafka = "b:1"', True),
        ('sql = "odbc:DSN=dev"', 'sql = "odbc:DSN=prod"', 'target.b.sql = "odbc:DSN=dev"', True),
        ('sql = "sqlite:///a.db"', 'sql = "postgresql://db/a"', 'lookup.b.url = "sqlite:a.db"', True),
        ('file = "out"', 'file = "/srv/out"', 'route.b.from.file = "out"', True),
        ('file = "out/a"', 'http = "PUT http://prod/a"', 'target.b.file = "out/b"', False),
    ],
)
def test_an_address_that_is_replaced_elsewhere_is_a_warning(old: str, new: str, other: str, is_kept: bool) -> None:
    text, overlay = f"{HEAD}target.a.{old}\n{other}", f"target.a.{new}\n"
    warnings = [line[:10] for line in lint_messages(text, **prod(overlay)) if "W277" in line]
    assert warnings == ["warning 5:"] * is_kept
    assert "W277" not in str(lint_messages(text, **prod(overlay + other)))


def with_pool_size(size: object) -> str:
    return with_target(f'sql = "postgresql://esb@db.example.org/erp", pool_size = {size}', 'table = "orders"')


@pytest.mark.parametrize("size", ["0", "true", "1.5", '"many"'])
def test_pool_size_is_a_positive_number(size: str) -> None:
    assert "E112" in str(errors(with_pool_size(size)))


def test_an_adapter_without_a_shared_pool_refuses_pool_size() -> None:
    assert errors(with_target(f"{ERP}, pool_size = 5", 'path = "/a"'))


def test_another_pool_size_is_a_change_that_opens_no_target() -> None:
    before, after = (loaded(with_pool_size(size)) for size in (5, 6))
    assert "pool_size" in str(compare_configs(before, after))
    assert not targets_to_open(before, after)
