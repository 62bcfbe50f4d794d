"""The error tree. An error has a class of its own only where it is handled differently."""

import os
import re
from collections.abc import Sequence
from typing import Any, Final, Self
lazy from concurrent.futures import Future

from msgspec import Struct
from msgspec.structs import replace

lazy from esb.remedies import Remedy, with_commands

EXCERPT_MARK: Final = "; it said "
CAUSE_MARK: Final = "; its reason is "
"""In a reason, one of these marks comes before the quoted words of a target."""
MAX_QUOTED_CHARS: Final = 400
PLUGIN_ERRORS: Final = (Exception, SystemExit, KeyboardInterrupt, GeneratorExit)
"""The errors of a plugin's code that the bus survives. A call of `sys.exit` must not stop it."""
_INNER_QUOTE: Final = re.compile(r"""["]|(?<!\w)'|'(?!\w)""")


def with_hint(message: str, hint: str) -> str:
    """Joins a fault and the advice for it: `no target named "epr". Hint: did you mean "erp"?`"""
    return f"{as_sentence(message)} Hint: {hint}" if hint else message


def as_sentence(text: str) -> str:
    """Ends a text with a full stop, unless it has its mark."""
    return text if text.endswith((".", "?", "!")) else f"{text}."


Answer = tuple[str, str]
"""What to paste into the configuration, mostly one line, and when it is right."""


def format_answers(instruction: str, answers: Sequence[Answer]) -> str:
    """Formats the answers to a blocking finding as a hint, each with its condition as a comment of TOML.

    The usual answer comes first. `instruction` says where it belongs, such as "add one of these lines to the target".
    """
    width = max(len(text.partition("\n")[0]) for text, _ in answers)
    lines = []
    for text, condition in answers:
        first, *rest = text.split("\n")
        lines += [f"{first:{width}}  # {condition}", *rest]
    return "\n  ".join([f"{instruction}:", *lines])


class Problem(Struct, frozen=True):
    """One fault with its place and a hint at the correct value.

    `line` and `column` count from 1. `file`, `line` and `column` are None when the place is a field; `place` then names
    it, for example `body.Order.Total`. In a configuration file `place` is the path of the key: `target.erp.timeout`.
    """

    code: str
    message: str
    hint: str = ""
    file: str | None = None
    line: int | None = None
    column: int | None = None
    place: str = ""
    severity: str = "error"
    is_blocking: bool = False
    """Whether this finding keeps a new configuration from running until a setting or a waiver answers it."""
    waive_if: str = ""
    """When a waiver is the right answer to a blocking finding, such as "the order does not matter"."""
    used_in: tuple[str, int] | None = None
    """For a problem in a template: the file and the line of the route or row that has filled it."""

    def __str__(self) -> str:
        where = ":".join(str(part) for part in (self.file, self.line, self.column) if part is not None) or self.place
        text = f"{self.code} {self.message}"
        if self.is_blocking and self.severity == "error":
            text = f"{as_sentence(text)} This blocks the start"
        text = with_hint(text, self.hint)
        return f"{where} {text}" if where else text


def as_blocking(problem: Problem, waive_if: str = "") -> Problem:
    """Returns the problem as a blocking finding, whose answers are those of its hint, and a waiver with `waive_if`.

    It counts as a warning until `apply_waivers` finds it unanswered.
    """
    return replace(problem, severity="warning", is_blocking=True, waive_if=waive_if)


def build_problem(code: str, message: str, hint: str, waive_if: str = "", *, answers: Sequence[Answer] = ()) -> Problem:
    """Returns an error or a warning, as the first letter of the code says.

    A warning with `answers` or `waive_if` blocks. With `answers`, the hint says where they belong.
    """
    problem = Problem(code, message, format_answers(hint, answers) if answers else hint)
    if not code.startswith("W"):
        return problem
    return as_blocking(problem, waive_if) if answers or waive_if else replace(problem, severity="warning")


class EsbError(Exception):
    """The root of all errors. `code` is stable and has its own page under docs/reference/errors."""

    code = "E900"
    admin_status = 503
    """The HTTP status with which the admin API reports the error."""
    invalid_values: Sequence[str] = ()
    remedies: Sequence[Remedy] = ()

    def with_remedies(self, *remedies: Remedy) -> Self:
        """Adds what an operator can do about this error, and returns it. Its text then names no command."""
        self.remedies = remedies
        return self

    def format_for_terminal(self) -> str:
        """Returns the code, the text and the commands of the remedies."""
        return f"{self.code} {with_commands(str(self), self.remedies)}"

    def with_invalid_values(self, *values: object) -> Self:
        """Names the values that have caused this error, and returns it.

        A waiting caller gets the status 400 if it has sent one of them.
        """
        self.invalid_values = tuple(map(str, values))
        return self


class ConfigError(EsbError):
    """The configuration is wrong, so nothing is started. `problems` are all that were found."""

    code = "E100"

    def __init__(self, problems: Problem | Sequence[Problem] | str) -> None:
        if isinstance(problems, str):
            problems = Problem(self.code, problems)
        self.problems: tuple[Problem, ...] = (problems,) if isinstance(problems, Problem) else tuple(problems)
        super().__init__("\n".join(str(problem) for problem in self.problems))


class OptionError(ConfigError):
    """Option `option` of a component has a bad value. Raised by the component's `open` or by a call in it.

    The configuration loader adds file, line and column. `offset` counts characters into a text value. A warning with
    `answers` is a blocking finding, and its `hint` says where they belong. With `waive_if` it blocks too, and offers a
    waiver for that case beside its hint.
    """

    code = "E120"

    def __init__(
        self,
        option: str,
        message: str,
        hint: str = "",
        *,
        code: str = "E120",
        offset: int | None = None,
        answers: Sequence[Answer] = (),
        waive_if: str = "",
    ) -> None:
        self.option = option
        self.offset = offset
        advice = format_answers(hint, answers) if answers else hint
        problem = Problem(code, message, advice, place=option)
        super().__init__(as_blocking(problem, waive_if) if answers or waive_if else problem)


class SecretMissing(EsbError):
    """A secret cannot be read from its place in `[secrets]`. The error never contains the value."""

    code = "E180"


class MessageError(EsbError):
    """The message cannot be processed, now or later. It is rejected or quarantined, never retried.

    `errors` are the single findings, each with a field path, for problem+json and for the quarantine.
    """

    code = "M200"
    after: Any = None  # see `Invalid`
    outcome: Any = None  # an outcome as it is written in an option of the step; it applies in place of `bad`
    is_unanswered = False  # a target has failed, so the message may be valid: it is neither dropped nor refused
    admin_status = 422

    def __init__(
        self, message: str, *, code: str | None = None, errors: Sequence[Problem] = (), place: str = ""
    ) -> None:
        super().__init__(message)
        if code is not None:
            self.code = code
        self.place = place
        self.errors: tuple[Problem, ...] = tuple(errors) or (Problem(self.code, message, place=place),)


class DecodeError(MessageError):
    """The codec cannot read the bytes. `line` counts from 1, `offset` counts bytes from 0, `place` is a field path."""

    code = "M210"

    def __init__(
        self,
        message: str,
        *,
        code: str | None = None,
        line: int | None = None,
        offset: int | None = None,
        place: str = "",
    ) -> None:
        self.line = line
        self.offset = offset
        where = place or (f"line {line}" if line is not None else f"byte {offset}" if offset is not None else "")
        super().__init__(message, code=code, place=where)


class EncodeError(MessageError):
    """A tree cannot be written in this format without loss. `place` names the field."""

    code = "M220"


class Invalid(MessageError):
    """The message breaks its contract or its route's rules. `status` is the HTTP status for the sender.

    `after` is the message to continue with where the finding is only recorded; None means the original message."""

    code = "M230"

    def __init__(
        self,
        message: str,
        *,
        code: str | None = None,
        errors: Sequence[Problem] = (),
        place: str = "",
        status: int = 422,
        after: Any = None,
    ) -> None:
        super().__init__(message, code=code, errors=errors, place=place)
        self.status = status
        self.after = after


class Unroutable(MessageError):
    """No case of the route is true, and the route rejects unmatched messages."""

    code = "M240"


class ExpressionError(MessageError):
    """An expression failed on this message. `offset` is the position of the failure in `text`."""

    code = "M250"
    items: tuple[tuple[str, int, object], ...] = ()
    """In a map, for each `each` from the outermost: its expression, the number of the item from 1, and the item."""
    case: int | None = None
    """In the cases of a route: the index of the case."""
    for_all_items = ""
    """Where a list was read as one item: a text in place of `text` that takes all items."""
    quotes: Sequence[tuple[str, str, str]] = ()
    """For values that the message quotes: the part of the expression that gave it, the value, and its spelling."""
    operands: Sequence[str] = ()
    """For a value that cannot be read: the fields that it may be from."""
    defaults: Sequence[tuple[str, str]] = ()
    """For lacking fields: each line that supplies one, with the expression into which it belongs."""

    def __init__(
        self, message: str, *, code: str | None = None, text: str = "", offset: int = 0, place: str = ""
    ) -> None:
        super().__init__(message, code=code, place=place)
        self.text = text
        self.offset = offset


class MissingField(ExpressionError):
    """The message lacks a field that the expression reads. In a case this makes the case false."""

    code = "M251"


class BudgetExceeded(ExpressionError):
    """The expression took more steps than its budget allows."""

    code = "M252"


class StepTimeout(MessageError):
    """A step computed for longer than `step_timeout` and was stopped."""

    code = "M260"


class Conflict(MessageError):
    """The idempotency key was used before with another payload."""

    code = "M270"
    first_row = 0  # in the store, of the message that has the key
    admin_status = 409


class Refusal(EsbError):
    """Raised when `accept` cannot take the message now. The sender still has it and may try again."""

    code = "A300"


class Busy(Refusal):
    """A refusal because a limit is reached or the disk is full. `retry_after` is in seconds."""

    code = "A301"

    def __init__(self, message: str, *, retry_after: float = 5.0) -> None:
        super().__init__(message)
        self.retry_after = retry_after


class OverLimit(Busy):
    """The caller is over the `limit` (A630) or the `quota` (A631) of the source."""

    code = "A630"

    def __init__(self, message: str, *, retry_after: float, code: str = "A630") -> None:
        super().__init__(message, retry_after=retry_after)
        self.code = code


class TooManyRefusals(Busy):
    """A client has had so many refused logins that its next one is not answered now."""

    code = "A611"


class ProviderUnavailable(Busy):
    """A login cannot be checked now, because its provider, secret or plugin fails. It may be a valid one."""

    code = "A612"

    def __init__(self) -> None:
        super().__init__("logins cannot be checked now")


class NotReady(Busy):
    """A step or codec lacks something from another system, such as a schema. The message waits, at its source or in the
    store, and is planned again. `pending` ends when a request that is on its way has ended."""

    code = "A920"
    MAX_WAIT_S = 12.0
    """The longest time for which planning waits for `pending`."""

    def __init__(self, message: str, *, pending: Future[None] | None = None) -> None:
        super().__init__(message, retry_after=1.0)
        self.pending = pending


class Closing(Refusal):
    """The bus or the route accepts no messages now."""

    code = "A302"


class DeliveryError(EsbError):
    """A target did not accept a delivery. `evidence` is its response, at most 4 kB; the core masks it.

    The reason of a dead letter ends with the beginning of the evidence, unless `words` is set to the cause that the
    target has named. A batch is not halved for an error that `is_about_caller`, and not about one of its messages."""

    code = "D400"
    words: str | None = None
    summary: str | None = None
    """The text without the target's words, if `quoting` has added them."""
    is_about_caller = False

    def __init__(self, message: str, *, evidence: bytes | str = b"", code: str | None = None) -> None:
        super().__init__(message)
        self.evidence = evidence.encode() if isinstance(evidence, str) else evidence
        if code is not None:
            self.code = code

    def quoting(self, words: str, *, is_cause: bool = True) -> Self:
        """Adds the target's own words to the text of this error, and returns it.

        They may repeat personal data. So they are shown only with the held item, under the right to payloads, while the
        log and the status get the text without them. Different words make different groups of held items. With
        `is_cause` the text calls them the reason.
        """
        self.summary = str(self)
        self.words = ""
        line = "".join(filter(str.isprintable, " ".join(words.split())))
        if line:
            quotation = _INNER_QUOTE.sub("`", line[:MAX_QUOTED_CHARS])
            self.args = (f'{self.summary}{CAUSE_MARK if is_cause else EXCERPT_MARK}"{quotation}"',)
        return self

    def without_words(self) -> DeliveryError:
        """Keeps the evidence out of the dead letter's reason, and returns this error.

        Use it when the message of the error quotes the target's response already.
        """
        self.words = ""
        return self


class Unavailable(DeliveryError):
    """The target was not reached, or cannot accept now. Error class: transient."""

    code = "D410"


class SharedOutage(Unavailable):
    """Something that all deliveries of a target need has failed, such as a token endpoint, and is not asked again for
    `seconds`. The target is held back for that time."""

    def __init__(self, failure: Unavailable, *, seconds: float) -> None:
        super().__init__(str(failure), evidence=failure.evidence, code=failure.code)
        self.seconds = seconds


class Throttled(DeliveryError):
    """The target asks for a pause, of `after` seconds when it names a time. Error class: throttled.

    If the error `is_about_caller`, as it is with `after`, the other deliveries of the target wait too."""

    code = "D420"

    def __init__(
        self, message: str, *, after: float | None = None, evidence: bytes | str = b"", code: str | None = None
    ) -> None:
        super().__init__(message, evidence=evidence, code=code)
        self.after = after
        self.is_about_caller = after is not None


class Unauthorized(DeliveryError):
    """The target refused our login. Error class: auth. Three in a row pause the target, so that its account is not
    locked."""

    code = "D430"
    admin_status = 401
    _lacks_right = False

    def as_missing_right(self) -> Unauthorized:
        """Marks this error as a missing right for one table, path or queue, and returns it.

        Such a refusal does not count against other uses of the login.
        """
        self._lacks_right = True
        return self

    @property
    def is_about_login(self) -> bool:
        """Whether the login itself was refused. False for a missing right, and for a login that could not be sent."""
        return not self._lacks_right and self.code != "D432"


class NoCredentials(Unauthorized):
    """A request has no login of the demanded kind.

    `is_usual` says that this is normal: its client sends a login only after such a refusal.
    """

    def __init__(self, message: str, *, is_usual: bool = False) -> None:
        super().__init__(message)
        self.is_usual = is_usual


class ScopeMissing(EsbError):
    """A caller has logged in, but lacks `scopes` that the source demands."""

    code = "A610"

    def __init__(self, caller: str, scopes: list[str]) -> None:
        super().__init__(f"{caller} lacks the scope {', '.join(scopes)}")
        self.scopes = scopes


class Rejected(DeliveryError):
    """The target will never accept this message. Error class: permanent.

    With `answer_type`, the `evidence` is the target's whole answer in that media type. A sender that waits for the
    target gets it as the body of its refusal."""

    code = "D440"
    needs_consent = False
    """The delivery is parked instead, and its release is the consent of an operator."""
    is_about_values = False
    """The target works, and refuses only the values of this message. Such errors never pause it."""
    is_not_found = False
    """The target does not have the requested record. A step with `miss` takes that as a response."""

    def __init__(
        self, message: str, *, evidence: bytes | str = b"", code: str | None = None, answer_type: str = ""
    ) -> None:
        super().__init__(message, evidence=evidence, code=code)
        self.answer_type = answer_type

    def with_message(self, message: str) -> Rejected:
        """Returns a copy of this error with another message. It has the same code and effect, but no traceback."""
        other = Rejected(message, code=self.code)
        other.summary = self.summary
        other.needs_consent = self.needs_consent
        other.is_about_values = self.is_about_values
        other.is_not_found = self.is_not_found
        return other

    def with_status(self, status: int) -> Rejected:
        """Sets `is_not_found` by an HTTP status, and returns this error."""
        self.is_not_found = status in (404, 410)
        return self


class MaybeSent(DeliveryError):
    """The delivery was sent and its outcome is unknown, for example after a timeout. Error class: unknown.

    `is_answered`: the target has reported a success that cannot be read. A repeat would do the work again, and get the
    same answer, so the delivery is parked."""

    code = "D450"
    is_answered = False

    def __init__(
        self, message: str, *, evidence: bytes | str = b"", code: str | None = None, is_answered: bool = False
    ) -> None:
        super().__init__(message, evidence=evidence, code=code)
        self.is_answered = is_answered


class StoreError(EsbError):
    """The store cannot save anything now. Nothing was acknowledged."""

    code = "S500"

    def __init__(self, message: str, *, code: str | None = None) -> None:
        super().__init__(message)
        if code is not None:
            self.code = code


class NoTemporaryFolder(EsbError, OSError):
    """No temporary file can be created. It is an OSError, so that adapters treat it like any fault of a disk."""

    code = "S587"

    def __init__(self, reason: str) -> None:
        self.strerror = (
            f"esb has no folder for temporary files ({reason}). It cannot do this work without one. "
            "Make that folder writable, or set TMPDIR to another"
        )
        self.args = (reason,)

    def __str__(self) -> str:
        return str(self.strerror)


class BodyDamaged(StoreError):
    """The file of a stored body does not have the bytes that were accepted."""

    code = "S880"


class OutcomeUnknown(StoreError):
    """A COMMIT raised an error: the message may or may not be stored. The sender must get no final answer."""

    code = "S510"


class StoreFull(StoreError):
    """The disk is full, or a size limit of the store is reached."""

    code = "S520"


class StoreCorrupt(StoreError):
    """The store's file is damaged or is no store. It is left unchanged, and nothing is accepted."""

    code = "S530"


class StoreKeyMissing(StoreError):
    """The store is encrypted with a key that the configuration does not give. It is left unchanged."""

    code = "S650"


class StoreLocked(StoreError):
    """Another process has opened this store."""

    code = "S540"


DEFAULT_CODES = frozenset({EsbError.code, DeliveryError.code, Unavailable.code, MaybeSent.code})
"""Codes that an error has when its author has named no cause."""
_CONNECT_FAILED = re.compile(r"\[Errno (\d+)\] Connect call failed \('([^']+)', (\d+)[^)]*\)")
"""The text of asyncio for a connection that cannot be opened."""


def describe(error: BaseException) -> str:
    """The error's text on one line; the name of its class when it has no text. A failed connection is described as
    `connection refused (127.0.0.1:5672)`."""
    text = _CONNECT_FAILED.sub(
        lambda found: f"{os.strerror(int(found[1])).lower()} ({found[2]}:{found[3]})", str(error)
    )
    return text.strip() or type(error).__name__


def cause_code(error: BaseException) -> str:
    """The code of an error or of its cause, for a report of health; "" when neither has one that names a cause."""
    for item in (error, error.__cause__):
        if isinstance(item, ConnectionRefusedError):
            return "D411"
        if isinstance(item, EsbError) and item.code not in DEFAULT_CODES:
            return item.code
    return ""


def counted(count: int, singular: str, plural: str = "") -> str:
    """A number with its noun: `1 route`, `2 routes`, `1 delivery is`, `2 deliveries are`."""
    return f"{count} {singular if count == 1 else plural or singular + 's'}"


def capitalize(text: str) -> str:
    """Begins a sentence with a capital, unless its first word is a name such as `body.total`."""
    first_word = text.partition(" ")[0]
    return text[:1].upper() + text[1:] if first_word.isalpha() and first_word != "esb" else text


def join_first(texts: Sequence[str], limit: int, separator: str = ", ") -> str:
    """The first texts, and the number of the others: `a, b and 3 more`."""
    more = f" and {len(texts) - limit} more" if len(texts) > limit else ""
    return separator.join(texts[:limit]) + more


def failing_line(file: str, error: BaseException) -> str:
    """Returns a suffix for an error's text that names the line of `file` which raised the error.

    That is ` (line 12)`, or ` (wire.py, line 12)` if `file` is a folder. It is "" when no code of `file` was running.
    """
    place = ""
    traceback = error.__traceback__
    while traceback is not None:
        running = traceback.tb_frame.f_code.co_filename
        if running == file:
            place = f" (line {traceback.tb_lineno})"
        elif file and running.startswith(file + os.sep):
            place = f" ({running.removeprefix(file + os.sep)}, line {traceback.tb_lineno})"
        traceback = traceback.tb_next
    return place
