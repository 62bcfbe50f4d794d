"""Usual mistakes in TOML are reported at their place, with the right form."""

import pytest
from support.small_configs import BEGIN, lint_messages

from esb.config.toml.syntax import decode, parse
from esb.errors import ConfigError

SLIPS = {
    'name: "x"': ("1:5", "with an equals sign"),
    "[bus]\nname : x\n": ("2:6", "with an equals sign"),
    "durable = yes": ("1:11", "write true or false"),
    "x = { a = True }": ("1:11", "write true or false"),
    "a = null": ("1:5", "TOML has no null"),
    "timeout = 30s": ("1:13", 'quote a value with its unit: "30s"'),
    "x = { timeout = 1h30m, b = 1 }": ("1:18", "quote a value with its unit"),
    "limit = 50/s": ("1:11", "quote a value with its unit"),
    "sizes = [5MB]": ("1:11", "quote a value with its unit"),
    "jitter = 5%": ("1:11", "quote a value with its unit"),
    'a = { @id = "x" }': ("1:7", 'quote a name with @ in it: "@id"'),
    "a = @id": ("1:5", 'quote a name with @ in it: "@id"'),
    "soap:Body = 1": ("1:5", 'quote a name with a colon in it: "soap:Body"'),
    "a = { soap:Body = 1 }": ("1:11", 'quote a name with a colon in it: "soap:Body"'),
    'a = "\\d+"': ("1:8", "use single quotes, '\\d'"),
    'p = "C:\\in"': ("1:10", "use single quotes"),
    'p = "C:\\Users\\x"': ("1:10", "use single quotes"),
    "r = 'customer's order'": ("1:15", "an apostrophe ends a string in single quotes"),
    "a = { r = 'customer's order', b = 1 }": ("1:21", "an apostrophe ends a string in single quotes"),
    'when = "x == "EU""': ("1:15", "put a string with quotes in it in single quotes"),
    'once = "{body.Order["@id"]}"': ("1:22", "put a string with quotes in it in single quotes"),
    'cases = [\n  { name = "a", to = ["x"] }\n  { name = "b", to = ["y"] },\n]': ("3:3", "a comma is missing between two items"),
    'to = ["a" "b"]': ("1:11", "a comma is missing between two values"),
    "a = { b = 1 c = 2 }": ("1:13", "a comma is missing before this key"),
    'from = { http = "POST /a"\ndo = []\n': ("2:1", "the { of line 1 has no }"),
    "a = {\n  b = { c = 1\n  d = 2\n}": ("3:3", "the { of line 2 has no }"),
    "a = {\n b = 1\n c = 2 }": ("3:2", "a comma is missing before this key"),
    "x = erp": ("1:5", "put quotes around a string"),
    "to = [erp]": ("1:7", "put quotes around a string"),
    "from = { file = /data/in }": ("1:17", "put quotes around a string"),
    "do = [{ keep = body.x == 1 }]": ("1:16", "put an expression in single quotes"),
    "x = “a”": ("1:5", "typographic quotes"),
    "x\u00a0= 1": ("1:2", "invisible characters"),
    "x = 1\u200b\n": ("1:6", "invisible characters"),
    "```toml\nx = 1\n```\n": ("1:1", "copied from"),
    "x = 1\ry = 2\r": ("1:6", "CR only"),
    'x = "a",': ("1:8", "no comma or semicolon ends a line"),
    'x = "a";': ("1:8", "no comma or semicolon ends a line"),
    "x =": ("1:4", "the value is missing"),
    "x = [1,\n2\n[route.b]\n": ("3:1", "the [ of line 1 has no ]"),
    "x = { a = 1\n[route.b]\n": ("2:1", "the { of line 1 has no }"),
    'a = 1\nx = """abc\n': ("2:1", "it begins here and is not closed"),
    "// hello\n": ("1:1", "a comment begins with #"),
    'a = "x" // c': ("1:9", "a comment begins with #"),
    "a = 1\n<<<<<<< HEAD\n": ("2:1", "a merge conflict was left here"),
    'owner = "you@example.org\nx = "1"\n': ("1:9", 'the closing " is missing'),
    "x = 'a'\nowner = 'you@example.org\n": ("2:9", "the closing ' is missing"),
    'x = "a"\nowner = "you@example.org': ("2:9", 'the closing " is missing'),
    'a = [\n"x", # it\'s\n"y]\n': ("3:1", 'the closing " is missing'),
    'a = { b = "x }\nc = 1\n': ("1:11", 'the closing " is missing'),
    'p = "C:\\temp\\"\nc = 1\n': ("1:5", "use single quotes"),
    "[route.orders\nx = 1": ("1:14", "the header has no ]"),
    "[route.my route]\n": ("1:11", "a name is made of a-z 0-9 _ -"),
}  # fmt: skip


@pytest.mark.parametrize(("text", "expected"), SLIPS.items(), ids=[text[:30] for text in SLIPS])
def test_a_mistake_is_reported_at_its_place_with_what_would_be_right(text: str, expected: tuple[str, str]) -> None:
    with pytest.raises(ConfigError) as raised:
        parse(text, "routes.toml")
    (problem,) = raised.value.problems
    assert (problem.code, f"{problem.line}:{problem.column}") == ("E101", expected[0])
    assert expected[1] in problem.hint


TWICE = {
    "[route.a]\nx = 1\n[route.b]\n[route.a]\nx = 2": ("4:1", "the section [route.a] is defined twice", "1:8"),
    "[a]\nx = 1\ny = 2\nx = 3": ("4:1", 'the key "x" is defined twice', "2:1"),
    "[[c]]\nx = 1\n[[c]]\nx = 1\nx = 2": ("5:1", 'the key "x" is defined twice', "4:1"),
    "[[c]]\n[c.d]\nx = 1\n[c.d]": ("4:1", "the section [c.d] is defined twice", "2:4"),
    "a.b = 1\na = 2\n": ("2:1", 'the key "a" is defined twice', "1:1"),
    "a = { b = 1, c = 2, b = 3 }": ("1:21", 'the key "b" is defined twice', "1:7"),
    "[x]\na = { b = 1 }\n[x.a]\nc = 1": ("3:1", "the section [x.a] is defined twice", "2:1"),
}


@pytest.mark.parametrize(("text", "expected"), TWICE.items())
def test_what_is_defined_twice_is_reported_with_both_places(text: str, expected: tuple[str, str, str]) -> None:
    with pytest.raises(ConfigError) as raised:
        parse(text, "routes.toml")
    (problem,) = raised.value.problems
    assert (f"{problem.line}:{problem.column}", problem.message) == expected[:2]
    assert f"the first one is at {expected[2]}:" in problem.hint


def test_bytes_that_are_no_utf8_are_reported_with_line_and_column() -> None:
    with pytest.raises(ConfigError) as raised:
        decode(b'a = 1\nb = "\xff"\n', "routes.toml")
    (problem,) = raised.value.problems
    assert (problem.code, problem.line, problem.column) == ("E102", 2, 6)


def test_a_configuration_saved_as_utf16_is_reported_as_such() -> None:
    with pytest.raises(ConfigError, match="not UTF-8 but UTF-16"):
        decode("a = 1\n".encode("utf-16"), "routes.toml")


def test_a_byte_order_mark_is_tolerated() -> None:
    text = BEGIN + '[route.orders]\nfrom = { http = "POST /orders" }\nto = ["erp"]\n'
    assert lint_messages("\ufeff" + text) == []


def test_a_very_deep_configuration_is_refused_and_does_not_crash() -> None:
    with pytest.raises(ConfigError):
        parse("a = " + "[" * 5000 + "]" * 5000, "routes.toml")


def test_a_windows_path_that_became_a_tab_is_reported() -> None:
    text = BEGIN + '[route.orders]\nfrom = { http = "POST /orders" }\nabout = "C:\\temp"\nto = ["erp"]\n'
    assert [line[:17] for line in lint_messages(text)] == ["warning 9:9 W303 "]


LANDED = {
    '[route.a]\nfrom = { http = "POST /a" }\n[route.a.retain]\nbody = "7d"\nto = "erp"\n': (
        '11:1 E110 route "a": unknown key "to"; here it is a key of [route.a.retain]. Move it to [route.a], above that header'
    ),
    '[route.a]\nfrom = { http = "POST /a" }\n[[route.a.cases]]\notherwise = true\nto = "erp"\nunmatched = "dead"\n': (
        '12:1 E110 route "a": unknown key "unmatched"; here it is a key of [[route.a.cases]]. Move it to [route.a], '
        "above that header"
    ),
    '[bus]\nowner = "x@example.org"\n': '8:1 E110 unknown key "owner"; it belongs to [defaults]',
    '[route.a]\nreply = "200 after delivered"\n': (
        '8:1 E110 route "a": unknown key "reply"; it belongs to a source: from = { ..., reply = ... }'
    ),
    '[route.a]\nid_header = "X-Id"\n': ('8:1 E110 route "a": unknown key "id_header"; it belongs to a [target.NAME]'),
    '[bus.outbox]\nrows = 5\ndata = "x"\n': (
        '9:1 E110 unknown key "data"; here it is a key of [bus.outbox]. Move it to [bus], above that header'
    ),
    '[bus]\ninclude = ["x.toml"]\n': (
        '8:1 E110 unknown key "include"; here it is a key of [bus]. Move it to the top of the file, above that header'
    ),
}


@pytest.mark.parametrize(("text", "expected"), LANDED.items())
def test_a_key_in_the_wrong_section_gets_a_hint_where_it_belongs(text: str, expected: str) -> None:
    assert expected in lint_messages(BEGIN + text)


SAID = {
    '[target.a]\nfile = "a"\nretry = 5\n': '"retry" must be a string; write retry = "NAME", and its settings in [retry.NAME]',
    '[target.a]\nfile = "a"\nauth = { bearer = "x" }\n': 'write auth = "NAME", and its settings in [auth.NAME]',
    '[target.a]\npulsar = "host"\n': 'For another kind, write a plugin: esb plugin new pulsar --kind target',
    '[route.a]\nfrom = { schedule = "0 6 * * *" }\nto = "erp"\n': 'no source named "schedule"; write timer = ...',
    '[route.a]\nfrom = { file = "in" }\nto = "a"\n': 'no target named "a"; that is a route: write "route:a"',
    '[topic."a.b"]\n[route.a]\nfrom = { file = "in" }\nto = "a.b"\n': 'that is a topic: write "topic:a.b"',
    '[route.a]\nfrom = { file = "in/*.csv" }\nto = "erp"\n': 'write file = "in", match = "*.csv"',
}  # fmt: skip


@pytest.mark.parametrize(("text", "expected"), SAID.items())
def test_a_syntax_error_suggests_what_was_meant(text: str, expected: str) -> None:
    assert any(expected in line for line in lint_messages(BEGIN + text)), lint_messages(BEGIN + text)
