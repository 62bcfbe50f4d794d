"""Changes documents where a reader assumes something, and where XML has a special rule."""

import re
from collections.abc import Sequence
from random import Random

from support.xml_fuzz.documents import ATTRIBUTES, NAMES, XSI

LETTERS = [*"<>/&;\"'= \t\r\n:!?-[]a1é\0\x0b\x0c\x1a\x1f\x7f\x85\xa0\u2028\ud800\ufeff\ufffd\ufffe\uffff😀\U0010ffff"]
SPACES = ["", " ", "  ", "\t", "\n", "\r", "\r\n", "\r\r\n", "\n\r", "\x85", "\xa0", "\u2028", "\x0c"]
REFERENCES = [
    *("&lt;", "&gt;", "&amp;", "&quot;", "&apos;", "&amp;amp;", "&amp;quot;", "&amp;#10;", "&amp", "&AMP;", "&nbsp;"),
    *("&#9;", "&#10;", "&#13;", "&#32;", "&#x3C;", "&#X41;", "&#0;", "&#xD800;", "&#xFFFE;", "&#x110000;", "&;"),
]
SECTIONS = [
    *("<![CDATA[x]]>", "<![CDATA[]]>", "<![CDATA[ ]]>", "<![CDATA[<b>&amp;\r\n</b>]]>", "<![CDATA[", "]]>", "]]&gt;"),
    *("<!-- x -->", "<!--<b/>-->", "<!-- -- -->", "<!--'-->", "<!-->", "<!--", "-->", "<?x y?>", "<?x <b/>?>", "<?"),
    *('<?xml version="1.0"?>', "<?xml-x?>", "<!DOCTYPE a>", '<!DOCTYPE a [<!ENTITY nbsp "x">]>'),
]
CONTENTS = [*LETTERS, *SPACES, *REFERENCES, *SECTIONS, "xmlns", "p:", "='", "Ã¤", "x" * 501]
OTHER_NAMES = [*NAMES, *ATTRIBUTES, "", "é", "1", "-", "p:b", "q:b", "p:p:b", ":", "xmlns", "xml:b", "n" * 202]
OTHER_ATTRIBUTES = [
    *(f' {name}="1"' for name in ATTRIBUTES),
    *(" id='\"'", ' id = "1"', 'id="1"', " id", " id=1", ' id=">"', ' id="/>"', ' p:id="1"', ' q:id="1"'),
    *(' xmlns="urn:x"', ' xmlns="urn:p"', ' xmlns=""', ' xmlns="relative"', ' xmlns="a b"', ' xmlnsx="1"'),
    *(' xmlns:p="urn:x"', ' xmlns:q="urn:p"', ' xmlns:p=""', ' xmlns:xml="urn:x"', ' xmlns:xmlns="urn:x"'),
    *(' xml:lang="de"', ' xml:space="preserve"', ' xml:space="x"', ' xml:id="i"', f' xmlns="{XSI}"'),
    *(' xsi:nil="true"', ' xsi:nil="0"', ' xsi:type="xsd:int"', f' xmlns:n="{XSI}" n:nil="1"'),
    *(f' xmlns:m="urn:p" xmlns:n="{uri}" m:id="1" n:id="2"' for uri in ("urn:p", "urn:x")),
]
DECLARED = ["1.0", "1.1", "2.0", "no", "utf-8", "UTF8", "UTF-16", "US-ASCII", "latin1", "Shift_JIS", "unknown", ""]
REPLACEMENTS: list[tuple[str, Sequence[str]]] = [
    (r"(?<=>)", CONTENTS),
    (r"(?=</)", CONTENTS),
    (r"(?<=>)[^<]*", SPACES),
    (r"(?<==[\"'])", CONTENTS),
    (r"(?<==[\"'])", [*SPACES, *REFERENCES]),
    (r"\A|\Z|(?<=\?>)", [*CONTENTS, "<a/>", "</a>"]),
    (r"(?<!/)(?=/?>)", OTHER_ATTRIBUTES),
    (r"(?= xmlns)", OTHER_ATTRIBUTES),
    (r"\s+|(?=[/>=])|(?<=[</=])", SPACES),
    (r"(?<=[</ ])[\w.:-]+", OTHER_NAMES),
    (r"p:|(?<=<)|(?<=</)", ["", "p:", "q:"]),
    (r"1\.0|yes|UTF-\d+|ISO[\d-]+", DECLARED),
    (r"/?>", [">", "/>"]),
]
"""Places in a document, and the texts that are put there."""

_ELEMENT = r"(?s)(?=(<([\w.:-]+)(?:\s[^<>]*)?(?:/>|(?<!/)>.*?</\2>)))"
_ATTRIBUTE = r"""(\s[\w.:-]+=(?:"[^"]*"|'[^']*'))"""
_TAG = r"(<[^<>]*>)"
_BAD_BYTES = [b"\x80", b"\x81", b"\xe4", b"\xc0\xaf", b"\xf4\x90\x80\x80", b"\xef\xbb\xbf", b"\xff\xfe", b"\0"]


def _draw_span(pattern: str, text: str, dice: Random, group: int = 0) -> tuple[int, int]:
    spans = [found.span(group) for found in re.finditer(pattern, text)]
    return dice.choice(spans or [(0, 0)])


def replace_at_place(text: str, dice: Random) -> str:
    pattern, choices = dice.choice(REPLACEMENTS)
    start, end = _draw_span(pattern, text, dice)
    return text[:start] + dice.choice(choices) + text[end:]


def replace_anywhere(text: str, dice: Random) -> str:
    start = dice.randint(0, len(text))
    end = start + dice.choice([0, 0, 1, 1, 3, len(text)])
    return text[:start] + dice.choice(["", dice.choice(CONTENTS)]) + text[end:]


def repeat_or_remove(text: str, dice: Random) -> str:
    start, end = _draw_span(dice.choice([_ELEMENT, _ELEMENT, _ATTRIBUTE, _TAG]), text, dice, group=1)
    return text[:start] + text[start:end] * dice.choice([0, 0, 2, 3]) + text[end:]


def move_or_copy(text: str, dice: Random) -> str:
    pattern, place = dice.choice([(_ELEMENT, "(?=<)"), (_ELEMENT, ">"), (_TAG, ">"), (_ATTRIBUTE, "(?<!/)(?=/?>)")])
    start, end = _draw_span(pattern, text, dice, group=1)
    rest = dice.choice([text, text[:start] + text[end:]])
    _, at = _draw_span(place, rest, dice)
    return rest[:at] + text[start:end] + rest[at:]


def wrap_element(text: str, dice: Random) -> str:
    name = dice.choice(NAMES)
    levels = dice.choice([1] * 20 + [11, 99, 256])
    before, behind = dice.choice([(f"<{name}>" * levels, f"</{name}>" * levels), ("<!--", "-->"), ("<![CDATA[", "]]>")])
    start, end = _draw_span(_ELEMENT, text, dice, group=1)
    return text[:start] + before + text[start:end] + behind + text[end:]


def rename_element(text: str, dice: Random) -> str:
    start, end = _draw_span(_ELEMENT, text, dice, group=1)
    renamed = re.sub(r"(?<=\A<)[\w.:-]+|(?<=</)[\w.:-]+(?=>\Z)", dice.choice(OTHER_NAMES), text[start:end])
    return text[:start] + renamed + text[end:]


def empty_element(text: str, dice: Random) -> str:
    start, end = _draw_span(_ELEMENT, text, dice, group=1)
    return text[:start] + re.sub(r"(?s)>.*<", dice.choice(["><", "> <", ">x<"]), text[start:end]) + text[end:]


MUTATIONS = {
    replace_at_place: 8,
    replace_anywhere: 1,
    repeat_or_remove: 3,
    move_or_copy: 3,
    wrap_element: 1,
    rename_element: 1,
    empty_element: 1,
}
"""Each mutation with its weight."""


def draw_weights(dice: Random) -> list[int]:
    """Each sequence prefers some mutations, so that rare combinations come too."""
    return [weight * dice.choice([1, 1, 10]) for weight in MUTATIONS.values()]


def mutate(text: str, weights: list[int], dice: Random) -> str:
    for mutation in dice.choices(list(MUTATIONS), weights, k=dice.choice([1, 1, 1, 2, 4])):
        text = mutation(text, dice)
    return text


def encode(text: str, encoding: str, dice: Random) -> bytes:
    """The bytes of a document. A few are in another encoding than declared, or in none."""
    if dice.random() < 0.02:
        encoding = dice.choice(["utf-8", "utf-8-sig", "cp1252", "utf-16", "utf-16-be", "utf-32"])
    body = text.encode(encoding, "surrogatepass" if encoding.startswith("utf") else "xmlcharrefreplace")
    if dice.random() < 0.02:
        at = dice.randint(0, len(body))
        return body[:at] + dice.choice(_BAD_BYTES) + body[at:]
    return body
