"""Files, settings and names of a configuration: every fault at once, each at its place."""

from decimal import Decimal
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.small_configs import BEGIN, HEAD, TARGETS, errors, find_problems, lint_messages, loaded, registry, written

from esb.config.loader import load
from esb.errors import ConfigError, Problem
from esb.plugin.registry import PluginFile

ROUTE = '[route.orders]\nfrom = { http = "POST /orders" }\nto = ["erp"]\n'


def test_a_valid_configuration_has_no_problems() -> None:
    assert lint_messages(BEGIN + ROUTE) == []


def test_a_format_version_in_quotes_is_named_as_a_text() -> None:
    assert lint_messages((BEGIN + ROUTE).replace("esb = 2", 'esb = "2"')) == [
        '1:7 E106 the format version is a number without quotes, not the string "2"; write esb = 2'
    ]


@pytest.mark.parametrize("name", ["parts/more.toml", "routes.prod.toml", "tests/orders.toml"])
@pytest.mark.parametrize(("version", "codes"), [(1, ["E106"]), (2, [])])
def test_the_format_of_each_further_file_is_checked(
    name: str, version: int, codes: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = written(tmp_path, 'include = ["parts/*.toml"]\n' + BEGIN + ROUTE)
    (tmp_path / "routes.prod.toml").touch()
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text(f"esb = {version}\n")
    monkeypatch.setenv("ESB_ENV", "prod")
    found = [(problem.code, problem.file) for problem in find_problems(file, registry())]
    assert found == [(code, str(tmp_path / name)) for code in codes]


def test_all_faults_are_reported_at_once_by_place() -> None:
    text = 'esb = 3\nrout = 1\n[defaluts]\n[bus]\nname = "Plant 1"\ndrain = 30\nbudget = "12"\n' + TARGETS + ROUTE
    assert lint_messages(text) == [
        "1:7 E106 this esb runs format 2, not 3; this esb is too old for the configuration",
        '2:1 E110 unknown section or key "rout"; did you mean "route"?',
        '3:2 E110 unknown section or key "defaluts"; did you mean "defaults"?',
        '5:8 E114 "Plant 1" cannot be a name; names are a-z 0-9 _ -, at most 48, and begin with a-z or 0-9',
        '6:9 E112 "drain" is wrong: a duration needs its unit; write "30s"',
        '7:10 E112 "budget" must be an integer, not a string; write budget = 12',
        '11:1 E168 route "orders": owner is missing; write owner = "team@example.org" here or under [defaults]',
    ]


def test_load_raises_every_error_and_keeps_warnings_to_itself(tmp_path: Path) -> None:
    target = BEGIN.replace('id_header = "Idempotency-Key"\n', "")
    file = written(tmp_path, target + ROUTE)
    assert [problem.severity for problem in find_problems(file, registry())] == ["warning"]
    assert load(file, registry()).routes.keys() == {"orders"}
    file.write_text(target + "[route.a]\n[route.b]\n")
    with pytest.raises(ConfigError) as raised:
        load(file, registry())
    assert {problem.code for problem in raised.value.problems} == {"E162", "E167"}
    assert {problem.file for problem in raised.value.problems} == {str(file)}


def test_a_configuration_that_is_not_there_is_an_error_and_no_crash(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="E103"):
        load(tmp_path / "routes.toml", registry())


SETTINGS = {
    'start = "lastgood"': '"start" cannot be "lastgood"; did you mean "last-good"?',
    'hide = "iban"': '"hide" must be a list, not a string; write hide = ["iban"]',
    'http = "8080"': '"8080" is not an address to listen on; write "127.0.0.1:8080", or ":8080" for every interface',
    'http = "127.0.0.1:99999"': '"127.0.0.1:99999" is not an address',
    'time_zone = "Europe/Berln"': 'no time zone "Europe/Berln"',
    'broker = "rabbit://x"': '"rabbit://x" is not the address of a broker',
    'admin = "127.0.0.1:9000"': "the admin API on TCP needs a key",
    'admin = "127.0.0.1:9000"\nadmin_key = "abc"': "the configuration contains a secret",
    'admin = "127.0.0.1:9000"\nadmin_key = "secret:x"': 'no secret named "x"',
    "outbox = { rows = 0 }": '"rows" is 0; it must be 1 or more',
    'outbox = { rows = "many", sice = "5MB" }': 'unknown key "sice"; did you mean "size"?',
    'step_timout = "1s"': 'unknown key "step_timout"; did you mean "step_timeout"?',
    'outbox = { size = 5 }': '"size" is wrong: a size needs its unit; write "5B"',
    "name = 5": '"name" must be a string, not an integer; write name = "5"',
}  # fmt: skip


@pytest.mark.parametrize(("text", "expected"), SETTINGS.items())
def test_a_wrong_setting_is_reported_with_the_right_spelling(text: str, expected: str) -> None:
    (line,) = [line for line in errors(BEGIN + ROUTE + "[bus]\n" + text) if expected in line]
    assert line.startswith("11:" if "admin_key" not in text else "12:")


RETRY = {
    'transient = { attempts = "forevr" }': ("7:26", 'cannot be "forevr"; did you mean "forever"?'),
    "transient = { first = 2 }": ("7:23", 'a duration needs its unit; write "2s"'),
    'transient = { jitter = "20" }': ("7:24", '"20" is not a share; write for example "20%"'),
    "transient = { factor = 0.5 }": ("7:24", "it must be 1 or more"),
    "transient = { attempts = 0 }": ("7:26", "it must be 1 or more"),
    'permanent = { pause_after = "20" }': ("7:29", 'write "20 in a row" or "never"'),
    'permanent = { pause_after = "3" }': ("7:29", 'write "3 in a row" or "never"'),
    "permanent = { pause_after = 3 }": ("7:29", 'write pause_after = "3 in a row"'),
    'unknown = { as = "parc" }': ("7:18", 'did you mean "park"?'),
    "trottled = {}": ("7:1", 'did you mean "throttled"?'),
}


@pytest.mark.parametrize(("text", "expected"), RETRY.items())
def test_a_wrong_retry_policy_is_reported_at_its_value(text: str, expected: tuple[str, str]) -> None:
    (line,) = errors(HEAD + '[retry.own]\n# "forever", "20%"\n\n' + text)
    assert line.startswith(expected[0] + " ")
    assert 'retry "own": ' in line
    assert expected[1] in line


def test_a_retry_policy_keeps_the_defaults_of_what_it_leaves_out() -> None:
    config = loaded(
        BEGIN + ROUTE + '[retry.own]\ntransient = { attempts = 3, factor = 1.5 }\nunknown = { as = "park" }\n'
    )
    own = config.retry["own"]
    assert (own.transient.attempts, own.transient.factor, float(own.transient.first)) == (3, 1.5, 2.0)
    assert own.unknown.as_ == "park"
    assert config.retry["patient"].unknown.as_ == "transient"


def test_a_listener_named_default_is_the_one_of_bus_http() -> None:
    config = loaded(BEGIN + ROUTE + '[bus]\nhttp = "127.0.0.1:7777"\n[listener.default]\nmax_body = "1MB"\n')
    assert config.listeners["default"].bind == "127.0.0.1:7777"
    assert config.listeners["default"].max_body == 1_000_000
    assert errors(HEAD + "[listener.tls]\nmax_bdy = 5\n") == [
        '4:11 E111 listener "tls": "bind" is missing; add bind = ...',
        '5:1 E110 listener "tls": unknown key "max_bdy"; did you mean "max_body"?',
    ]


def test_fractions_of_the_configuration_are_exact_and_dates_are_texts() -> None:
    config = loaded(BEGIN + ROUTE + "[var]\nvat = 0.19\nsince = 2026-01-02\nnested = { list = [1.10] }\n")
    assert config.var == {"vat": Decimal("0.19"), "since": "2026-01-02", "nested": {"list": [Decimal("1.10")]}}
    assert errors(BEGIN + ROUTE + "[var]\nx = nan\n") == [
        "11:5 E112 NaN is not a number that a message can contain; write a number with digits"
    ]


def test_namespaces_are_prefixes_with_texts() -> None:
    assert errors(HEAD + '[namespaces]\no = "urn:o"\nxmlns = "x"\n"a b" = "x"\np = 5\n') == [
        '6:1 E114 "xmlns" cannot be a prefix; begin the prefix with a letter. The prefixes xml and xmlns are reserved',
        '7:1 E114 "a b" cannot be a prefix; begin the prefix with a letter. The prefixes xml and xmlns are reserved',
        '8:5 E112 the namespace of "p" must be a string; write o = "urn:example:order"',
    ]


def test_a_value_where_a_section_belongs_is_reported() -> None:
    assert errors(HEAD + '[[route]]\nname = "x"\n[target]\nhttp = "POST http://x/"\n') == [
        "4:3 E112 route must be a section; write [route.NAME]",
        '7:1 E115 [target] contains only named sections, but "http" is not a section; put it under a [target.NAME]',
    ]


def test_a_topic_with_dots_stands_in_quotes() -> None:
    assert errors(BEGIN + ROUTE + '[topic.order.created]\nkeep = "30d"\n') == [
        '10:2 E600 [topic.order.created] needs quotes; write [topic."order.created"]'
    ]


# --- several files ------------------------------------------------------------------------------------------------


def test_includes_are_merged_and_each_fault_names_its_own_file() -> None:
    text = BEGIN.replace("esb = 2\n", 'esb = 2\ninclude = ["routes.d/*.toml"]\n')
    one = '[route.one]\nfrom = { http = "POST /1" }\nto = ["erp"]\n'
    two = '[route.two]\nfrom = { http = "POST /2" }\nto = ["erq"]\n'
    assert lint_messages(text, routes_d__one=one, routes_d__two=two) == [
        'two.toml:3:8 E206 route "two": no target named "erq"; did you mean "erp"?'
    ]
    assert loaded(text, routes_d__one=one).routes["one"].owner == "tests@example.org"


def test_a_name_in_two_files_is_reported_with_both_places() -> None:
    text = 'include = ["a.toml"]\n' + BEGIN + ROUTE
    (line,) = lint_messages(text, a=ROUTE)
    assert line.startswith('a.toml:1:8 E105 route "orders" is defined twice; the first definition is in ')
    assert line.endswith("routes.toml:8:8")


def test_the_bus_and_the_defaults_stand_in_the_main_file_only() -> None:
    text = 'include = ["a.toml"]\n' + BEGIN + ROUTE
    assert lint_messages(text, a='include = ["b.toml"]\n[bus]\n[defaults]\nowner = "x"\n') == [
        "a.toml:1:1 E104 only the main file may include others; move it to routes.toml",
        "a.toml:2:2 E104 [bus] is allowed in the main file only; move it to routes.toml",
        "a.toml:3:2 E104 [defaults] is allowed in the main file only; move it to routes.toml",
    ]
    assert lint_messages(text, a="esb = 2\n") == []


@pytest.mark.parametrize("pattern", ["", ".", "/", "//"])
def test_an_include_that_names_a_folder_is_reported(pattern: str) -> None:
    assert [line for line in lint_messages(f'esb = 2\ninclude = ["{pattern}"]\n') if "E103" in line] == [
        f'2:12 E103 file not found: "{pattern}"; the path starts at the folder of this file'
    ]


def test_an_include_that_is_not_there_is_an_error_and_a_pattern_may_match_nothing() -> None:
    assert lint_messages('include = ["a.toml", "b/*.toml"]\n' + BEGIN + ROUTE) == [
        '1:12 E103 file not found: "a.toml"; the path starts at the folder of this file'
    ]


def test_a_syntax_error_in_each_of_two_includes_is_reported_for_both() -> None:
    text = 'include = ["a.toml", "b.toml"]\n' + BEGIN + ROUTE
    assert [line[:15] for line in lint_messages(text, a="x = yes", b="y = no")] == [
        "a.toml:1:5 E101",
        "b.toml:1:5 E101",
    ]


def test_relative_paths_count_from_the_file_they_stand_in(tmp_path: Path) -> None:
    text = 'include = ["routes.d/a.toml"]\n' + BEGIN + ROUTE
    inner = '[secrets]\nx = "file:keys/x"\ny = "env:Y"\n[route.a]\nfrom = { file = "drop" }\nto = "erp"\n'
    config = load(written(tmp_path, text, routes_d__a=inner), registry())
    assert config.folder_of(config.routes["a"].sources[0]) == tmp_path / "routes.d"
    assert config.routes["orders"].sources[0].folder is None
    assert config.secrets == {"x": "file:routes.d/keys/x", "y": "env:Y"}


def test_tests_of_all_files_are_joined_and_keep_their_places() -> None:
    test = '[[test]]\nname = "x"\nroute = "orders"\ngiven = { text = "" }\nexpect = { parts = 0 }\n'
    bad = '[[test]]\nname = "y"\nroute = "orderz"\ngiven = { text = "" }\nexpect = { parts = 0 }\n'
    text = 'include = ["a.toml"]\n' + BEGIN + ROUTE + test.replace('"x"', '"z"')
    assert lint_messages(text, a=test + bad) == [
        'a.toml:8:10 E212 test "y": no route named "orderz"; did you mean "orders"?'
    ]


def test_an_older_configuration_is_loaded_from_its_kept_texts(tmp_path: Path) -> None:
    file = written(tmp_path, 'include = ["a.toml"]\n' + BEGIN + ROUTE, a="[var]\nx = 1\n")
    first = load(file, registry())
    file.write_text("broken")
    (tmp_path / "a.toml").unlink()
    again = load(file, registry(), text_overrides=first.file_texts)
    assert (again.hash, again.var) == (first.hash, {"x": 1})


def test_the_hash_covers_includes_contracts_maps_and_local_plugins_and_no_place(tmp_path: Path) -> None:
    def hashed(name: str, *, include: str = "", contract: str = "{}", plugin: str = "") -> str:
        folder = tmp_path / name
        (folder / "contracts").mkdir(parents=True)
        (folder / "contracts" / "order@1.json").write_text(contract)
        plugins = replace(registry(), plugins=(*registry().plugins, PluginFile(name="own", hash=plugin)))
        file = written(folder, 'include = ["a.toml"]\n' + BEGIN + ROUTE, a=include)
        return load(file, plugins).hash

    same = hashed("one")
    assert hashed("two") == same
    assert len({same, hashed("3", include="[var]\nx = 1"), hashed("4", contract="[]"), hashed("5", plugin="ab")}) == 4


def test_a_configuration_locates_a_place_and_an_offset_in_it(tmp_path: Path) -> None:
    file = written(tmp_path, BEGIN + ROUTE)
    config = load(file, registry())
    placed = config.locate(("route", "orders", "from", "http"), Problem("E120", "wrong"), 5)
    assert (placed.file, placed.line, placed.column) == (str(file), 8, 23)


# --- secrets and logins -------------------------------------------------------------------------------------------

LOGINS = {
    '[secrets]\nx = "hunter2"': ("5:5 E170", "never the secret itself"),
    '[secrets]\nx = "env:"': ("5:5 E170", 'write "env:NAME"'),
    '[auth.x]\nbearer = "abc"': ("5:10 E172", 'write bearer = "secret:NAME" and declare NAME under [secrets]'),
    '[auth.x]\nbearer = "secret:nope"': ("5:18 E213", 'no secret named "nope"'),
    '[auth.x]\nbasic = true\nuser = "u"': ("4:7 E111", '"password" is missing; add password = "secret:NAME"'),
    '[auth.x]\nbasic = true\npassword = "secret:p"\n[secrets]\np = "env:P"': ("4:7 E111", '"user" is missing'),
    '[auth.x]\nheader = "X-Key"': ("4:7 E111", '"secret" is missing'),
    '[auth.x]\noauth2 = "https://x/token"\nid = "me"\nsecret = "s3cret"': ("7:10 E172", "the configuration contains a secret"),
    '[auth.x]\noauth2 = "https://x/token"\nidd = "me"\nsecret = "env:X"': ("6:1 E110", 'did you mean "id"?'),
    '[auth.x]\napi-key = "abc"': ("5:11 E170", "api-key needs a file with the keys"),
    "[auth.x]\nbearer = 5": ("5:10 E112", '"bearer" must be a string'),
    '[auth.x]\nscope = "x"': ("4:7 E171", "has no login method; write exactly one of bearer"),
    '[auth.x]\nbearer = "secret:a"\nbasic = true': ("4:7 E171", "has bearer and basic"),
}  # fmt: skip


@pytest.mark.parametrize(("text", "expected"), LOGINS.items())
def test_a_wrong_login_is_reported_and_no_secret_stands_in_the_configuration(
    text: str, expected: tuple[str, str]
) -> None:
    found = errors(HEAD + text)
    assert any(line.startswith(expected[0]) and expected[1] in line for line in found), found
    assert not any("hunter2" in line or "s3cret" in line for line in found)


def test_right_logins_are_read() -> None:
    text = (
        BEGIN
        + ROUTE
        + '[secrets]\np = "env:P"\n[auth.a]\nbearer = "secret:p"\n[auth.b]\nbasic = "me"\npassword = "secret:p"\n'
        '[auth.c]\nheader = "X-Key"\nsecret = "secret:p"\n[auth.d]\napi-key = "file:keys"\n'
        '[auth.e]\noauth2 = "https://x/token"\nid = "me"\nsecret = "secret:p"\nscope = "w"\n'
    )
    auth = loaded(text).auth
    assert (auth["a"].kind, auth["a"].value) == ("bearer", "secret:p")
    assert (auth["b"].user, auth["b"].password) == ("me", "secret:p")
    assert (auth["c"].value, auth["c"].secret) == ("X-Key", "secret:p")
    assert auth["d"].value == "file:keys"
    assert (auth["e"].id, auth["e"].secret, auth["e"].scope) == ("me", "secret:p", "w")
