"""The search in the bytes of a document hides no loss that its markup shows."""

from random import Random

from lxml import etree

from esb.message.xml.xml_document import XmlDocument
from esb.message.xml.xml_losses import Markup, find_lost_attribute_namespaces, find_lost_element_namespaces

NAMES = ("unit", "lang", "a.b-c", "größe")


def draw_document(dice: Random) -> XmlDocument:
    prefixes = ("", "", "", "p:", "xml:")
    spaces = ("", " ", "\r\n\t")
    attributes = " ".join(f"{dice.choice(prefixes)}{name}{dice.choice(spaces)}='1'" for name in NAMES)
    uri = dice.choice(("urn:p", "urn:&#112;", "urn:p&amp;q", "urn:other"))
    encoding = dice.choice(("utf-8", "utf-8", "iso-8859-1", "utf-16"))
    text = f'<?xml version="1.0" encoding="{encoding}"?><p:Qty xmlns:p="{uri}" {attributes}>2</p:Qty>'
    return XmlDocument(raw=text.encode(encoding), tree=None, parse=etree.fromstring)


def test_a_copy_is_spared_the_parser_only_if_it_loses_nothing() -> None:
    dice = Random(1)
    result = Markup([etree.Element("Qty", dict.fromkeys(NAMES, "1"))])
    spared = 0
    for _ in range(300):
        source = draw_document(dice)
        copied = dice.sample(["Qty", "unit", "#text", *(f"@{name}" for name in NAMES)], k=2)
        losses = [
            *find_lost_attribute_namespaces(source.markup, result, copied),
            *find_lost_element_namespaces(source.markup, result, copied, {""}),
        ]
        assert list(source.find_losses(result, copied, {""})) == losses
        assert source.can_lose(copied) or not losses
        spared += not source.can_lose(copied)
    assert spared > 10


def test_a_namespace_is_found_in_any_spelling() -> None:
    dice = Random(2)
    for _ in range(100):
        source = draw_document(dice)
        assert set(filter(source.has_namespace, ("urn:p", "urn:p&q", "urn:other", "urn:"))) == source.markup.uris
