"""A stylesheet never runs by the rules of another version without a word."""

import sys
from pathlib import Path

import pytest
from support.stylesheets import XSL, checked, config, module, sheet, transformed, value_of

from esb.plugin.extras import install_hint

SKUS = value_of("//Sku")
JOINED = '<xsl:value-of select="//Sku" separator=","/>'
SCRIPT = '<ms:script implements-prefix="cs" language="C#">public string Up(string a) { return a; }</ms:script>'
BIZTALK = 'xmlns:ms="urn:schemas-microsoft-com:xslt" xmlns:cs="http://schemas.microsoft.com/BizTalk/2003/userCSharp"'


@pytest.fixture
def without_saxon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "saxonche", None)


async def findings(folder: Path, text: str) -> list[str]:
    problems = await checked(folder, config(), {"maps/o.xsl": text})
    return [f"{problem.severity} {problem.code} {problem.message}; {problem.hint}" for problem in problems]


@pytest.mark.slow
@pytest.mark.parametrize("link", ["include", "import"])
async def test_the_version_of_an_included_file_counts(link: str) -> None:
    files = {"maps/part.xsl": module(f'<xsl:template name="n">{JOINED}</xsl:template>', "2.0")}
    top = f'<xsl:{link} href="part.xsl"/><xsl:output method="text"/>'
    text = sheet(f'{SKUS};<xsl:call-template name="n"/>', "1.0", top)
    assert await transformed(text, files=files) == b"A;A,B"


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", [f'<o xsl:version="2.0" {XSL}>{JOINED}</o>', sheet(f'<o xsl:version="2.0">{JOINED}</o>', "1.0")]
)
async def test_the_version_of_a_literal_element_counts(text: str) -> None:
    assert b"A,B" in await transformed(text)


@pytest.mark.slow
async def test_a_stylesheet_that_only_says_2_runs_by_those_rules(tmp_path: Path) -> None:
    text = sheet(SKUS, "2.0")
    assert await transformed(text) == b"A B"
    assert await findings(tmp_path, text) == []


@pytest.mark.usefixtures("without_saxon")
@pytest.mark.parametrize("body", [SKUS, JOINED, value_of("for $a in * return 1")])
async def test_without_the_extra_a_later_stylesheet_is_an_error(tmp_path: Path, body: str) -> None:
    [found] = await findings(tmp_path, sheet(body, "2.0"))
    assert found.startswith("error E204") and f"extra xslt; {install_hint('xslt')}" in found


async def test_a_version_after_3_is_refused(tmp_path: Path) -> None:
    [found] = await findings(tmp_path, sheet(SKUS, "4.0"))
    assert found.startswith("error E234") and "is XSLT 4.0" in found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "name"),
    [
        (sheet(JOINED, "1.0"), "separator of xsl:value-of"),
        (sheet("<o a=\"{upper-case('a')}\"/>", "1.0"), "upper-case()"),
        (sheet(value_of("cs:Up(.)"), "1.0", SCRIPT, BIZTALK), "cs:Up()"),
        (sheet("<j:run/>", "1.0", attributes='xmlns:j="xalan://org.example" extension-element-prefixes="j"'), "j:run"),
    ],
)
async def test_a_part_that_xslt_1_lacks_is_named(tmp_path: Path, text: str, name: str) -> None:
    [found] = await findings(tmp_path, text)
    assert found.startswith("error E420") and f"{name} in line 1 of o.xsl" in found


async def test_a_script_is_refused_in_xslt_2_too(tmp_path: Path) -> None:
    [found] = await findings(tmp_path, sheet(value_of("cs:Up(.)"), "2.0", SCRIPT, BIZTALK))
    assert found.startswith("error E234") and "Up" in found


@pytest.mark.slow
@pytest.mark.usefixtures("without_saxon")
@pytest.mark.parametrize(
    "text",
    [
        sheet(value_of("count(child::node()) div (2) or (contains(., 'upper-case(a)'))"), "1.0"),
        sheet('<o style="a{{color:rgb(1,2,3)}}" onclick="go()"/>', "1.0", '<xsl:output version="4.0" method="html"/>'),
        sheet(value_of("e:node-set(.)"), "1.0", attributes='xmlns:e="http://exslt.org/common"'),
        sheet(SKUS, "1.0", SCRIPT, BIZTALK),
        sheet(f"<xsl:if test=\"function-available('cs:Up')\">{value_of('cs:Up(.)')}</xsl:if>", "1.0", "", BIZTALK),
        sheet(
            value_of("my:one()"),
            "1.0",
            '<f:function name="my:one"><f:result select="1"/></f:function>',
            'xmlns:my="urn:my" xmlns:f="http://exslt.org/functions" extension-element-prefixes="f"',
        ),
    ],
)
async def test_sound_xslt_1_gets_no_warning_and_needs_no_extra(tmp_path: Path, text: str) -> None:
    assert await findings(tmp_path, text) == []


async def test_an_include_whose_version_cannot_be_read_is_refused(tmp_path: Path) -> None:
    text = sheet(SKUS, "1.0", '<xsl:include xml:base="parts/" href="part.xsl"/>')
    files = {"maps/o.xsl": text, "maps/parts/part.xsl": module("", "2.0")}
    [problem] = await checked(tmp_path, config(), files)
    assert (problem.code, "refers to part.xsl" in problem.message) == ("E234", True)
