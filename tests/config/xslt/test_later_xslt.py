"""XSLT 2.0 and 3.0 in the step `xslt`: results, parameters, encodings and errors."""

import pytest
from support.stylesheets import ORDER, config, module, outcome, sheet, transformed, value_of

from esb.errors import ConfigError
from esb.testing.harness import open_harness

GROUPS = '<xsl:for-each-group select="Order/Line" group-by="Sku">[<xsl:value-of select="Sku"/>]</xsl:for-each-group>'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "result"),
    [
        (GROUPS, b"[A][B]"),
        ('<xsl:value-of select="Order/Line/Sku" separator=","/>', b"A,B"),
        (value_of("lower-case(Order/Line[1]/Sku)"), b"a"),
        (value_of("xs:decimal('0.1') + xs:decimal('0.2')"), b"0.3"),
        (value_of("for $s in //Sku return string($s)"), b"A B"),
        ("<o a=\"{if (Order) then 'x' else 'y'}\">z</o>", b"z"),
    ],
)
async def test_a_stylesheet_that_uses_xslt_2_runs_by_its_rules(body: str, result: bytes) -> None:
    assert await transformed(sheet(body, "2.0")) == result


async def test_a_parameter_takes_the_declared_type_and_is_not_kept_for_the_next_message() -> None:
    top = '<xsl:output method="text"/><xsl:param name="n" as="xs:integer"/><xsl:param name="größe"/>'
    step = """{ xslt = "maps/o.xsl", params = { n = 'header["n"]', "größe" = 'header["size"]' } }"""
    async with open_harness(config(step), files={"maps/o.xsl": sheet(value_of("$n + 1, $größe"), top=top)}) as bus:
        assert await outcome(bus, ORDER, n="1", size="'ü\"€<") == "2 'ü\"€<".encode()
        assert await outcome(bus, ORDER, n="2", size="") == b"3 "
        assert "to an integer" in await outcome(bus, ORDER, n="many", size="")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("output", "result", "media_type"),
    [
        ("", '<?xml version="1.0" encoding="UTF-8"?><o>é€</o>'.encode(), "application/xml"),
        ('encoding="ISO-8859-1"', b'<?xml version="1.0" encoding="ISO-8859-1"?><o>\xe9&#x20ac;</o>', "application/xml"),
        ('encoding="UTF-16"', '<?xml version="1.0" encoding="UTF-16"?><o>é€</o>'.encode("utf-16"), "application/xml"),
        ('method="text" encoding="UTF-16BE"', "é€".encode("utf-16-be"), "text/plain; charset=utf-16be"),
        ('method="text" encoding="windows-1252"', b"\xe9\x80", "text/plain; charset=windows-1252"),
        ('method="text" media-type="text/csv"', "é€".encode(), "text/csv"),
    ],
)
async def test_the_result_has_the_encoding_and_the_type_of_xsl_output(
    output: str, result: bytes, media_type: str
) -> None:
    text = sheet(f"<o>{value_of('.')}</o>", top=f"<xsl:output {output}/>")
    async with open_harness(config(), files={"maps/o.xsl": text}) as bus:
        assert await outcome(bus, "<a>é€</a>") == result
        assert bus.targets["out"].taken[0].media == media_type


async def test_json_that_a_stylesheet_writes_can_be_read_by_the_next_step() -> None:
    text = sheet("<xsl:sequence select=\"map{'skus': array{//Sku/string()}}\"/>", top='<xsl:output method="json"/>')
    steps = """{ xslt = "maps/o.xsl" }, { read = "json" }, { set = { body = 'body.skus' } }, { write = "json" }"""
    assert await transformed(text, routes=config(steps)) == b'["A","B"]'


@pytest.mark.parametrize("encoding", ["ISO-8859-1", "UTF-16"])
async def test_the_body_is_read_in_its_own_encoding(encoding: str) -> None:
    body = f'<?xml version="1.0" encoding="{encoding}"?><a>µg®</a>'.encode(encoding)
    assert await transformed(sheet(value_of("upper-case('a') || .")), body) == "Aµg®".encode()


async def test_a_copy_keeps_line_breaks_in_attributes_and_the_nodes_around_the_root() -> None:
    body = b'<?one 1?><!--two--><a b="x&#xA;y">&#xD;</a><!--three-->'
    text = module('<xsl:output omit-xml-declaration="yes"/><xsl:mode on-no-match="shallow-copy"/>')
    assert await transformed(text, body) == body


async def test_a_global_variable_sees_the_same_stripped_document_as_the_templates() -> None:
    top = '<xsl:output method="text"/><xsl:strip-space elements="*"/><xsl:variable name="a" select="/a"/>'
    assert await transformed(sheet(value_of("count($a/node()), $a is a"), top=top), "<a> <b/> </a>") == b"1 true"


async def test_includes_are_found_relative_to_the_file_that_names_them() -> None:
    files = {
        "maps/parts/one two.xsl": module('<xsl:include href="../../contracts/names.xsl"/>'),
        "contracts/names.xsl": module('<xsl:template name="n">größer + 100%</xsl:template>'),
    }
    top = '<xsl:import href="parts/one%20two.xsl"/><xsl:output method="text"/>'
    assert await transformed(sheet('<xsl:call-template name="n"/>', top=top), files=files) == "größer + 100%".encode()


async def test_xsl_message_is_not_printed_and_stops_the_message_only_with_terminate(
    capfd: pytest.CaptureFixture[str],
) -> None:
    stop = '\n<xsl:if test="empty(*/*)"><xsl:message terminate="yes">no lines</xsl:message></xsl:if>ok'
    async with open_harness(config(), files={"maps/o.xsl": sheet(f"<xsl:message>begun</xsl:message>{stop}")}) as bus:
        assert "xslt: no lines (line 2 of o.xsl)" in await outcome(bus, "<Order/>")
        assert await outcome(bus, ORDER) == b"ok"
    assert "begun" not in "".join(capfd.readouterr())


LONG_HEAD = '<?xml version="1.0"?>\n<!-- two\nlines -->\n'


async def test_a_dynamic_error_names_the_line_in_the_included_file() -> None:
    part = LONG_HEAD + module(f'<xsl:template\nname="n">\n{value_of("1 div count(none)")}</xsl:template>')
    text = sheet('<xsl:call-template name="n"/>', top='<xsl:include href="part.xsl"/>')
    assert "division by zero (line 6 of part.xsl)" in await transformed(text, files={"maps/part.xsl": part})


async def test_a_static_error_names_its_line_and_the_bus_does_not_start() -> None:
    with pytest.raises(ConfigError, match=r"E234 .*XPST0017 .*\(line 5 of o.xsl\)"):
        await transformed(LONG_HEAD + sheet("\n" + value_of("uper-case('a')")))


async def test_endless_recursion_fails_only_its_message() -> None:
    top = (
        '<xsl:template match="loop"><a><xsl:apply-templates select="."/></a></xsl:template><xsl:output method="text"/>'
    )
    async with open_harness(config(), files={"maps/o.xsl": sheet("<xsl:apply-templates/>", top=top)}) as bus:
        assert "recursion" in await outcome(bus, "<loop/>")
        assert await outcome(bus, ORDER) == b"AB"


async def test_times_without_a_zone_are_those_of_the_bus() -> None:
    routes = config(bus='time_zone = "Asia/Tokyo"')
    assert await transformed(sheet(value_of("implicit-timezone()")), routes=routes) == b"PT9H"
