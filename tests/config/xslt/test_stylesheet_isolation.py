"""A stylesheet in XSLT 2.0 or 3.0 reaches no file, no address and no variable of the environment."""

import select
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.stylesheets import XSL, module, sheet, transformed, value_of

from esb.errors import ConfigError

MARK = "not-for-stylesheets"
OWN_SETTINGS = (
    "'vendor-options': map{QName('http://saxon.sf.net/', 'configuration'): parse-xml('&lt;configuration "
    "xmlns=&quot;http://saxon.sf.net/ns/configuration&quot; edition=&quot;HE&quot;/>')}"
)
INNER = '<xsl:variable name="inner"><x:stylesheet version="3.0"><x:template match="/">{}</x:template></x:stylesheet></xsl:variable>'
ALIAS = '<xsl:namespace-alias stylesheet-prefix="x" result-prefix="xsl"/>'
READS = {
    "doc": value_of("doc('URI/a.xml')"),
    "document": value_of("document('URI/a.xml')"),
    "unparsed-text": value_of("unparsed-text('URI/a.xml')"),
    "unparsed-text-lines": value_of("unparsed-text-lines('URI/a.xml')"),
    "json-doc": value_of("json-doc('URI/a.json')"),
    "collection": value_of("collection('URI/')"),
    "uri-collection": value_of("uri-collection('URI/')"),
    "source-document": f'<xsl:source-document href="URI/a.xml">{value_of(".")}</xsl:source-document>',
    "evaluate": "<xsl:evaluate xpath=\"'doc(''URI/a.xml'')'\"/>",
    "parse-xml": value_of(
        "parse-xml('&lt;!DOCTYPE a [&lt;!ENTITY e SYSTEM &quot;URI/a.json&quot;>]>&lt;a>&amp;e;&lt;/a>')"
    ),
    "transform": value_of("transform(map{'stylesheet-location': 'URI/a.xsl', 'source-node': .})?output"),
    "transform with its own settings": INNER.format("<x:value-of select=\"doc('URI/a.xml')\"/>")
    + value_of(f"transform(map{{'stylesheet-text': serialize($inner), 'source-node': ., {OWN_SETTINGS}}})?output"),
    "result-document": '<xsl:result-document href="URI/new/a.xml"><a/></xsl:result-document>',
}


@pytest.fixture(params=["file", "http"])
def outside(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """The address of a folder or of a listener. Afterwards the folder is unchanged, and nothing has connected."""
    files = {"a.xml": f"<a>{MARK}</a>", "a.json": f'"{MARK}"', "a.xsl": sheet(MARK), "a.dtd": f'<!ENTITY e "{MARK}">'}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield tmp_path.as_uri() if request.param == "file" else f"http://127.0.0.1:{listener.getsockname()[1]}"
        assert select.select([listener], [], [], 0)[0] == []
    assert {path.name for path in tmp_path.iterdir()} == files.keys()


async def refusal(text: str, body: str = "<a/>") -> str:
    try:
        reason = await transformed(text, body)
    except ConfigError as error:
        reason = str(error)
    assert isinstance(reason, str)
    assert MARK not in reason
    assert "XPST0003" not in reason, "the test's own expression is wrong"
    return reason


@pytest.mark.soak(ci_step=4)
@pytest.mark.slow
@pytest.mark.parametrize("way", READS)
async def test_a_file_or_an_address_is_an_error(way: str, outside: str) -> None:
    reason = await refusal(sheet(READS[way].replace("URI", outside), top=ALIAS, attributes='xmlns:x="urn:alias"'))
    assert any(word in reason for word in ("prohibited", "disallowed", "disabled", "I/O error", "xsl:evaluate"))


@pytest.mark.slow
async def test_it_cannot_be_found_out_whether_a_file_exists(outside: str) -> None:
    text = sheet(value_of(f"doc-available('{outside}/a.xml'), unparsed-text-available('{outside}/a.xml')"))
    assert await transformed(text) == b"false false"


@pytest.mark.soak(ci_step=2)
@pytest.mark.slow
@pytest.mark.parametrize(
    "top",
    [
        '<xsl:include href="URI/a.xsl"/>',
        '<xsl:import href="URI/a.xsl"/>',
        "<xsl:include _href=\"{'URI/a.xsl'}\"/>",
        '<xsl:variable name="v" static="yes" select="doc(\'URI/a.xml\')"/>',
        '<xsl:output parameter-document="URI/a.xml"/>',
    ],
)
async def test_compiling_reads_nothing_outside(top: str, outside: str) -> None:
    await refusal(sheet("x", top=top.replace("URI", outside)))


@pytest.mark.slow
async def test_a_stylesheet_has_its_own_entities_and_no_external_ones(outside: str) -> None:
    assert await transformed(f'<!DOCTYPE s SYSTEM "{outside}/a.dtd" [<!ENTITY own "x">]>' + sheet("&own;")) == b"x"
    assert "E234" in await refusal(f'<!DOCTYPE s [<!ENTITY e SYSTEM "{outside}/a.json">]>' + sheet("&e;"))


@pytest.mark.slow
async def test_the_doctype_of_a_message_is_not_read(outside: str) -> None:
    assert await transformed(sheet(value_of(".")), f'<!DOCTYPE a SYSTEM "{outside}/a.dtd"><a>x</a>') == b"x"
    assert "declares entities" in await refusal(
        sheet(value_of(".")), f'<!DOCTYPE a [<!ENTITY e SYSTEM "{outside}/a.json">]><a>&e;</a>'
    )


async def test_files_of_the_configuration_are_closed_to_document_as_in_xslt_1() -> None:
    for version in ("1.0", "3.0"):
        text = sheet(value_of("document('codes.xml')"), version)
        assert "codes.xml" in await transformed(text, files={"maps/codes.xml": "<a>x</a>"})


async def test_an_include_beside_the_configuration_is_refused() -> None:
    with pytest.raises(ConfigError, match="o.xsl refers to ../other.xsl, which is not in contracts/ or maps/"):
        await transformed(module('<xsl:include href="../other.xsl"/>'), files={"other.xsl": sheet("x")})


async def test_the_environment_and_the_properties_of_the_machine_are_empty() -> None:
    asked = "available-environment-variables(), environment-variable('PATH'), system-property('user.dir')"
    assert await transformed(f'<o xsl:version="3.0" {XSL}>{value_of(asked)}</o>') == (
        b'<?xml version="1.0" encoding="UTF-8"?><o> </o>'
    )
