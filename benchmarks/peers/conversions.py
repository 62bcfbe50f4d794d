"""The messages of the jobs that convert real documents, and what must come out."""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from functools import lru_cache

from lxml import etree
from support import trade_documents as trade

SEEDS = 24
"""So many different documents take turns. Each message has its own id."""
BLANK_ID = trade.ID.encode()


@dataclass(frozen=True)
class Conversion:
    """Both functions write the document of a seed."""

    write_input: Callable[[int], bytes]
    write_output: Callable[[int], bytes]

    def given(self, number: int) -> bytes:
        return with_id(self.write_input(number % SEEDS), number)

    def made(self, number: int) -> object:
        return read_content(self.write_output(number % SEEDS))


def with_id(body: bytes, number: int) -> bytes:
    return body.replace(BLANK_ID, b"MSG%08d" % number)


def split_id(body: bytes) -> tuple[int, bytes]:
    """The number of a message, and its bytes without that number."""
    found = re.search(rb"MSG(\d{8})", body)
    if found is None:
        raise ValueError("the message has no id")
    return int(found[1]), body.replace(found[0], BLANK_ID)


def read_document(body: bytes) -> tuple[int, object]:
    """The number of a message, and its content without that number."""
    number, rest = split_id(body)
    return number, read_content(rest)


@lru_cache(maxsize=4 * SEEDS)
def read_content(body: bytes) -> object:
    """The values of JSON or XML. Zeros at the end of an amount and the order of different names do not count, because
    Bento keeps neither."""
    if not body.startswith(b"<"):
        return json.loads(body, parse_float=Decimal)
    try:
        return _read_element(etree.fromstring(body))
    except (etree.XMLSyntaxError, ArithmeticError) as error:
        raise ValueError(error) from error


def _read_element(element: trade.Element) -> object:
    value = Decimal(element.text) if element.tag.endswith("Amount") else element.text
    children = sorted(element, key=lambda child: child.tag)
    return element.tag, dict(element.attrib), value, [_read_element(child) for child in children]


@lru_cache(maxsize=SEEDS)
def full_order(seed: int) -> bytes:
    return trade.write_full_order(trade.draw_order(seed))


@lru_cache(maxsize=SEEDS)
def json_order(seed: int) -> bytes:
    return trade.write_json(trade.draw_order(seed))


@lru_cache(maxsize=SEEDS)
def plain_order(seed: int) -> bytes:
    return etree.tostring(trade.build_order(trade.draw_order(seed)), encoding="utf-8")


@lru_cache(maxsize=SEEDS)
def csv_rows(seed: int) -> bytes:
    return trade.write_csv(trade.draw_rows(seed))


@lru_cache(maxsize=SEEDS)
def json_rows(seed: int) -> bytes:
    return trade.write_json(trade.draw_rows(seed))


XML_TO_JSON = Conversion(full_order, json_order)
JSON_TO_XML = Conversion(json_order, plain_order)
CSV_TO_JSON = Conversion(csv_rows, json_rows)
