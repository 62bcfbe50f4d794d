"""Warnings about unreachable cases, unused sections and conflicts. A healthy configuration has none."""

from datetime import date
from fnmatch import fnmatchcase
from itertools import product
from pathlib import Path

import pytest
from support.paths import ROOT
from support.small_configs import BEGIN, HEAD, lint_messages, registry, written

from esb.config.lint.exclusive_names import patterns_overlap
from esb.config.loader import load_with_problems
from esb.config.sections.waivers import WaiverResult, apply_waivers
from esb.errors import Problem
from esb.message.doubt_names import DOUBTS

READ = 'from = { memory = "in" }\ndo = [{ read = "json" }]\n'
SHIPPED = ("routes.toml", "esb/config/starter/routes.toml", "deploy/compose/routes.toml")


def output(text: str, **files: str) -> list[str]:
    """Codes and messages without places and hints."""
    lines = lint_messages(text, whole=True, **files)
    return [line.partition("; ")[0].split(" ", 2)[2] for line in lines if line.startswith("warning")]


@pytest.mark.parametrize("name", SHIPPED)
def test_a_shipped_configuration_has_no_warning(name: str) -> None:
    assert [str(problem) for problem in load_with_problems(ROOT / name, registry(), {})[1]] == []


def test_a_case_whose_messages_all_go_to_earlier_ones_is_reported() -> None:
    cases = """cases = [
      { name = "big", when = 'body.x >= 10', to = "erp" },
      { name = "huge", when = 'body.x >= 100', to = "erp" },
      { name = "rest", otherwise = true, drop = "small" },
    ]\n"""
    assert lint_messages(f"{BEGIN}[route.a]\n{READ}{cases}") == [
        'warning 12:31 W320 route "a": case "huge" never gets a message: all of them match "big" first; '
        'move it above "big"'
    ]
    assert lint_messages(f'{BEGIN}[route.a]\nmatch = "all"\n{READ}{cases}') == []


def test_a_case_that_can_never_be_true_is_reported_whichever_cases_are_taken() -> None:
    cases = """cases = [
      { name = "odd", when = 'body.x >= 1000 && body.x < 500', to = "erp" },
      { name = "rest", otherwise = true, drop = "small" },
    ]\n"""
    expected = (
        'warning {}:30 W365 route "a": case "odd" can never be true: its conditions exclude each other; '
        "correct the conditions, or write || if one of them is enough"
    )
    assert lint_messages(f"{BEGIN}[route.a]\n{READ}{cases}") == [expected.format(11)]
    assert lint_messages(f'{BEGIN}[route.a]\nmatch = "all"\n{READ}{cases}') == [expected.format(12)]


def test_a_case_list_without_an_end_says_what_becomes_of_the_rest() -> None:
    route = f'[route.a]\n{READ}cases = [{{ name = "x", when = \'body.x == 1\', to = "erp" }}]\n'
    assert output(BEGIN + route) == [
        'W321 route "a": a message that matches no case is parked by default, and waits for a person',
    ]
    assert output(f'{BEGIN}{route}unmatched = "park"\n') == []
    assert output((BEGIN + route).replace("[defaults]", '[defaults]\nunmatched = "park"')) == []


@pytest.mark.parametrize(
    ("step", "more", "key", "right"),
    [
        ('{ gather = "body.order", until = { count = "3" } }', "", "gather", "body.order"),
        ('{ gather = "{body.order}", until = { count = "body.lines" } }', "", "count", "body.lines"),
        ('{ resequence = "{body.nr}", key = "header.plant" }', "", "key", "header.plant"),
        ('{ enrich = "erp", with = "body.sku", into = "body.article" }', "", "with", "body.sku"),
        ('{ write = "json" }', 'keys = { order = "body.id" }\n', "order", "body.id"),
        ('{ write = "json" }', "[topic.made]\npartition_by = \"body['a']\"\n", "partition_by", "body['a']"),
    ],
)
def test_an_expression_without_its_braces_is_reported(step: str, more: str, key: str, right: str) -> None:
    route = f'[route.a]\nfrom = {{ memory = "in" }}\ndo = [{{ read = "json" }}, {step}]\nto = "erp"\n'
    (line,) = [line for line in lint_messages(BEGIN + route + more) if "E187" in line]
    assert line.endswith(f'{key} is "{right}" for every message; write an expression in braces: {key} = "{{{right}}}"')


def test_unused_sections_are_reported_once_there_is_no_error() -> None:
    unused = (
        "[target.old]\nmemory = 'old'\n[map.old]\nid = 'body.id'\n[retry.old]\n[route.a]\nfrom = { memory = 'in' }\n"
    )
    assert output(f"{BEGIN}{unused}to = 'erp'\n", contracts__x="") == [
        'W322 target "old" is never used',
        'W322 map "old" is never used',
        'W322 retry policy "old" is never used',
    ]
    assert output(f"{BEGIN}{unused}to = 'epr'\n") == []


def test_a_map_that_another_one_uses_is_used() -> None:
    maps = "[map.order]\nlines = { each = 'body.lines', map = 'line' }\n[map.line]\nid = 'item.id'\n"
    do = "do = [{ read = 'json' }, { map = 'order' }, { write = 'json' }]\n"
    assert output(f"{BEGIN}{maps}[route.a]\nfrom = {{ memory = 'in' }}\n{do}to = 'erp'\n") == []


def test_a_contract_that_no_check_and_no_other_contract_names_is_reported(tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    for name, content in {"order@1": '{"$ref": "line@1.json"}', "line@1": "{}", "old@1": "{}"}.items():
        (tmp_path / "contracts" / f"{name}.json").write_text(content)
    do = "do = [{ read = 'json' }, { check = 'order@1' }]\n"
    file = written(tmp_path, f"{BEGIN}[route.a]\nfrom = {{ memory = 'in' }}\n{do}to = 'erp'\n")
    assert [problem.message for problem in load_with_problems(file, registry(), {})[1]] == [
        'contract "old@1" is never used'
    ]


def around(first: str, second: str, do: str = "") -> list[str]:
    """Two routes that hand to each other."""
    routes = [
        f"[route.{name}]\nfrom = [{{ route = true }}, {{ memory = '{name}' }}]\ndo = [{{ read = 'json' }}{do}]\n{cases}\n"
        for name, cases in (("a", first), ("b", second))
    ]
    return lint_messages(BEGIN + "".join(routes))


def test_a_route_that_subscribes_to_what_it_publishes_itself_is_reported() -> None:
    text = "[route.a]\nfrom = { topic = 'order.%s' }\nto = ['topic:order.checked', 'erp']\n"
    loop = 'W307 route "a": every message runs in an endless loop (a -> a) and becomes a dead letter after 16 hops'
    assert loop in output(BEGIN + text % "*")
    assert loop not in output(BEGIN + text % "created")


def test_a_cycle_that_a_message_cannot_leave_is_reported() -> None:
    def to(route: str, when: str) -> str:
        return f"cases = [{{ when = '{when}', to = 'route:{route}' }}, {{ otherwise = true, to = 'erp' }}]"

    rest = "cases = [{ when = 'body.x == 1', to = 'erp' }, { otherwise = true, to = 'route:%s' }]"
    loop = 'W307 route "a": a message in case "case-1" runs in an endless loop (a -> b -> a) and becomes a dead letter after 16 hops'
    assert loop in around(to("b", "body.x > 1"), 'to = "route:a"')[0]
    assert loop in around(to("b", "body.x > 1"), to("a", "body.x > 1"))[0]
    assert "runs in an endless loop" in around(rest % "b", rest % "a")[0]
    assert around(to("b", "body.x == 1"), to("a", "body.x == 2")) == [], "no message is in both"
    assert around(to("b", "body.x > 1"), 'to = "route:a"', ", { set = { 'body.x' = '0' } }, { write = 'json' }") == []


def test_a_target_that_waits_for_another_route_of_this_bus_is_reported() -> None:
    def calling(url: str, reply: str) -> list[str]:
        target = f'[target.own]\nhttp = "POST {url}"\nid_header = "Idempotency-Key"\n'
        inner = f'[route.b]\nfrom = {{ http = "POST /in/{{id}}", reply = "{reply}" }}\nto = "erp"\n'
        return output(f"{BEGIN}{target}[route.a]\n{READ}to = 'own'\n{inner}")

    assert calling("http://localhost:8080/in/{body.id}", "200 after delivered") == [
        'W323 target "own": it calls route "b" of this bus, which replies after delivery. After an error both retry, so the retries multiply'
    ]
    assert calling("http://localhost:8080/in/{body.id}", "202 after stored") == []
    assert calling("http://localhost:8081/in/{body.id}", "200 after delivered") == []


def test_names_that_only_differ_in_capitals_are_reported() -> None:
    cases = (
        'cases = [{ name = "Big", when = "body.x > 1", to = "erp" }, { name = "big", otherwise = true, to = "erp" }]\n'
    )
    assert output(f"{BEGIN}[var]\nrate = 1\nRate = 2\n[route.a]\n{READ}{cases}") == [
        'W324 var "Rate" differs from "rate" only in upper and lower case',
        'W324 case "big" differs from "Big" only in upper and lower case',
    ]


def test_two_sources_that_would_take_the_same_files_are_reported() -> None:
    def both(one: str, other: str) -> list[str]:
        return output(BEGIN + "".join(f"[route.{name}]\nfrom = {{ {source} }}\nto = 'erp'\n" for name, source in
                    (("a", one), ("b", other))))  # fmt: skip

    assert both('file = "in", match = "*.csv"', 'file = "in", match = "orders-*"') == [
        'W325 route "b": orders-* in folder in overlaps with *.csv in folder in of route a'
    ]
    assert both('file = "in", recursive = true', 'file = "in/new"') != []
    assert both('file = "in", match = "*.csv"', 'file = "in", match = "*.xml"') == []
    assert both('file = "in"', 'file = "new"') == []


def test_two_listeners_in_use_have_two_ports() -> None:
    def both(one: str, other: str, second: str = "b") -> list[str]:
        listeners = f"[listener.a]\nbind = '{one}'\n[listener.b]\nbind = '{other}'\n"
        routes = "".join(
            f"[route.{name}]\nfrom = {{ http = 'POST /{name}', listener = '{listener}', open = true }}\nto = 'erp'\n"
            for name, listener in (("x", "a"), ("y", second))
        )
        return lint_messages(BEGIN + listeners + routes)

    assert both("127.0.0.1:9000", ":9000") == [
        '10:8 E252 listener "b": :9000 is also the port of listener "a"; use another port, or one listener for both'
    ]
    assert both("127.0.0.1:9000", "127.0.0.2:9000") == both("127.0.0.1:0", "127.0.0.1:0") == []
    assert both("127.0.0.1:9000", ":9000", "a") == [], "what nobody uses is not opened"


def test_a_secret_among_constants_is_reported() -> None:
    maps = "[map.m]\npassword = { text = 'abc' }\nuser = { text = 'esb' }\n"
    do = """do = [{ read = "json" }, { map = "m" }, { write = "json" }]"""
    config = (
        f"{BEGIN}[var]\napi_key = 'abc'\ntoken_url = 'https://x'\n{maps}[route.a]\nfrom = {{ memory = 'in' }}\n{do}\n"
    )
    found = output(f"{config}to = 'erp'\n")
    assert [line.partition(" looks")[0] for line in found] == [
        "W326 api_key",
        'W326 map "m": password',
    ]
    assert "abc" not in str(found)


def test_a_field_of_a_map_may_be_called_text_or_map() -> None:
    begin = f"{BEGIN}[map.m]\ntext = 'body.a'\nmap = 'body.b'\n[route.a]\nfrom = {{ memory = 'in' }}\nto = 'erp'\n"
    assert lint_messages(f'{begin}do = [{{ read = "json" }}, {{ map = "m" }}, {{ write = "json" }}]') == []
    assert "the map uses body.a" in str(lint_messages(f'{begin}do = [{{ map = "m" }}, {{ write = "json" }}]'))


def test_equal_folders_of_configurations_in_two_folders_are_two_folders() -> None:
    files = {
        f"{team}__routes": f"[route.{team}]\nfrom = {{ file = 'in' }}\nto = 'erp'\n" for team in ("north", "south")
    }
    assert lint_messages(f'esb = 2\ninclude = ["*/routes.toml"]\n{BEGIN.removeprefix("esb = 2")}', **files) == []


def test_two_patterns_overlap_exactly_where_some_name_fits_both() -> None:
    patterns = ["".join(letters) for length in range(4) for letters in product("a*?", repeat=length)]
    names = ["".join(letters) for length in range(5) for letters in product("ab", repeat=length)]
    fitting = {pattern: {name for name in names if fnmatchcase(name, pattern)} for pattern in patterns}
    for one, other in product(patterns, patterns):
        assert patterns_overlap(one, other) == bool(fitting[one] & fitting[other]), (one, other)


SHOP = (
    HEAD + "[target.shop]\nhttp = 'POST http://127.0.0.1:9/orders'\n[route.a]\nfrom = { memory = 'in' }\nto = 'shop'\n"
)
WAIVER = "[[waive]]\ncode = 'W302'\nat = '{at}'\nreason = 'they look at the order number'\nuntil = 2027-03-31\n"


def waived(folder: Path, text: str, today: date) -> tuple[list[str], list[str]]:
    """Codes that are left, and those that are waived."""
    config, problems = load_with_problems(written(folder, text), registry(), {})
    assert config is not None
    found: WaiverResult = apply_waivers(problems, config, today)
    return [item.code for item in found.remaining], [item.code for item in found.waived]


def test_a_warning_is_waived_until_its_day_and_no_longer(tmp_path: Path) -> None:
    text = SHOP + WAIVER.format(at="target.shop")
    assert waived(tmp_path, text, date(2027, 3, 31)) == ([], ["W302"])
    assert waived(tmp_path, text, date(2027, 4, 1)) == (["W302", "W329"], [])
    assert waived(tmp_path, text.replace("2027-03-31", "'2027-03-31'"), date(2027, 3, 31)) == ([], ["W302"])


def test_an_unused_waiver_is_reported_once_there_is_no_error(tmp_path: Path) -> None:
    text = SHOP + WAIVER.format(at="target.sho")
    assert waived(tmp_path, text, date(2027, 1, 1)) == (["W302", "W330"], [])
    assert waived(tmp_path, text + "[retry.x]\nwrong = 1\n", date(2027, 1, 1)) == (["W302", "E110"], [])


def test_a_waiver_has_a_reason_and_needs_no_day_and_is_of_a_warning() -> None:
    waiver = WAIVER.format(at="target.shop")
    lines = {key: line for line in waiver.splitlines(keepends=True) if (key := line.partition(" ")[0])}
    assert lint_messages(SHOP + waiver.replace(lines["until"], "")) == lint_messages(SHOP + waiver)
    assert any("E111" in line for line in lint_messages(SHOP + waiver.replace(lines["reason"], "")))
    assert any("E251" in line for line in lint_messages(SHOP + waiver.replace("they look at the order number", " ")))
    assert any("E250" in line for line in lint_messages(SHOP + waiver.replace("W302", "E168")))


def test_a_waiver_of_a_guess_needs_the_name_of_its_doubt_and_no_day() -> None:
    text = SHOP + "[[waive]]\ncode = 'W481'\nat = 'route.a'\nreason = 'meant'\n"
    for line in ("", "doubt = 'totals'"):
        [error] = [message for message in lint_messages(text + line) if "E251" in message]
        assert all(name in error for name in DOUBTS)
    for name in ("totals-row", "acme.unit"):
        assert lint_messages(f"{text}doubt = '{name}'") == lint_messages(SHOP)
    other_code = SHOP + WAIVER.format(at="target.shop") + "doubt = 'totals-row'"
    assert any("E251 only a waiver of W481" in message for message in lint_messages(other_code))


def test_a_problem_names_its_place_as_a_waiver_does(tmp_path: Path) -> None:
    found: list[Problem] = load_with_problems(written(tmp_path, SHOP), registry(), {})[1]
    assert [problem.place for problem in found] == ["target.shop"]


@pytest.mark.parametrize(("line", "count"), [("", 1), ("safe_to_repeat = true", 0)])
def test_a_second_upload_is_no_risk_for_a_target_that_is_safe_to_repeat(line: str, count: int) -> None:
    target = f'sftp = "sftp://a@example.org/in"\nhost_key = "SHA256:{"A" * 43}"\nkey = "secret:k"\n{line}'
    lines = lint_messages(f'esb = 2\n[secrets]\nk = "env:K"\n[target.bank]\n{target}\n')
    assert sum("W850" in line for line in lines) == count
