"""The keys of each section of `routes.toml`, and hints for a key that is in the wrong section, or that other
products use and that has another name here."""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, NamedTuple

import msgspec

from esb.config.sections.files.former_keys import FORM_KEYS, STRICT_HINT, STRICT_KEY, find_present_key
from esb.config.specs.bus import BusSettings, Listener
from esb.config.specs.components import Place, SourceSpec, StepSpec
from esb.config.specs.key_facts import key_types
from esb.config.specs.routes import CaseSpec, Defaults, RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.toml.positions import KeyPath, Positions

CONNECTION: Final = "connection"
PATH_KEYS: Final = frozenset({"method", "path"})
"""The keys with which a source or target adds to the address of its connection."""
NAMED_SECTIONS: Final = (
    CONNECTION,
    "auth",
    "listener",
    "retry",
    "steps",
    "target",
    "map",
    "lookup",
    "decision",
    "template",
    "policy",
    "topic",
    "route",
    "user",
    "group",
    "alert",
    "notify",
)
"""Sections that contain named sections: `[route.orders]`."""
SINGLE_SECTIONS: Final = ("secrets", "namespaces", "var")
MAIN_FILE_ONLY: Final = ("include", "bus", "defaults")
SECTION_LISTS: Final = ("test", "probe", "waive")
"""Lists of sections, to which every file can add: `[[test]]`."""
TOP_LEVEL: Final = frozenset({*NAMED_SECTIONS, *SINGLE_SECTIONS, *MAIN_FILE_ONLY, *SECTION_LISTS, "esb"})

USE_STEP: Final = "use"
CONTRACT_STEP: Final = "check"
FORMAT_STEPS: Final = ("read", "write")
"""The only steps that the language itself names. `{ use = "NAME" }` is replaced by the steps of `[steps.NAME]`;
`accepts` of a target and `contract` of a topic are short for a last step `{ check = "CONTRACT" }`; the `example`
of a codec names it in one of `FORMAT_STEPS`."""
CASE_ENDINGS: Final = ("to", "drop", "park", "dead", "reply")
"""A case has exactly one of these keys."""
CASE: Final = frozenset({*key_types(CaseSpec), "otherwise", *CASE_ENDINGS})
TEMPLATE_KEYS: Final = frozenset({"template", "with"})
"""Keys of a route that is made from a template."""
ROUTE: Final = frozenset({*key_types(RouteSpec), *TEMPLATE_KEYS, "policy"})
SOURCE: Final = frozenset(key_types(SourceSpec))
TARGET: Final = frozenset({*key_types(TargetSpec), "like", "policy"})
GIVEN: Final = frozenset({"file", "text", "header", "source", "before"})
EXPECT: Final = frozenset(
    {"case", "delivered", "tries", "ends", "bodies", "holds", "dropped", "reply", "state", "parts", "within"}
)
STEP: Final = frozenset(key_types(StepSpec))
_ROUTING_SECTIONS: Final = ("bus", "defaults", "policy", "route", "steps", "target", "template", "topic")
TIMER_SOURCE: Final = "timer"
"""The only source that the language itself names: `from = { every = "30s" }` is short for it."""
SCHEDULE: Final = frozenset({"every", "cron"})


class Meaning(NamedTuple):
    """Translates the `words` that other products use for one setting. `keys` are esb's keys for it, in the order of
    preference. `advice` is for a section that has none of these keys.
    """

    words: str
    keys: str
    advice: str = ""


_MEANINGS: Final = (
    Meaning(
        "pattern glob wildcard file_pattern file_mask file_filter", "match",
        "a target names its files with the key name. "
        'A source chooses its files with match: from = { file = "in", match = "*.csv" }',
    ),
    Meaning(
        "archive archive_dir archive_folder archive_to processed move_to", "done",
        'done is the archive of a source: from = { file = "in", done = "in/done" }',
    ),
    Meaning(
        "validate validation validator schema xsd contract", "accepts",
        'the step check validates against a file in contracts/: do = [{ check = "order@1" }]',
    ),
    Meaning(
        "on_error error errors on_failure on_invalid error_dir error_folder error_handler failed dead_letter dlq",
        "bad retry",
        'bad = "quarantine" in a route or step is for invalid messages, retry = "NAME" for failed deliveries',
    ),
    Meaning(
        "filter filters where condition only_if", "when where match",
        """the step keep filters messages: do = [{ keep = 'body.total > 0', reason = "no total" }]""",
    ),
    Meaning(
        "dedupe dedup deduplicate deduplication idempotent idempotency idempotency_key unique", "once id_header",
        'once in a route recognises a repeated message: once = "{body.id}"',
    ),
    Meaning("transform transformer mapping", "", 'the step map applies a [map.NAME]: do = [{ map = "NAME" }]'),
    Meaning("steps pipeline processors", "do", 'do has the steps of a route: do = [{ read = "json" }]'),
    Meaning("source input", "from", 'from is the source of a route: from = { file = "in" }'),
    Meaning("destination destinations output sink", "to", 'write a [target.NAME], and in the route to = ["NAME"]'),
    Meaning("router switch choice", "cases", """write cases = [{ when = 'body.total > 9', to = ["erp"] }]"""),
    Meaning("business_key business_keys search_keys", "keys", 'write keys = { order = "{body.id}" } in the route'),
    Meaning("rate rate_limit max_rate throttle", "limit", 'limit in a target or source is its rate: limit = "5/s"'),
    Meaning("delay sleep", "", 'the step delay sends a message later: do = [{ delay = "1h" }]'),
    Meaning("enabled disabled active", "", 'to disable a route or target, give the reason: off = "until Monday"'),
    Meaning(
        "script javascript js groovy lua", "",
        'your own code can be a Python function or a program: { python = "module:function" } or { run = ["PATH"] }',
    ),
    Meaning(
        "jq jsonpath jsonata dataweave", "",
        'esb does not have this language. Build the new body in a [map.NAME], and write do = [{ map = "NAME" }]',
    ),
    Meaning("foreach for_each iterate", "each", 'split makes one message of each item: { split = "body.items" }'),
    Meaning("aggregate aggregator collect", "", "the step gather joins messages (esb docs gather)"),
    Meaning("convert", "", 'read one format and write another: do = [{ read = "csv" }, { write = "json" }]'),
    Meaning("rename", "", """to rename a field, write new = 'body.old' in a [map.NAME]"""),
    Meaning(
        "sort sort_by", "order order_by",
        """sortBy sorts a list: { set = { "body.items" = 'body.items.sortBy(x, x.id)' } }""",
    ),
    Meaning("gzip compress", "compression", 'a file target compresses its files with compression = "gzip"'),
    Meaning("priority", "", "esb has no priorities. Give urgent messages their own target, which has its own queue"),
    Meaning("port", "", "the port is part of the address, as in HOST:PORT"),
    Meaning("description", "about note", 'about describes a route or target: about = "orders of the shop"'),
    Meaning("overwrite", "exists"),
    Meaning("delete", "after"),
    Meaning("content_type", "headers"),
    Meaning("user username", "access_key"),
    Meaning("password", "secret_key"),
    Meaning("min max minimum maximum", "range"),
    Meaning("min_length max_length", "length"),
    Meaning("regex regexp", "pattern"),
    Meaning("mandatory", "required"),
    Meaning("url uri", "http"),
    Meaning("if", "when"),
    Meaning("min_age file_age", "settled"),
    Meaning("interval poll_interval", "every"),
    Meaning("separator sep", "delimiter"),
    Meaning("charset", "encoding"),
    Meaning(
        "query", "statement",
        'the query of an HTTP request is in its URL: "GET https://host/items?tag={body.tags}&zip={optional(body.zip)}"',
    ),
    Meaning("body", "text"),
)  # fmt: skip


def _fold(word: str) -> str:
    return word.lower().replace("_", "").replace("-", "")


_MEANING_OF_WORD: Final = frozendict({_fold(word): meaning for meaning in _MEANINGS for word in meaning.words.split()})


def find_own_key(word: str, known: Collection[str]) -> str:
    """Returns the key among the `known` ones that esb has for a word of other products, such as `match` for `glob`; or
    "".
    """
    meaning = _MEANING_OF_WORD.get(_fold(word))
    if meaning is None:
        return ""
    return next((key for key in (f"{word}s", *meaning.keys.split()) if key in known), "")


def explain_usual_word(word: str) -> str:
    """Returns advice on how to write in esb what other products call by this word, such as `dlq`; or ""."""
    meaning = _MEANING_OF_WORD.get(_fold(word))
    return "" if meaning is None else meaning.advice


def struct_keys(kind: type[msgspec.Struct]) -> frozenset[str]:
    """The keys of the section that a Struct stands for."""
    return frozenset(kind.__struct_encode_fields__)


_KEYS_OF_SECTION: Final[Mapping[str, frozenset[str]]] = frozendict(
    bus=struct_keys(BusSettings),
    defaults=struct_keys(Defaults),
    listener=struct_keys(Listener),
    route=ROUTE,
    target=TARGET,
)


def _keys_at(path: KeyPath) -> frozenset[str]:
    """The keys that a section can have; none when they depend on a plugin."""
    if not path:
        return frozenset({"esb", "include"})
    if len(path) == 4 and path[0] == "route" and path[2] == "cases":
        return CASE
    depth = 1 if path[0] in MAIN_FILE_ONLY else 2
    return _KEYS_OF_SECTION.get(str(path[0]), frozenset()) if len(path) == depth else frozenset()


def _suggest_other_section(place: Place, key: str) -> str:
    """The hint for a key that belongs to another section, or ""."""
    if key == "keep" and place[:1] == ("route",) and place[2:3] in ((), ("from",)):
        return (
            'it belongs to amqp, http or a split: { split = "rows", keep = "undelivered" }. '
            "To say how long messages are kept, use retain"
        )
    if not place or len(place) != (1 if place[0] in MAIN_FILE_ONLY else 2):
        return ""
    if place[0] in ("defaults", "route") and key == STRICT_KEY:
        return STRICT_HINT
    if place[0] == "template" and key in FORM_KEYS:
        return (
            f'move it to a [lookup.NAME] with templates = ["{place[1]}"], where an editor adds a row for each new '
            "route (esb docs templates). Existing routes stay as they are"
        )
    if place[0] in ("auth", "route") and key in ("hmac", "verify"):
        return 'an HTTP source checks a signature itself: from = { ..., verify = { hmac = "secret:NAME" } }'
    if place[0] == "route" and key in SOURCE - {"name"}:
        return f"it belongs to a source: from = {{ ..., {key} = ... }}"
    if place[0] == "route" and key in TARGET:
        return "it belongs to a [target.NAME]"
    sections = ("defaults", "bus", "route", "target", "listener")
    section = next((name for name in sections if name != place[0] and key in _KEYS_OF_SECTION[name]), "")
    return f"it belongs to {f'[{section}]' if section in MAIN_FILE_ONLY else f'a [{section}.NAME]'}" if section else ""


def explain_misplaced(diagnostics: Diagnostics, place: Place, key: str) -> str:
    """The hint for a key that belongs to an enclosing section but stands below the header of an inner one, or ""."""
    location = diagnostics.source_map.location((*place, key))
    if location is None:
        return ""
    file, path = location
    header = _header_of(file.positions, path[:-1])
    for length in range(len(header) - 1, -1, -1):
        if key in _keys_at(header[:length]):
            destination = f"to {_format_header(header[:length])}" if length else "to the top of the file"
            return f"here it is a key of {_format_header(header)}. Move it {destination}, above that header"
    return ""


def _header_of(positions: Positions, path: KeyPath) -> KeyPath:
    """The innermost section around a path that has a header of its own."""
    return next((path[:length] for length in range(len(path), 0, -1) if positions.has_header(path[:length])), ())


def _format_header(path: KeyPath) -> str:
    name = ".".join(str(part) for part in path if isinstance(part, str))
    return f"[[{name}]]" if any(isinstance(part, int) for part in path[-1:]) else f"[{name}]"


def _translate(place: Place, key: str, known: Collection[str]) -> str:
    """The hint for a removed key or a word of other products, or ""."""
    if new := find_present_key((*place, key)):
        return f'rename it to "{new}"'
    if own := find_own_key(key, known):
        return f'did you mean "{own}"?'
    return explain_usual_word(key) if place and place[0] in _ROUTING_SECTIONS else ""


def add_unknown_key(
    diagnostics: Diagnostics, place: Place, key: str, hint: str, prefix: str, known: Collection[str] = ()
) -> None:
    """Adds the problem of a key that its section does not have. A usual word may lead to one of the `known` keys."""
    hint = _translate(place, key, known) or hint
    suggestion = explain_misplaced(diagnostics, place, key) or _suggest_other_section(place, key) or hint
    diagnostics.add((*place, key), "E110", f'{prefix}unknown key "{key}"', suggestion, key=True)


def check_keys(
    diagnostics: Diagnostics,
    place: Place,
    given: Iterable[str],
    allowed: Collection[str],
    suggest: Callable[[str, Collection[str]], str],
    prefix: str,
) -> None:
    """Reports each given key that is not allowed."""
    for key in sorted(set(given).difference(allowed)):
        add_unknown_key(diagnostics, place, key, suggest(key, allowed), prefix)
