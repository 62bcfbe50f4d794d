"""Schematron as a contract: its source in both bindings, and its compiled form."""

import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.stylesheets import XSL, checked, config, outcome, sheet, write_files

from esb.cli.authoring.contracts import contracts
from esb.config.contracts.folder import ContractFolder
from esb.errors import OptionError, Problem
from esb.message.message import Headers, Message
from esb.testing.harness import open_harness

SCH = 'xmlns="http://purl.oclc.org/dsdl/schematron"'
SVRL = 'xmlns:svrl="http://purl.oclc.org/dsdl/svrl"'
ORDER = '<Order>\n<Line n="1"><Qty>1</Qty></Line>\n<Note/><Line n="x"><Qty>0</Qty></Line></Order>'
POSITIVE = (
    '<assert id="Q-1" test="Qty > 0">Line <value-of select="@n"/> of <name path=".."/> is <emph>empty</emph>.</assert>'
)
Check = Callable[..., list[Problem]]


def schema(content: str, binding: str = "xslt2", attributes: str = "") -> str:
    return f'<schema {SCH} {XSL} queryBinding="{binding}" {attributes}>{content}</schema>'


def pattern(assertions: str = POSITIVE, context: str = "Line", attributes: str = "") -> str:
    return f'<pattern {attributes}><rule context="{context}">{assertions}</rule></pattern>'


def problems_of(folder: Path, files: dict[str, str], body: str = ORDER) -> list[Problem]:
    write_files(folder / "contracts", files)
    data = body.encode()
    message = Message(uid="", route="", accepted_at=0.0, body=data, raw=data, headers=Headers())
    return ContractFolder(folder / "contracts").get("a@1").check(message)


@pytest.fixture(params=["xslt", "xslt2"])
def check(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Check:
    """Checks a body by the content of a schema. The first binding has to do without Saxon."""
    if request.param == "xslt":
        monkeypatch.setitem(sys.modules, "saxonche", None)

    def run(content: str, body: str = ORDER, files: dict[str, str] = {}, attributes: str = "") -> list[Problem]:  # noqa: B006
        return problems_of(tmp_path, {"a@1.sch": schema(content, request.param, attributes), **files}, body)

    return run


def texts(problems: list[Problem]) -> list[str]:
    return [problem.message for problem in problems]


def test_a_failed_assertion_has_its_id_text_path_and_line(check: Check) -> None:
    assert check(pattern()) == [Problem("M430", "[Q-1] Line x of Order is empty.", place="body.Order.Line[1]", line=3)]
    assert check(pattern(), "<Order/>") == []


def test_a_successful_report_is_a_problem_too(check: Check) -> None:
    assert texts(check(pattern('<report test="Qty = 0"/>'))) == ["breaks the rule Qty = 0"]


def test_a_rule_applies_to_an_attribute_and_to_the_document(check: Check) -> None:
    found = check(
        pattern("<assert test=\". != 'x'\">a</assert>", "@n") + pattern('<assert test="Bill">b</assert>', "/")
    )
    assert [problem.place for problem in found] == ['body.Order.Line[1]["@n"]', "body"]


def test_only_the_first_matching_rule_of_each_pattern_applies(check: Check) -> None:
    rules = "".join(
        f'<rule context="{at}"><report test="1">{at}</report></rule>' for at in ("Line", "Line[@n]", "Note")
    )
    assert texts(check(f"<pattern>{rules}</pattern>{pattern()}"))[:3] == ["Line", "Note", "Line"]


def test_each_finding_has_its_own_severity_and_errors_come_first(check: Check) -> None:
    levels = ('flag="warning"', 'flag="fatal"', 'role="CAUTION"', 'role="info"', 'flag="uses-version-2"', "")
    assertions = "".join(f'<assert test="false()" {level}>{at}</assert>' for at, level in enumerate(levels))
    found = [(problem.message, problem.severity) for problem in check(pattern(assertions, "Note"))]
    assert found == [("1", "error"), ("4", "error"), ("5", "error"), ("0", "warn"), ("2", "warn"), ("3", "note")]


def test_an_assertion_without_a_role_has_that_of_its_rule(check: Check) -> None:
    rule = '<rule context="Note" role="warn"><report test="1"/><report test="1" role="error"/></rule>'
    assert [problem.severity for problem in check(f"<pattern>{rule}</pattern>")] == ["error", "warn"]


def test_an_abstract_pattern_takes_parameters_whose_names_begin_alike(check: Check) -> None:
    abstract = pattern('<assert test="$line_qty > 0">zero</assert>', "$line", 'abstract="true" id="p"')
    instance = '<pattern is-a="p"><param name="line " value="Line"/><param name="line_qty" value="Qty"/></pattern>'
    assert texts(check(abstract + instance)) == ["zero"]


def test_an_abstract_rule_keeps_its_diagnostics(check: Check) -> None:
    rules = '<rule abstract="true" id="r"><assert test="Qty > 0" diagnostics="d">zero</assert></rule>'
    rules += '<rule context="Line"><extends rule="r"/></rule>'
    diagnostics = '<diagnostics><diagnostic id="d">in <value-of select="@n"/></diagnostic></diagnostics>'
    assert texts(check(f"<pattern>{rules}</pattern>{diagnostics}")) == ["zero in x"]


def test_each_pattern_has_its_own_variables(check: Check) -> None:
    rule = (
        '<rule context="Note"><let name="r" value="$p + $s"/><report test="1"><value-of select="$r"/></report></rule>'
    )
    patterns = "".join(f'<pattern><let name="p" value="{value}"/>{rule}</pattern>' for value in (10, 20))
    assert texts(check(f'<let name="s" value="count(Order/Line)"/>{patterns}')) == ["12", "22"]


def test_includes_are_relative_to_their_file_and_may_bring_the_default_phase(check: Check) -> None:
    files = {
        "parts/phase.sch": f'<phase {SCH} id="short"><active pattern="on"/></phase>',
        "parts/pattern.sch": f'<pattern {SCH} id="on"><include href="rule.sch"/></pattern>',
        "parts/rule.sch": f'<rule {SCH} context="Line">{POSITIVE}</rule>',
    }
    content = '<include href="parts/phase.sch"/><include href="parts/pattern.sch"/>' + pattern('<report test="1"/>')
    assert len(check(content, files=files, attributes='defaultPhase="short"')) == 1


def test_rules_read_a_code_list_of_the_folder_and_no_other_file(check: Check, tmp_path: Path) -> None:
    files = {"codes.xml": "<codes><c>1</c></codes>"}
    assert len(check(pattern("<assert test=\"@n = document('codes.xml')//c\"/>"), files=files)) == 1
    (tmp_path / "other.xml").write_text("<c>hidden</c>")
    [found] = check(
        pattern('<report test="1"><value-of select="document(string(.))"/></report>', "a"),
        f"<a>{tmp_path}/other.xml</a>",
    )
    assert found.code == "M432" and "hidden" not in found.message
    with pytest.raises(OptionError, match="which is not in contracts/"):
        check(pattern("<assert test=\"document('../other.xml')\"/>"))


def test_a_document_of_another_kind_does_not_pass_because_no_rule_applies(check: Check) -> None:
    content = '<ns prefix="o" uri="urn:order"/>' + pattern('<assert test="o:Qty"/>', "o:Line")
    assert [[problem.code for problem in check(content, body)] for body in (ORDER, '<Order xmlns="urn:order"/>')] == [
        ["M431"],
        [],
    ]


def test_the_value_of_a_secret_field_is_hidden(check: Check) -> None:
    content = pattern('<report test="1">not <value-of select="."/></report>', "IBAN")
    assert texts(check(content, "<a><IBAN>DE02</IBAN></a>")) == ["not ***"]


@pytest.mark.soak(ci_step=3)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "text"),
    [
        ("<pattern/>", "it has no rule"),
        (pattern("<assert/>"), "assert in line 1 lacks test"),
        (pattern('<assert test="1 +"/>'), "not Schematron that can be used"),
        ('<include href="../routes.toml"/>', "which is not in contracts/"),
        ('<include href="a@1.sch"/>', "refers to itself"),
        ('<pattern is-a="none"/>', 'there is no pattern with the id "none"'),
        (pattern(attributes='documents="@href"'), "is not supported"),
    ],
)
def test_a_wrong_schema_is_refused(check: Check, content: str, text: str) -> None:
    with pytest.raises(OptionError, match=text):
        check(content)


def test_the_second_binding_has_functions_and_variables_in_contexts(tmp_path: Path) -> None:
    content = '<ns prefix="u" uri="utils"/><xsl:function name="u:is-number"><xsl:param name="a"/>'
    content += """<xsl:sequence select="$a castable as xs:integer"/></xsl:function><pattern><let name="kind" value="'Line'"/>"""
    content += '<rule context="*[name() = $kind]"><assert test="u:is-number(@n)">no number</assert></rule></pattern>'
    assert texts(problems_of(tmp_path, {"a@1.sch": schema(content)})) == ["no number"]


def test_a_rule_that_fails_on_a_message_refuses_it_with_the_line_of_the_rule(tmp_path: Path) -> None:
    [found] = problems_of(tmp_path, {"a@1.sch": schema(pattern('\n\n<assert test="normalize-space(Line)"/>', "Order"))})
    assert (found.code, found.severity) == ("M432", "error") and "(line 3 of a@1.sch)" in found.message


def test_xpath_2_needs_its_binding_and_the_extra(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    content = pattern('<assert test="exists(Qty)"/>')
    with pytest.raises(OptionError, match='exists.* For XPath 2.0 write queryBinding="xslt2"'):
        problems_of(tmp_path, {"a@1.sch": schema(content, "xslt")})
    monkeypatch.setitem(sys.modules, "saxonche", None)
    with pytest.raises(OptionError, match="E204 .*pip install 'saxonche>="):
        problems_of(tmp_path, {"a@1.sch": schema(content)})


@pytest.mark.parametrize("version", ["1.0", "2.0"])
@pytest.mark.parametrize(
    "location",
    [
        "/*:Order[namespace-uri()='http://example.org/o'][1]/*:Line[namespace-uri()='http://example.org/o'][2]",
        "/*[local-name()='Order' and namespace-uri()='http://example.org/o']/*[local-name()='Line' and namespace-uri()='http://example.org/o'][2]",
        "/Q{{http://example.org/o}}Order[1]/Q{{http://example.org/o}}Line[2]",
        "/o:Order/o:Line[2]",
    ],
)
def test_a_compiled_form_may_write_its_locations_in_any_usual_way(tmp_path: Path, location: str, version: str) -> None:
    failed = f'<svrl:failed-assert id="R" location="{location}"><svrl:text>[R]-wrong</svrl:text></svrl:failed-assert>'
    rules = sheet(f"<svrl:schematron-output>{failed}</svrl:schematron-output>", version, "", SVRL)
    body = ORDER.replace("<Order>", '<Order xmlns="http://example.org/o">')
    assert problems_of(tmp_path, {"a@1.xslt": rules}, body) == [
        Problem("M430", "[R]-wrong", place="body.Order.Line[1]", line=3)
    ]


def test_a_stylesheet_that_maps_is_no_contract(tmp_path: Path) -> None:
    with pytest.raises(OptionError, match="writes no report"):
        problems_of(tmp_path, {"a@1.xsl": sheet("<a/>")})
    assert ContractFolder(tmp_path / "contracts").names() == []


RULES = {"contracts/a@1.sch": schema(pattern(POSITIVE + '<report test="Qty > 9" flag="warning">many</report>'))}


@pytest.mark.slow
@pytest.mark.parametrize(
    "routes",
    [config('{ check = "a@1" }'), config('{ read = "xml" }, { check = "a@1" }'), config("", target='accepts = "a@1"')],
)
async def test_an_error_stops_a_message_and_a_warning_does_not(routes: str, tmp_path: Path) -> None:
    assert await checked(tmp_path, routes, RULES) == []
    async with open_harness(routes, files=RULES) as bus:
        assert "body.Order.Line[1]: [Q-1] Line x" in await outcome(bus, ORDER)
        assert await outcome(bus, "<Line><Qty>10</Qty></Line>") == b"<Line><Qty>10</Qty></Line>"


async def test_esb_check_tries_the_samples_and_names_rules_that_another_file_hides(tmp_path: Path) -> None:
    routes, samples = config('{ check = "a@1" }'), {"contracts/a@1.samples/good-order.xml": ORDER}
    assert [problem.code for problem in await checked(tmp_path / "one", routes, RULES | samples)] == ["E373"]
    xsd = {"contracts/a@1.xsd": '<schema xmlns="http://www.w3.org/2001/XMLSchema"><element name="a"/></schema>'}
    assert [problem.code for problem in await checked(tmp_path / "two", routes, RULES | xsd)] == ["W424"]


def test_esb_contracts_lists_rules_and_does_not_call_two_versions_equal(tmp_path: Path) -> None:
    write_files(tmp_path, {**RULES, "contracts/a@2.sch": schema(pattern()), "routes.toml": config("")})
    file = ["-f", str(tmp_path / "routes.toml")]
    assert "1, 2" in CliRunner().invoke(contracts, ["list", *file]).output
    assert "cannot be compared" in CliRunner().invoke(contracts, ["diff", "a@1", "a@2", *file]).output
