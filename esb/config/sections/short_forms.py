"""Parsers for values with a short text form and a long form in braces: outcomes, replies, rate limits. Errors carry the
position inside the text."""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, cast

from msgspec.structs import replace

from esb.config.specs.components import OutcomeSpec, Place, ReplySpec
from esb.config.toml.diagnostics import Diagnostics, closest_name, message_prefix, suggest_word
from esb.errors import OptionError
from esb.plugin.option_types import Duration, Rate, check_time_limit
from esb.plugin.reply_headers import ReplyHeaders
from esb.plugin.steps import OUTCOME_WORDS

BAD_OUTCOMES: Final = (*OUTCOME_WORDS, "note")
MISSING_OUTCOMES: Final = (*OUTCOME_WORDS, "false")
CASE_OUTCOMES: Final = ("drop", "park", "dead", "reply")
_OUTCOME_EXAMPLES: Final = frozendict({"reply": '"reply 422 why"'})
_REPLY_KEYS: Final = ("answer", "from", "timeout", "late", "headers")
_REPLY_HINT: Final = (
    'write "202 after stored", "200 after delivered", "200 after delivered:TARGET", "from:TARGET" or "from:route:NAME"'
)


class ShortFormError(Exception):
    """A short or long form cannot be parsed. The fault is at the character `offset` of its text, or at one `key` of its
    long form.
    """

    def __init__(self, code: str, message: str, hint: str = "", *, offset: int | None = None, key: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.hint = hint
        self.offset = offset
        self.key = key


def parse_or_report[T](parse: Callable[[], T], place: Place, diagnostics: Diagnostics) -> T | None:
    """Returns the result of `parse`. None when it raises, which is reported at the place."""
    try:
        return parse()
    except ShortFormError as wrong:
        where = (*place, wrong.key) if wrong.key else place
        unknown = wrong.code == "E110"
        diagnostics.add(
            where, wrong.code, f"{message_prefix(place)}{wrong.message}", wrong.hint, offset=wrong.offset, key=unknown
        )
        return None


def parse_outcome(value: Any, allowed: tuple[str, ...] = OUTCOME_WORDS) -> OutcomeSpec:
    """Parses `"park"`, `"reply 422 why"`, `{ drop = "why" }` or `{ reply = "422 why" }`, as far as `allowed` here."""
    if isinstance(value, OutcomeSpec):
        return value
    if isinstance(value, str):
        return _parse_outcome_text(value, allowed)
    if isinstance(value, Mapping) and len(value) == 1:
        kind, reason = next(iter(value.items()))
        if kind in OUTCOME_WORDS and isinstance(reason, str):
            return outcome_with_reason(kind, reason, allowed, key=kind)
    raise _outcome_error(allowed)


def _parse_outcome_text(value: str, allowed: tuple[str, ...]) -> OutcomeSpec:
    kind, _, rest = value.partition(" ")
    if kind not in allowed:
        near = closest_name(kind.lower(), allowed)
        raise _outcome_error(allowed, f'did you mean "{value.replace(kind, near, 1)}"?' if near else "")
    if kind == "reply":
        return _parse_refusal(rest, 6)
    if rest:
        raise ShortFormError(
            "E140", "a reason needs the long form", f'write {{ {kind} = "{rest}" }}', offset=len(kind) + 1
        )
    return OutcomeSpec(cast(Any, kind))


def outcome_with_reason(kind: str, reason: str, allowed: tuple[str, ...], *, key: str = "") -> OutcomeSpec:
    """Builds an outcome of this kind with its reason."""
    if kind not in allowed:
        raise _outcome_error(allowed)
    if kind == "reply":
        return _parse_refusal(reason, 0, key)
    if not reason.strip():
        raise ShortFormError("E142", f"{kind} needs a reason", f'write {kind} = "why"', key=key)
    return OutcomeSpec(cast(Any, kind), reason.strip())


def _parse_refusal(text: str, offset: int, key: str = "") -> OutcomeSpec:
    status, _, reason = text.partition(" ")
    if not re.fullmatch(r"\d{3}", status):
        right = 'write "reply 422 why"' if offset else 'write reply = "422 why"'
        raise ShortFormError("E141", "reply needs a status first", right, offset=offset, key=key)
    if not 400 <= int(status) <= 499:
        raise ShortFormError(
            "E141", f"the status must be 400 to 499, not {status}", "write 422 for invalid data", offset=offset, key=key
        )
    return OutcomeSpec("reply", reason.strip(), int(status))


def _outcome_error(allowed: tuple[str, ...], hint: str = "") -> ShortFormError:
    shown = [_OUTCOME_EXAMPLES.get(word, f'"{word}"') for word in allowed]
    return ShortFormError("E140", "this outcome is not possible here", hint or f"write {' or '.join(shown)}")


def parse_reply(value: Any) -> ReplySpec:
    """Parses `"202 after stored"`, `"200 after delivered:erp"` or `"from:erp"`; long: `{ from = "erp", timeout =
    "5s" }`."""
    if isinstance(value, str):
        return _parse_reply_text(value)
    if isinstance(value, Mapping):
        headers = _parse_reply_headers(value.get("headers", {}))
        return replace(_with_timeout(_parse_long_reply(value), value), headers=headers)
    raise ShortFormError("E143", "this is not a reply", _REPLY_HINT)


def _parse_reply_text(value: str, key: str = "") -> ReplySpec:
    if value.startswith("from:") and value[5:].strip():
        return ReplySpec("from", 200, value[5:].strip())
    words = [(found.start(), found[0]) for found in re.finditer(r"\S+", value)]
    if len(words) < 3 or words[1][1] != "after":
        raise ShortFormError(
            "E143", "this is not a reply", _REPLY_HINT, offset=words[1][0] if len(words) > 2 else 0, key=key
        )
    (_, status), _, (at, what), *rest = words
    if not re.fullmatch(r"2\d\d", status):
        raise ShortFormError("E143", f"the status must be 2xx, not {status}", "write 202 or 200", offset=0, key=key)
    kind, colon, target = what.partition(":")
    if kind not in ("stored", "delivered") or (colon and (kind == "stored" or not target)) or rest:
        hint = _REPLY_HINT if kind in ("stored", "delivered") else suggest_word(kind, ("stored", "delivered"))
        raise ShortFormError("E143", "this is not a reply", hint, offset=rest[0][0] if rest else at, key=key)
    return ReplySpec("stored" if kind == "stored" else "delivered", int(status), target or None)


def _check_keys(value: Mapping[str, Any], known: tuple[str, ...]) -> None:
    for key in value:
        if key not in known:
            raise ShortFormError("E110", f'unknown key "{key}"', suggest_word(key, known), key=key)


def _parse_long_reply(value: Mapping[str, Any]) -> ReplySpec:
    _check_keys(value, _REPLY_KEYS)
    if list(value) == ["headers"]:
        return ReplySpec()
    if isinstance(value.get("answer"), str) and "from" not in value:
        return _parse_reply_text(value["answer"], "answer")
    if isinstance(value.get("from"), str) and "answer" not in value:
        return ReplySpec("from", 200, value["from"].removeprefix("from:"))
    hint = 'write { from = "TARGET", timeout = "5s" } or { answer = "200 after delivered", timeout = "5s" }'
    raise ShortFormError("E143", "this is not a reply", hint)


def _parse_reply_headers(value: Any) -> tuple[tuple[str, str], ...]:
    if not isinstance(value, Mapping) or not all(isinstance(text, str) for text in value.values()):
        raise ShortFormError(
            "E112", "headers must be strings by name", 'write { X-Id = "{message.id}" }', key="headers"
        )
    try:
        ReplyHeaders.check(value)
    except OptionError as error:
        raise ShortFormError(error.problems[0].code, error.problems[0].message, "remove it", key="headers") from None
    if "content-type" in map(str.lower, value):
        hint = "set it in the headers of the step reply"
        raise ShortFormError("E120", "the Content-Type belongs to the body of the reply", hint, key="headers")
    return tuple(value.items())


def _with_timeout(base: ReplySpec, value: Mapping[str, Any]) -> ReplySpec:
    late = value.get("late", "expire")
    if late not in ("expire", "deliver"):
        raise ShortFormError("E113", f'late cannot be "{late}"', suggest_word(late, ("expire", "deliver")), key="late")
    if base.kind == "stored" and "timeout" in value:
        raise ShortFormError(
            "E143", "a reply after stored has no timeout, because it does not wait", "remove timeout", key="timeout"
        )
    if base.kind != "from" and "late" in value:
        raise ShortFormError("E143", "late is only for a response from a target", 'write from = "TARGET"', key="late")
    timeout = _parse_quantity(Duration, value.get("timeout", "30s"), "timeout")
    return replace(base, timeout=float(timeout), late=late)


def parse_limit(value: Any) -> tuple[Rate, int | None]:
    """Parses `"50/s"`; long: `{ rate = "50/s", burst = 100 }`."""
    if not isinstance(value, Mapping):
        return _parse_quantity(Rate, value, ""), None
    _check_keys(value, ("rate", "burst"))
    if "rate" not in value:
        raise ShortFormError("E111", '"rate" is missing', 'write { rate = "50/s", burst = 100 }')
    burst = value.get("burst")
    if burst is not None and (type(burst) is not int or burst < 1):
        raise ShortFormError("E112", "burst must be an integer of at least 1", "write burst = 100", key="burst")
    return _parse_quantity(Rate, value["rate"], "rate"), burst


def _parse_quantity[Q: (Duration, Rate)](kind: type[Q], value: Any, key: str) -> Q:
    try:
        found = kind.parse(value)
        check_time_limit(key, found)
        return found
    except ValueError as error:
        message, _, hint = str(error).partition("; ")
        raise ShortFormError("E112", message, hint, key=key) from None
