"""The step `check`: validates a message against a contract and rejects it with every finding."""

import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import cache
from typing import Any, Final, Protocol

from msgspec import Struct

from esb import (
    Codec,
    Component,
    ContentType,
    Context,
    DecodeError,
    ElementOrder,
    EncodeError,
    Invalid,
    Message,
    Problem,
    StepEffect,
    Version,
    hook,
)

log = logging.getLogger("esb.steps")
MAX_WARNED_SENDERS: Final = 10_000
_LARGE_BYTES: Final = 16_000
_FORMATS: Final = ("json", "xml", "csv")
_EDI_FORMATS: Final = ("x12", "edifact")


class Contract(Protocol):
    """The interface of a schema against which messages are validated, as `context.contract` returns it.

    One with several versions also has `versions`.
    """

    name: str
    kind: str
    order: ElementOrder | None
    checks_xml: bool
    warnings: Sequence[Problem]

    def check(self, message: Message, formats: bool, /) -> Sequence[Problem]: ...

    def has_misplaced_element(self, document: bytes, /) -> bool: ...


class CheckOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `check`.

    `contract` is `NAME@VERSION`: the file `contracts/NAME@VERSION` with `.json .xsd .sch .xslt .avsc .proto` or
    `.toml`. Or it is `NAME`: the versions that `contracts/NAME.toml` accepts. With `formats` the `format` of JSON
    Schema is checked too (date, email, ...).
    """

    contract: str
    formats: bool = False


class Check:
    """Validates a message against a contract. Raises Invalid with all findings, each with its field path.

    `target` is the target or topic that receives the message. If it is given, the encoded bytes are checked, decoded by
    the codec that `codecs` gives for a format.
    """

    def __init__(
        self, contract: Contract, formats: bool = False, target: str = "", codecs: Callable[[str], Codec] | None = None
    ) -> None:
        self.contract = contract
        self.config_warnings = list(contract.warnings)
        self.blocking = contract.kind == "sch"
        self._formats = formats
        self._target = target
        self._codecs = codecs
        self._has_ordered_last = False

    def apply(self, message: Message) -> Sequence[Message]:
        is_misplaced = self._is_misplaced(message)
        problems = () if is_misplaced else self._problems_of(message)
        ordered = self._in_order(message) if self._target and (is_misplaced or problems) else message
        self._has_ordered_last = ordered is not message
        if is_misplaced or ordered is not message:
            try:
                problems = self._problems_of(ordered)
            except DecodeError:
                self._problems_of(message)  # an error of the parser names a column of the document as it was written
                raise
        self._reject_invalid(self.contract.name, problems, ordered)
        return (ordered,)

    def _problems_of(self, message: Message) -> Sequence[Problem]:
        return self.contract.check(self._body_to_check(message), self._formats)

    def _is_misplaced(self, message: Message) -> bool:
        """Whether outgoing XML has an element out of order, so that it needs no full check before it is reordered.

        For valid XML this test would be a second check. So it runs only if the last message had to be reordered, or if
        the document is large: listing faults in all its rows takes quadratic time.
        """
        if self.contract.order is None or not (self._target and message.changed):
            return False
        body = message.body
        if type(body) is not bytes and message.tree_rules.xml and len(message.raw) > _LARGE_BYTES:
            body = message.written()
        if type(body) is not bytes:
            return False
        return (self._has_ordered_last or len(body) > _LARGE_BYTES) and self.contract.has_misplaced_element(body)

    def _in_order(self, message: Message) -> Message:
        """Gives XML that the route has made or changed the contract's order of elements and its namespaces. A sender's
        unchanged XML stays as it is.
        """
        if self.contract.order is not None and message.changed:
            with suppress(DecodeError, EncodeError):  # the findings of the check say more
                written = message.written()
                if (ordered := self.contract.order.apply(written, namespaces="all")) != written:
                    tree = message.tree if type(message.body) is bytes else message.body
                    return message.with_(body=ordered, tree=tree)
        return message

    def _reject_invalid(self, contract: str, problems: Sequence[Problem], message: Message) -> None:
        """Raises Invalid when there are findings. Contract, step and route decide what happens then."""
        if problems:
            raise Invalid(self._summary(contract, problems), errors=problems, place=problems[0].place, after=message)

    def _body_to_check(self, message: Message) -> Message:
        """Returns the message with the tree to check. Encoded bytes are decoded again, except for CSV and formats that
        only their `write` step can decode: there the tree before encoding is checked. A field list checks EDI as it
        is written, with the numbers that the write has added."""
        if self._codecs is None or type(message.body) is not bytes or self.contract.checks_xml:
            return message
        formats = (*_FORMATS, *_EDI_FORMATS) if self.contract.kind == "toml" else _FORMATS
        format = next((name for name in formats if name in message.media_type), "json")
        if message.tree is not None and (format == "csv" or format not in message.media_type):
            return message.with_(body=message.tree, tree=None)
        body = ContentType.parse(message.media_type).to_utf_8(message.body)
        return message.with_(body=self._codecs(format).decode(body).tree, format=format, tree=None)

    def _summary(self, contract: str, problems: Sequence[Problem]) -> str:
        first = problems[0]
        subject = f"what goes to {self._target} " if self._target else ""
        place = f"{first.place}: " if first.place else ""
        text = f"{subject}breaks contract {contract}: {place}{first.message}"
        return text if len(problems) == 1 else f"{text} (and {len(problems) - 1} more)"


class CheckVersions(Check):
    """Accepts several versions of a contract and converts each message to the newest version."""

    def __init__(self, contract: Any, formats: bool, context: Context) -> None:
        super().__init__(contract, formats)
        self._versions = contract
        self._maps = {name: context.mapping(name) for version in contract.versions for name in version.upcasts}
        self._warned: set[tuple[str, str]] = set()

    def apply(self, message: Message) -> Sequence[Message]:
        return self.apply_with_version(message, lambda version: None)

    def apply_with_version(self, message: Message, report: Callable[[Version], None]) -> Sequence[Message]:
        """Checks and converts the message like `apply`, and passes the version that it has to `report`."""
        version, problems = self._versions.find_version(message, self._formats)
        if not problems or problems[0].severity in ("warn", "note") or problems[0].code == "M372":
            report(version.dated)
        if not problems or problems[0].severity in ("warn", "note"):
            self._warn_about_sunset(version, message)
            for name in version.upcasts:
                message = message.with_body(self._maps[name].apply(message))
            if version.upcasts:
                problems = [*self._versions.versions[0].contract.check(message, self._formats), *problems]
        self._reject_invalid(version.contract.name, problems, message)
        return (message,)

    def _warn_about_sunset(self, version: Any, message: Message) -> None:
        """Logs a warning when a sender uses a version that ends, once for each sender."""
        name = version.contract.name
        if version.sunset is not None and (name, message.caller) not in self._warned:
            if len(self._warned) >= MAX_WARNED_SENDERS:
                self._warned.clear()
            self._warned.add((name, message.caller))
            sender = message.caller or "a sender"
            log.warning(
                "route %s: %s still sends %s, which is accepted only until %s",
                message.route,
                sender,
                name,
                version.sunset,
                extra={"message_id": message.uid},
            )


def _open(options: CheckOptions, context: Context) -> AbstractAsyncContextManager[Check]:
    contract = context.contract(options.contract)
    kind, _, place = context.name.partition(".")
    if kind in ("target", "topic"):
        codecs = cache(context.codec)
        return nullcontext(Check(contract, options.formats, f"{kind} {place.rpartition('.')[0]}", codecs))
    if hasattr(contract, "versions"):
        return nullcontext(CheckVersions(contract, options.formats, context))
    return nullcontext(Check(contract, options.formats))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="check",
            about="Checks the message against a contract: JSON Schema, XSD, Schematron, Avro, Protobuf or field list.",
            options=CheckOptions,
            main="contract",
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            effect=lambda options: StepEffect(body="same", contract=options.contract, reads_only_options=True),
            example='do = [{ read = "xml" }, { check = "partner-order@1", bad = "reply 422" }]',
        )
    ]
