"""The check of an expression reports every finding at once, with its place and a hint."""

import gc
import weakref

import pytest
from support.expression_scope import finding, findings

from esb.errors import ExpressionError
from esb.expressions import Environment, ExpressionProblems
from esb.expressions.program import compile_source

DATE_HINT = 'to write a date or a part of it, use formatDate(x, "%d.%m.%Y")'


@pytest.mark.parametrize(
    ("text", "code", "offset", "message", "hint"),
    [
        ("body.x = 3", "E220", 7, "a single = is not a comparison", "write =="),
        ("body.x === 3", "E220", 9, "a single = is not a comparison", "write =="),
        ("body.x and true", "E220", 7, '"and" is not an operator', "write &&"),
        ("body.x or true", "E220", 7, '"or" is not an operator', "write ||"),
        ("not body.x", "E220", 0, '"not" is not an operator', "write !"),
        ("body.x & true", "E220", 7, "a single &", "write &&"),
        ("body.x == 'abc", "E220", 10, "this string is not closed", "end it with another '"),
        ("body.x == “abc”", "E220", 10, "“ is no quote", "write \" or '"),
        ("body.x – 1", "E220", 7, "– is no minus", "write -"),
        ("body.x\u00a0== 1", "E220", 6, "an invisible character (U+00A0)", "pasted text can contain such characters: type a space instead"),
        ("body.x == 'a\\d'", "E220", 12, "\\d is no escape", "write \\\\d for a backslash, or a raw string: r'...'"),
        ("(1 + 2", "E220", 0, '"(" has no ")" after it', ""),
        ("[1, 2", "E220", 0, '"[" has no "]" after it', ""),
        ("body.a ? 1", "E220", 7, '"?" has no ":" after it', ""),
        ("1 +", "E220", 3, "the expression ends too early", ""),
        ("", "E220", 0, "the expression is empty", ""),
        ("1 2", "E220", 2, "2 is not expected here", ""),
        ("body.Order.@id == '1'", "E220", 11, "@id cannot follow a dot", 'write ["@id"] for the field'),
        ("body.soap:Body", "E220", 9, '":" is not expected here', 'a field with a colon is written ["ns:Name"]'),
        ("now > 30s", "E220", 8, "30s is not a number", 'write "30s" for a string, or duration("30s") for a duration'),
        ("body.x == 9223372036854775808", "E220", 10, "an integer over 64 bit", 'write decimal("9223372036854775808")'),
        ("body.Größe == 1", "E220", 7, "'ö' cannot be part of a name here", 'write ["Größe"] for a field'),
        ("body.l.map(x => x.a)", "E220", 13, "there is no =>", "write list.map(x, x.field)"),
        ("if(body.a, 1, 2)", "E220", 0, '"if" is a reserved word', "write condition ? this : that"),
        ("1 if body.a else 2", "E220", 2, '"if" is not an operator', "write condition ? this : that"),
        ("body.x like 'a%'", "E220", 7, '"like" is not an operator', 'write body.x.startsWith("a"), or contains, endsWith, matches'),
        ("body.x in ('A', 'B')", "E220", 14, '"," is not expected here', 'a list needs square brackets: ["A", "B"]'),
        ("body.x in (1, 2)", "E220", 12, '"," is not expected here', 'a list needs square brackets: ["A", "B"]'),
        ("body.x > 10,5", "E220", 11, '"," is not expected here', "a fraction is written 10.5"),
        ("message.body.x == 1", "E221", 0, 'message has no "body", only id, route, accepted', "write body"),
        ("message.ids == 'a'", "E221", 0, 'message has no "ids", only id, route, accepted', 'did you mean "id"?'),
        ("message.total > 1", "E221", 0, 'message has no "total", only id, route, accepted', "a field of the body is body.total"),
        ("{body.x}", "E220", 0, "this expression must not be in braces", "remove them, because {...} only inserts a value into a string"),
        ("for == 1", "E220", 0, '"for" is a reserved word', ""),
        ("a.b{c: 1}", "E220", 0, "esb does not support typed messages, such as Name{field: 1}", "write a map: {...}"),
        ("Body.x == 1", "E221", 0, 'there is no variable "Body"', 'did you mean "body"?'),
        ("header.x == EU", "E221", 12, 'there is no variable "EU"', 'write "EU" for a string, or body.EU for a field'),
        ("body.x == None", "E221", 10, 'there is no variable "None"', "write null"),
        ("body.x == True", "E221", 10, 'there is no variable "True"', "write true"),
        ("body.Ship-To.Name == 'x'", "E221", 0, "a - in a name is read as minus", 'write body["Ship-To"].Name'),
        ("header.x-my-channel == 'x'", "E221", 0, "a - in a name is read as minus", 'write header["x-my-channel"]'),
        ("len(body.x) == 1", "E222", 0, 'there is no function "len"', "write length(text)"),
        ("body.x.toLowerCase() == 'a'", "E222", 0, 'there is no function "toLowerCase"', "write text.lowerAscii()"),
        ("body.x.startswith('a')", "E222", 0, 'there is no function "startswith"', 'did you mean "startsWith"?'),
        ("size(body.x, 1) == 1", "E223", 0, "size() takes 1 argument", "write size(x)"),
        ("date('2026-02-01')", "E223", 0, "date() takes 2 to 4 arguments", 'add the format: date(x, "%Y-%m-%d") reads "2026-02-01"'),
        ("body.x.substring() == ''", "E223", 0, "substring() takes 1 to 2 arguments", "write text.substring(start, end)"),
        ("math.greatest() == 1", "E223", 0, "math.greatest() takes 1 or more arguments", "write math.greatest(a, b, ...)"),
        ("body.x.map(y)", "E223", 7, "map is not written like this", "write list.map(x, x.field)"),
        ("body.x.all(1, true)", "E223", 7, "all is not written like this", "write list.all(x, x > 0)"),
        ("has(body)", "E223", 0, "has is not written like this", "write has(body.note)"),
        ("1 == '1'", "E224", 0, "an integer == a string does not go together", ""),
        ("string(header.count) > 5", "E224", 0, "a string > an integer does not go together", "write int(string(header.count))"),
        ("'n' + size(body.x)", "E224", 0, "a string + an integer does not go together", "write string(size(body.x))"),
        ("'a' in header.x", "E224", 0, "a string in a string does not go together", "write header.x.contains('a')"),
        ("size(body.x) && true", "E224", 0, "&& takes true or false, and size(body.x) is an integer", ""),
        ("'a' ? 1 : 2", "E224", 0, "? : takes true or false, and 'a' is a string", ""),
        ("!size(body.x)", "E224", 0, "! of an integer", ""),
        ("-'a'", "E224", 0, "- of a string", ""),
        ("'abc'.field", "E224", 0, "'abc' is a string: it has no fields", ""),
        ("now.year", "E224", 0, "now is a timestamp: it has no fields", DATE_HINT),
        ("format(now, '%Y')", "E224", 7, "format() takes a string, and now is a timestamp", DATE_HINT),
        ("size(1)", "E224", 5, "size() takes a string, bytes, a list or a map, and 1 is an integer", ""),
        ("header.x.map(c, c)", "E224", 0, "map goes over a list or a map, and header.x is a string", ""),
        ("[1].filter(x, 'a')", "E224", 14, "filter asks for true or false, and 'a' is not", ""),
        ("{1.5: 'x'}", "E224", 1, "a key must be a string, an integer, true or false, not a double", ""),
        ("[?1]", "E224", 2, "? takes an optional, and 1 is an integer", ""),
        ("body.x.matches('a(')", "E227", 15, '"a(" is no regular expression (RE2): missing )', ""),
        ("decimal('12 kg') > 1", "E227", 8, '"12 kg" is not a number', ""),
        ("now.getHours('Mars')", "E227", 13, '"Mars" is not a time zone. Write for example Europe/Berlin or +02:00', ""),
    ],
)  # fmt: skip
def test_a_finding_has_its_place_and_says_what_would_be_right(
    text: str, code: str, offset: int, message: str, hint: str
) -> None:
    found = finding(text)
    assert (found.code, found.offset, found.message, found.hint) == (code, offset, message, hint)


def test_all_findings_of_a_text_come_at_once_in_its_order() -> None:
    found = findings("Body.a == 1 && len(body.b) > 2 || body.c.matches('(') && size(body.d) == 'x'")
    assert [(item.code, item.offset) for item in found] == [("E221", 0), ("E222", 15), ("E227", 49), ("E224", 57)]


def test_the_length_of_a_finding_covers_the_part_it_is_about() -> None:
    text = "body.a == EU"
    found = finding(text)
    assert text[found.offset : found.offset + found.length] == "EU"


def test_a_valid_expression_has_no_findings() -> None:
    assert findings("body.anything.goes == 1 && header['x'] == body.y") == ()


def test_the_error_says_the_first_finding() -> None:
    with pytest.raises(
        ExpressionProblems, match=r"a single = is not a comparison \(at character 8 of body\.x = 3\)\. Hint: write =="
    ):
        Environment().compile("body.x = 3")


def test_only_the_variables_of_the_moment_are_known() -> None:
    answer = Environment(variables=frozenset({"status", "reply"}))
    assert answer.compile("status in [200, 409]").evaluate({"status": 409}) is True
    with pytest.raises(ExpressionProblems, match='no variable "body"'):
        answer.compile("body.x == 1")


def test_a_macros_variable_is_known_inside_it_and_hides_others() -> None:
    assert findings("body.lines.exists(now, now == 1)") == ()
    assert finding("body.lines.exists(l, l.x == 1) && l.x == 1").offset == 34


def test_comments_and_line_ends_count_in_offsets() -> None:
    assert finding("body.a == 1 // the first\n  && Body.b == 2").offset == 30


def test_a_precompiled_expression_is_not_compiled_at_its_first_evaluation() -> None:
    environment = Environment()
    texts = ["body.first == 1 && body.then > 2", "body.first in [3, 4]"]
    environment.precompile([*texts, "body.wrong +"])
    cases, map_field = environment.compile_cases([*texts, None]), environment.compile("body.first + 5")
    template = environment.compile_template("{body.first + 6} of {body.then}")
    environment.prepare()
    before = compile_source.cache_info()
    scope = {"body": {"first": 3, "then": 7}}
    assert (cases.choose(scope).cases, map_field.evaluate(scope), template.fill(scope)) == ((1,), 8, "9 of 7")
    assert compile_source.cache_info() == before


def test_a_program_is_freed_without_the_garbage_collector_also_after_a_failure() -> None:
    program = Environment().compile("body.first + 1")
    with pytest.raises(ExpressionError, match="is not a number"):
        program.evaluate({"body": {"first": "x"}})
    kept = weakref.ref(program.prepare())
    gc.disable()
    try:
        del program
        assert kept() is None
    finally:
        gc.enable()
