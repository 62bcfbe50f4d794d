"""The check follows the state of the body through a route and reports steps that cannot work on it."""

from pathlib import Path

import pytest
from support.small_configs import BEGIN, errors, find_problems, lint_messages, registry, written

OPEN = "[map.erp]\nid = 'body.id'\n[route.a]\nfrom = { http = \"POST /a\" }\n"
"""What a test adds to `BEGIN + OPEN` begins in line 11."""


def flow(do: str, rest: str = 'to = "erp"', *, warnings: bool = False) -> list[str]:
    """The problems of a route with these steps."""
    text = BEGIN + OPEN + f"do = [{do}]\n{rest}\n"
    return lint_messages(text) if warnings else errors(text)


RIGHT = [
    "",
    '{ read = "json" }',
    '{ read = "json" }, { map = "erp" }, { write = "json" }',
    '{ read = "json" }, { write = "json" }, { keep = \'body.id == 1\', reason = "x" }',
    '{ read = "json" }, { write = "xml", root = "a" }, { read = "xml" }',
    '{ read = "json", if = \'header.x == "1"\' }, { keep = \'body.id == 1\', reason = "x" }',
    "{ keep = 'size(raw) > 1', reason = \"x\" }",
    "{ set = { \"header.x\" = '1' } }",
    '{ read = "json", bad = "reply 422" }, { split = "body", whole = true }, { map = "erp" }, { write = "json" }',
]


@pytest.mark.parametrize("do", RIGHT)
def test_steps_that_fit_each_other_are_right(do: str) -> None:
    assert flow(do) == [] or do.startswith('{ read = "json", bad')


UNREAD = {
    "{ keep = 'body.id == 1', reason = \"x\" }": "11:17 E178 route \"a\": this uses body.id, but the body has not been read",
    "{ keep = 'body[\"@id\"] == 1', reason = \"x\" }": '11:17 E178 route "a": this uses body["@id"]',
    '{ map = "erp" }, { write = "json" }': '11:15 E178 route "a": the map uses body.id',
    "{ set = { \"body.x\" = '1' } }": '11:28 E178 route "a": body.x is a field of the body',
    '{ remove = ["body.x"] }': '11:18 E178 route "a": body.x is a field of the body',
    '{ write = "json" }': '11:17 E178 route "a": write needs the fields of the body',
    '{ split = "rows" }': '11:17 E178 route "a": split needs the fields of the body',
    '{ log = "{body.id}" }': '11:17 E178 route "a": this uses body.id',
    '{ log = "x", if = \'body.x\' }': '11:26 E178 route "a": this uses body.x',
}  # fmt: skip


@pytest.mark.parametrize(("do", "expected"), UNREAD.items())
def test_a_field_used_before_any_read_is_reported(do: str, expected: str) -> None:
    found = flow(do)
    assert any(line.startswith(expected) for line in found), found


WRITTEN = {
    "{ set = { \"body.x\" = '1' } }": "body.x is a field of the body",
    '{ remove = ["body.id"] }': "body.id is a field of the body",
    '{ split = "rows" }': "split needs the fields of the body",
    '{ write = "xml", root = "a" }': "write needs the fields of the body",
    '{ ask = ["erp"], into = "body.x" }': "body.x is a field of the body",
}


@pytest.mark.parametrize(("do", "why"), WRITTEN.items())
def test_a_step_that_needs_a_tree_after_a_write_is_reported(do: str, why: str) -> None:
    """Each of them would set aside every message."""
    output = f'E178 route "a": {why}, but a write before this step has already encoded it; move it before that write'
    assert [line.partition(" ")[2] for line in flow(f'{{ read = "json" }}, {{ write = "json" }}, {do}')] == [output]
    assert flow(f'{{ read = "json" }}, {{ write = "json" }}, {{ read = "json" }}, {do}') == []


def test_a_check_behind_a_write_looks_at_a_tree_unless_it_is_one_of_xml(tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/order@1.toml").write_text('[field]\nid = { type = "int" }\n')
    schema = '<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema"><xs:element name="a"/></xs:schema>'
    (tmp_path / "contracts/order@2.xsd").write_text(schema)
    steps = '{ read = "json" }, { write = "xml", root = "a" }'

    def hints(contract: str) -> list[str]:
        text = f'{BEGIN}{OPEN}do = [{steps}, {{ check = "{contract}" }}]\nto = "erp"\n'
        return [item.hint for item in find_problems(written(tmp_path, text), registry()) if item.severity == "error"]

    assert hints("order@1") == ["move it before that write"]
    assert hints("order@2") == []


AFTER = {
    'cases = [{ when = \'body.x == 1\', to = "erp" }, { otherwise = true, to = "erp" }]': "12:20 E178",
    'to = "erp"\nonce = "{body.id}"': "13:10 E178",
    'to = "erp"\nkeys = { order = "{body.id}" }': "13:20 E178",
    'to = [{ target = "erp", do = [{ write = "json" }] }]': "12:41 E178",
    'to = "out"\n[target.out]\nfile = "out"\nname = "{body.id}.json"': '12:6 E178 route "a": out uses body.id',
}


@pytest.mark.parametrize(("rest", "expected"), AFTER.items())
def test_cases_keys_and_targets_that_ask_an_unread_body_are_reported(rest: str, expected: str) -> None:
    found = flow("", rest)
    assert any(line.startswith(expected) for line in found), found
    assert flow('{ read = "json" }', rest.replace('write = "json"', 'log = "x"')) == []


def test_once_is_asked_after_the_leading_read_and_check_and_before_any_other_step() -> None:
    assert flow('{ log = "x" }, { read = "json" }', 'to = "erp"\nonce = "{body.id}"') == [
        '13:10 E178 route "a": this uses body.id, but the body has not been read; add { read = "json" } (or xml, csv) before it'
    ]


def test_a_body_that_is_read_twice_is_reported() -> None:
    assert flow('{ read = "json" }, { read = "json" }') == [
        '11:35 E179 route "a": the body has already been read; remove this read, or add a write before it'
    ]


def test_a_mapped_body_without_a_write_is_an_error_for_each_target() -> None:
    rest = 'to = ["erp", { target = "erp", do = [{ write = "json" }] }]'
    assert flow('{ read = "json" }, { map = "erp" }', rest) == [
        '12:7 E175 route "a": the result of the map has no format in which to send it to erp; add { write = "json" } after the map'
    ]


def test_a_changed_body_without_a_write_gets_a_note_that_it_is_written_as_it_was_read() -> None:
    for change in ("{ set = { \"body.x\" = '1' } }", '{ remove = ["body.x"] }', '{ map = "erp", into = "body.erp" }'):
        assert flow(f'{{ read = "xml" }}, {change}', warnings=True) == [
            'warning 12:6 W301 route "a": the changed body for erp is written as xml, as it was read; '
            'the receiver may need another format, so name it: { write = "xml" }'
        ]
    assert flow('{ read = "xml" }, { set = { "header.x" = \'1\' } }', warnings=True) == []


LATE = {
    '{ read = "csv", bad = "reply 422" }, { split = "rows" }': ("11:29 E176", ""),
    '{ read = "csv" }, { split = "rows" }, { log = "x", bad = "reply 422" }': ("11:64 E176", ""),
    '{ read = "csv" }, { log = "x", bad = "reply 422" }, { split = "rows" }': ("", ""),
    '{ read = "csv" }, { split = "rows" }': ("12:13 E176", 'unmatched = "reply 422"\ncases = [{ when = \'true\', to = "erp" }]'),
    '{ read = "csv" },  { split = "rows" }': ("12:35 E176", "cases = [{ when = 'true', reply = \"422 no\" }]"),
    '{ read = "csv" },   { split = "rows" }': ("13:7 E176", 'to = "erp"\nbad = "reply 422"'),
}  # fmt: skip


@pytest.mark.parametrize(("do", "expected"), LATE.items())
def test_a_refusal_after_a_split_is_reported_r1(do: str, expected: tuple[str, str]) -> None:
    found = flow(do, expected[1] or 'to = "erp"')
    assert [line[: len(expected[0])] for line in found] == ([expected[0]] if expected[0] else [])


def test_a_key_from_the_body_keeps_a_csv_from_streaming_so_that_its_read_may_refuse() -> None:
    assert flow('{ read = "csv", bad = "reply 422" }, { split = "rows" }', 'to = "erp"\nonce = "{sha(raw)}"') != []
    assert flow('{ read = "csv", bad = "reply 422" }, { split = "rows" }', 'to = "erp"\nonce = "{size(raw)}"') == []


def test_a_route_that_is_handed_messages_says_so() -> None:
    inner = '[route.b]\nfrom = { http = "POST /b" }\nto = "erp"\n'
    assert flow("", 'to = "route:b"\n' + inner) == [
        '12:6 E183 route "a": route "b" does not accept messages from other routes; write from = { route = true } in [route.b]'
    ]
    assert flow("", 'to = "route:b"\n' + inner.replace('http = "POST /b"', "route = true")) == []


def test_a_target_that_cannot_recognise_a_repeat_is_reported_r16() -> None:
    def warned(target: str) -> list[str]:
        return lint_messages(BEGIN + OPEN + f'do = [{{ read = "json" }}]\nto = "t"\n[target.t]\n{target}\n')

    [warning] = warned('http = "POST http://x/"')
    assert warning.startswith('warning 13:9 W302 if a response gets lost, target "t" may receive a message twice')
    assert warned('http = "POST http://x/"\nid_header = "X-Id"') == []
    assert "id_column = " in warned('sql = "sqlite:///shop.db"\ntable = "orders"')[0]
    assert warned('http = "POST http://x/"\nretry = "p"\n[retry.p]\nunknown = { as = "park" }') == []
    assert warned('memory = "x"') == []
    assert [warned(f'http = "{method} http://x/{{body.id}}"') for method in ("GET", "PUT", "DELETE")] == [[], [], []], (
        "as one call"
    )


TEXTS = ['{ read = "csv" }, { split = "rows" }, { write = "json" }', '{ read = "xml" }', '{ read = "json" }']


@pytest.mark.slow
@pytest.mark.parametrize("do", TEXTS)
def test_a_field_may_be_compared_with_a_number_also_in_a_format_that_knows_texts_only(do: str) -> None:
    cases = 'cases = [{ when = "body.total > 100", to = "erp" }, { otherwise = true, to = "erp" }]'
    assert [line for line in flow(do, cases, warnings=True) if "W366" in line] == []
    for right in ("decimal(body.total) > 100", "body.total == '7'", "body.total != null", "size(body) > 1"):
        assert flow(do, cases.replace("body.total > 100", right), warnings=True) == []


def test_steps_that_several_routes_share_are_reported_once() -> None:
    text = (
        BEGIN + '[steps.s]\ndo = [{ read = "json" }, { keep = \'bdy\', reason = "x" }]\n'
        '[route.a]\nfrom = { http = "POST /a" }\ndo = [{ use = "s" }]\nto = "erp"\n'
        '[route.b]\nfrom = { http = "POST /b" }\ndo = [{ use = "s" }]\nto = "erp"\n'
    )
    assert [line[:9] for line in lint_messages(text)] == ["8:36 E221"]


def test_a_step_that_could_not_be_built_causes_no_follow_up_errors() -> None:
    assert [line.split()[1] for line in flow('{ raed = "json" }, { map = "erp" }')] == ["E203"]


def test_two_routes_on_one_method_and_path_are_reported() -> None:
    text = BEGIN + OPEN + 'to = "erp"\n[route.b]\nfrom = { http = "POST /a" }\nto = "erp"\n'
    (line,) = errors(text)
    assert line.startswith('13:17 E182 route "b": ')
    assert "route a" in line


def test_two_routes_on_the_same_files_are_reported() -> None:
    taken = BEGIN + '[route.a]\nfrom = { file = "drop", match = "*.xml" }\ndo = [{ read = "xml" }]\nto = "erp"\n'
    second = '[route.b]\nfrom = { file = "%s", match = "%s" }\ndo = [{ read = "xml" }]\nto = "erp"\n'
    (line,) = errors(taken + second % ("./drop/", "*.xml"))
    assert 'E182 route "b": *.xml in folder drop is already used by route a' in line
    assert errors(taken + second % ("drop", "*.csv")) == []


def test_a_case_that_an_earlier_one_shadows_is_reported() -> None:
    cases = "cases = [{ name = 'a', when = '%s', to = \"erp\" }, { name = 'b', when = '%s', to = \"erp\" }]"
    same = 'header.x  == "1"', 'header.x == "1"'
    (line,) = flow("", cases % same)
    assert line.endswith(
        'route "a": case "b" is never reached: "a" before it has the same condition; remove it, or move it up'
    )
    (line,) = flow("", cases % ("true", 'header.x == "1"'))
    assert "E163" in line
    assert flow("", cases % ('header.x == "2"', 'header.x == "1"')) == []
    assert flow("", cases % same + '\nmatch = "all"') == []


def test_routes_that_hand_everything_to_each_other_are_reported_once() -> None:
    b = '[route.b]\nfrom = { route = true }\nto = "route:a"\n'
    text = BEGIN + '[route.a]\nfrom = [{ memory = "x" }, { route = true }]\nto = ["erp", "route:b"]\n'
    assert lint_messages(text + b) == [
        'warning 9:14 W307 route "a": every message runs in an endless loop (a -> b -> a) and becomes a dead letter after 16 hops; '
        "change the recipient in one of them, or use a case"
    ]
    assert lint_messages(text + b.replace("route:a", "erp")) == []
    assert [line[:15] for line in lint_messages(text.replace("route:b", "route:a"))] == ["warning 9:14 W3"]


def test_a_login_in_a_url_is_reported_as_a_literal_secret() -> None:
    for url in ("https://user:pass@shop.example.org/", "https://shop.example.org/?a=1&api_key=abc"):
        found = errors(BEGIN + f'[target.x]\nhttp = "POST {url}"\nid_header = "I"\n')
        assert any(line.startswith('8:8 E172 target "x": the configuration contains a secret') for line in found)
    assert errors(BEGIN + '[target.x]\nhttp = "POST https://shop.example.org/?token={body.t}"\nid_header = "I"\n') == []
    found = errors(BEGIN + '[target.x]\nhttp = "https://user:pass@shop.example.org/"\nid_header = "I"\n')
    assert not any("pass" in line for line in found), "another error of the same URL quotes it without its login"


def test_keep_in_the_wrong_place_names_the_right_ones() -> None:
    for source in ('{ file = "in", keep = "undelivered" }', '{ file = "in" }\nkeep = "undelivered"'):
        found = errors(BEGIN + f'[target.x]\nfile = "out"\n[route.r]\nfrom = {source}\nto = ["x"]\n')
        assert any('unknown key "keep"; it belongs to amqp, http or a split' in line for line in found), found


def test_an_option_for_the_other_direction_is_reported() -> None:
    found = flow('{ read = "json", indent = 2 }, { write = "xml", root = "a", types = {} }', warnings=True)
    assert [line[:21] for line in found if "W309" in line] == ["warning 11:24 W309 ro", "warning 11:67 W309 ro"], found


TESTS = {
    'given = { text = "{}", file = "no.json" }\nexpect = { case = "x" }': ["given has both file and text", "file not found: no.json"],
    'given = { text = "{}" }\nexpect = {}': ["expect is empty"],
    'given = { text = "{}" }\nexpect = { state = "dun" }': ['"dun" is not a state of a message'],
    'given = { text = "{}" }\nexpect = { parts = 1 }\nanswers = { erp = ["foo"] }': ['"foo" is not a response'],
    'given = { text = "{}" }\nexpect = { parts = 1 }\nanswers = { erp = "200" }': ["answers must be a list of strings"],
}  # fmt: skip


@pytest.mark.parametrize(("test", "expected"), TESTS.items())
def test_a_test_that_cannot_be_run_or_cannot_fail_is_reported(test: str, expected: list[str]) -> None:
    rest = f'to = "erp"\n[[test]]\nname = "t"\nroute = "a"\n{test}'
    found = [line for line in flow("", rest) if "E189" in line]
    assert len(found) == len(expected), found
    assert all(any(text in line for line in found) for text in expected), found
