"""Decides whether masking would find all hidden values of a body. If not, the body is withheld. Pure functions."""

import re
from collections.abc import Sequence
from typing import Final

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import steps_of
from esb.message.masking import Mask, is_binary, is_packed, searchable_text

_NAMING_FORMATS: Final = ("json", "xml", "csv", "html", "x-www-form-urlencoded", "multipart/form-data")
"""Media types of bodies in which a field can be found by its name."""
_SEGMENTS: Final = re.compile(rb"(?:\xef\xbb\xbf)?\s*(?:(?:MSH|FHS|BHS|UNA|UNB|UNH|ISA)[^\w\s,;]|H[^\w\s,;]{4})")
_HAS_COLUMNS: Final = re.compile(r"[^\n]*[;,\t|]")
_TREE_STARTS: Final = ("{", "[", "<", "")
_MAX_TITLE_LINES: Final = 3
_SAMPLE_BYTES: Final = 64_000


def has_segments(body: bytes) -> bool:
    """Whether a body is HL7, ASTM, EDIFACT or X12. Their fields have numbers, so that a hidden one cannot be found."""
    return _SEGMENTS.match(body) is not None


def has_named_fields(body: bytes, media: str, mask: Mask) -> bool:
    """Whether a body is a text in a format that writes the names of its fields."""
    text = searchable_text(body[:_SAMPLE_BYTES])
    if is_packed(body) or is_binary(text):
        return False
    return any(form in media for form in _NAMING_FORMATS) or _is_tree(text) or bool(mask.csv_delimiter(text))


def is_plain_for_route(body: bytes, mask: Mask, route: RouteSpec, config: Config) -> bool:
    """Whether a text of this route has no field that a contract hides, although its format does not show that.

    The text must not name such a field. Then it is enough that the route reads it as named columns, or that no
    contract checks the messages on their way.
    """
    text = searchable_text(body[:_SAMPLE_BYTES])
    if is_packed(body) or is_binary(text) or mask.hidden_field_in(text) is not None:
        return False
    reads = [step for step in steps_of(route, config.targets) if step.effect.body == "read"]
    return (bool(reads) and "delimited" in reads[0].codec_traits) or not _meets_contract(route, config)


def _meets_contract(route: RouteSpec, config: Config) -> bool:
    """Whether a contract may check the messages of a route: in it, before it, behind it, or at a topic."""
    if any(topic.contract for topic in config.topics.values()):
        return True
    graph = RouteGraph(config.routes)
    linked = [*graph.reached([route.name]), *(config.routes[name] for name in graph.feeding([route.name]))]
    return any(step.effect.is_check for other in linked for step in steps_of(other, config.targets))


def is_opaque(body: bytes, mask: Mask, steps: Sequence[StepSpec]) -> bool:
    """Whether there are signs of a hidden value that masking would not find: the body is packed, encrypted or binary,
    or only a read among `steps` knows the names of its fields. A PDF that is passed on unread has none."""
    text = searchable_text(body[:_SAMPLE_BYTES])
    reads = [step for step in steps if step.effect.body == "read"]
    is_wrapped = text.startswith("-----BEGIN PGP MESSAGE") or any(step.effect.body == "unwrapped" for step in steps)
    if is_wrapped and mask.has_fields and (is_binary(text) or not (_is_tree(text) or _HAS_COLUMNS.match(text))):
        return True
    if is_packed(body):
        return mask.has_fields or mask.body(text) != text
    if is_binary(text) or not _is_text_start(body):
        is_form = text.startswith("--")
        return not is_form and bool(reads) and (mask.has_fields or mask.hidden_field_in(text) is not None)
    if _is_tree(text) or mask.csv_delimiter(text) or not reads or "rows" not in reads[0].codec_traits:
        return False
    if "inferred columns" in reads[0].codec_traits:  # a header that masking does not recognise, such as a single name
        return mask.hidden_field_in(" ".join(text.splitlines()[:_MAX_TITLE_LINES])) is not None
    names = repr(reads[0].option("codec_options", {}))
    return mask.hidden_field_in(names) is not None or (mask.has_fields and "texts" not in reads[0].codec_traits)


def _is_text_start(body: bytes) -> bool:
    """Whether the first byte of a body can begin a text. False for MessagePack and CBOR, whose small maps and lists may
    have no control character.
    """
    return not b"\x80" <= body[:1] < b"\xc0"


def _is_tree(text: str) -> bool:
    return text.lstrip()[:1] in _TREE_STARTS
