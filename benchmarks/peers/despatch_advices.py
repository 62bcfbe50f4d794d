"""The messages and the table of the job `table_routing`: a despatch advice goes on unchanged, to the target that the
table has for its receiver and its type."""

from functools import lru_cache
from random import Random

from conversions import SEEDS, with_id
from lxml import etree
from lxml.builder import ElementMaker
from support.trade_documents import ID, Element, draw_day, draw_words

NAMESPACES = {None: "urn:example:despatch:3", "h": "urn:example:header:1"}
BODY = ElementMaker(namespace=NAMESPACES[None], nsmap=NAMESPACES)
HEADER = ElementMaker(namespace=NAMESPACES["h"], nsmap=NAMESPACES)
PACKAGE_COUNT = 64
TARGETS = ("a", "b", "c")
KEYS = [f"R{receiver:04}/{kind}" for receiver in range(1000) for kind in ("DESADV", "RETURNS")]
TARGET_BY_KEY = {key: TARGETS[row % len(TARGETS)] for row, key in enumerate(KEYS)}


def advice(number: int) -> bytes:
    return with_id(advice_without_id(number), number)


def advice_without_id(number: int) -> bytes:
    return _write_advice(number % SEEDS)


def target_of_advice(number: int) -> str:
    return TARGET_BY_KEY[_draw_key(number % SEEDS)]


def _draw_key(seed: int) -> str:
    return Random(seed).choice(KEYS)


@lru_cache(maxsize=SEEDS)
def _write_advice(seed: int) -> bytes:
    random = Random(seed)
    packages = [_draw_package(random) for _ in range(PACKAGE_COUNT)]
    despatch = BODY.Despatch(BODY.Carrier(draw_words(random, 2)), *packages)
    message = BODY.Message(_draw_header(random, _draw_key(seed)), despatch)
    return etree.tostring(message, encoding="UTF-8", xml_declaration=True, pretty_print=True)


def _draw_header(random: Random, key: str) -> Element:
    receiver, kind = key.split("/")
    return HEADER.Header(
        HEADER.Id(ID),
        HEADER.Sender("S0001"),
        HEADER.Receiver(receiver),
        HEADER.Type(kind),
        HEADER.Created(f"{draw_day(random)}T08:00:00Z"),
    )


def _draw_package(random: Random) -> Element:
    weight = BODY.Weight(f"{random.uniform(5, 900):.2f}", unit="KGM")
    items = [_draw_item(random, line) for line in range(random.randrange(2, 7))]
    return BODY.Package(weight, *items, sscc=_draw_digits(random, 18), type="pallet")


def _draw_item(random: Random, line: int) -> Element:
    item = BODY.Item(BODY.Gtin(_draw_digits(random, 13)), BODY.Name(draw_words(random, 3)), line=str(line))
    if random.random() < 0.6:
        item.append(BODY.Batch(f"B{_draw_digits(random, 5)}"))
    if random.random() < 0.4:
        item.append(BODY.BestBefore(str(draw_day(random))))
    item.append(BODY.Quantity(_draw_digits(random, 2), unit="PCE"))
    return item


def _draw_digits(random: Random, count: int) -> str:
    return str(random.randrange(10 ** (count - 1), 10**count))
