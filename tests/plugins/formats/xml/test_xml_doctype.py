"""A DOCTYPE without entities is passed over wherever XML is parsed. No entity is expanded or dropped."""

from pathlib import Path

import pytest
from esb_plugins.formats.xml.xpath import XPath
from support.open_codecs import cut, xml_codec

from esb import ConfigError, DecodeError
from esb.config.contracts.xsd_checker import parse_xml
from esb.testing.harness import open_harness

ORDER = "<cXML><Item>Säge</Item></cXML>"
EXTERNAL = '<!DOCTYPE cXML SYSTEM "cXML.dtd">'
HARMLESS = [
    "<!DOCTYPE cXML>",
    f'<?xml version="1.0"?>\n<!-- an order -->\n{EXTERNAL}\n',
    f"<!-- {EXTERNAL} -->",
    """<!DOCTYPE cXML SYSTEM "a.dtd" [<!ENTITY % OWN "(UDX.A?)"> <!ENTITY % b '<!ELEMENT b ANY>'>]>""",
    "<!DOCTYPE cXML PUBLIC '-//shop//order' 'a>b.dtd' [\n<!-- it's ]> --><!ATTLIST Item n CDATA #IMPLIED>]>",
    f"<!DOCTYPE cXML [{''.join(f'<!ELEMENT e{n} (#PCDATA)>' for n in range(100))}]>",
]
REFUSED = [
    f'<!DOCTYPE cXML [<!ENTITY a "b">]>{ORDER}',
    f'<!DOCTYPE cXML [<!ENTITY % a "">%a;]>{ORDER}',
    f'<!DOCTYPE cXML [<!ENTITY % a SYSTEM "a.dtd">]>{ORDER}',
    f'<!DOCTYPE cXML [<!ENTITY % a ""><!ENTITY b "c">]>{ORDER}',
    f'{EXTERNAL}<!DOCTYPE cXML [<!ENTITY a "b">]>{ORDER}',
    f"{EXTERNAL}<cXML><Item>S&auml;ge</Item></cXML>",
    f'{EXTERNAL}<cXML><Item n="&auml;">a</Item></cXML>',
    "<cXML><Item>S&auml;ge</Item></cXML>",
]
READERS = {
    "read": lambda body: xml_codec().decode(body).tree["cXML"]["Item"],
    "split": lambda body: "".join(part.tree for part in xml_codec().parts(cut(body, 7), "cXML.Item")),
    "xpath": lambda body: XPath()({"raw": body}, "//Item"),
    "xsd": lambda body: parse_xml(body)[0].text,
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("reader", READERS)
def test_only_a_doctype_without_entities_is_skipped(reader: str, encoding: str) -> None:
    for prolog in HARMLESS:
        assert READERS[reader]((prolog + ORDER).encode(encoding)) == "Säge"
    for document in REFUSED:
        with pytest.raises(DecodeError, match="auml" if "&" in document else None):
            READERS[reader](document.encode(encoding))


@pytest.mark.parametrize("reader", READERS)
def test_the_file_that_a_doctype_names_is_not_read(reader: str, tmp_path: Path) -> None:
    (tmp_path / "a.dtd").write_text('<!ENTITY word "read">')
    with pytest.raises(DecodeError, match="word") as caught:
        READERS[reader](f'<!DOCTYPE cXML\nSYSTEM "{tmp_path}/a.dtd">\n<cXML><Item>&word;</Item></cXML>'.encode())
    assert caught.value.line == 3


def test_a_changed_document_keeps_its_doctype() -> None:
    body = f"{EXTERNAL}\n{ORDER}"
    written = xml_codec().encode({"cXML": {"Item": "Axt"}}, xml_codec().decode(body.encode()).memory)
    assert written.decode() == body.replace("Säge", "Axt")
    codec = xml_codec(mode="jsonml", declaration=False)
    assert codec.encode(["cXML", {}], codec.decode(body.encode()).memory).decode() == f"{EXTERNAL}\n<cXML/>"
    assert codec.encode(["other", {}], codec.decode(body.encode()).memory) == b"<other/>"


CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.orders]
from = { memory = "orders" }
do = [{ xslt = "maps/item.xsl", bad = "quarantine" }]
to = ["out"]
"""
STYLESHEET = """<stylesheet version="1.0" xmlns="http://www.w3.org/1999/XSL/Transform"><output method="text"/>
<template match="/">1&times;<value-of select="//Item"/></template></stylesheet>"""


async def test_xslt_follows_the_same_rule_and_a_stylesheet_may_have_its_own_entities() -> None:
    files = {"maps/item.xsl": '<!DOCTYPE stylesheet [<!ENTITY times "x">]>' + STYLESHEET}
    async with open_harness(CONFIG, files=files) as bus:
        for document in (*REFUSED, *(prolog + ORDER for prolog in HARMLESS)):
            await bus.send("orders", document)
        await bus.settled()
        assert bus.targets["out"].bodies == ["1xSäge".encode()] * len(HARMLESS)


async def test_an_undeclared_entity_of_a_stylesheet_is_reported() -> None:
    with pytest.raises(ConfigError, match="times"):
        async with open_harness(CONFIG, files={"maps/item.xsl": EXTERNAL + STYLESHEET}):
            pass
