"""The details of one item that needs attention: its body at each stage, the attempts, and what to do next."""

import sqlite3
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypedDict

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.access.redactor import Redactor
from esb.admin.access.withheld_fields import Decisions, Errors
from esb.admin.held.actions import Circumstances, advise, list_actions, name_hold
from esb.admin.held.doubt_waivers import HeldDoubt, list_doubts, list_waivers
from esb.admin.held.failing_step import FailurePoint
from esb.admin.held.release_preview import ReleasePreview
from esb.admin.held.row_editing import CsvForm
from esb.admin.held.shown_responses import ResponseJson, read_responses
from esb.admin.held.titles import HeldFault, find_example, make_title
from esb.admin.held.wrong_values import list_named_paths
from esb.admin.messages.next_steps import HeldFacts, error_class_of, held_next_step
from esb.admin.repair.effect_words import EffectJson
from esb.admin.serializers import (
    AttemptJson,
    BodyJson,
    HeldItemJson,
    HoldJson,
    WithNext,
    attempt_json,
    dead_letter_json,
    decode_decision,
    format_time,
    to_text,
)
from esb.admin.store import dead_letter_queries, message_queries
from esb.admin.store.dead_letter_queries import DeadLetterBody, DeadLetterRecord
from esb.admin.store.failed_calls import FailedCall
from esb.admin.store_access import StoreAccess
from esb.config.contracts.waivers import FINDING_CODES, broken_rules, rule_name
from esb.config.model import Config
from esb.config.sections.part_keys import part_once
from esb.engine.routing.plan_context import decisions_to_show
from esb.engine.staged.bad_parts import TooManyBadParts
from esb.engine.store.outbox.newer_values import Outdated
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.records import file_name
from esb.errors import BodyDamaged
from esb.message.delivery_marks import planned_values
from esb.message.guesses import collecting_examples

PREVIEW_BYTES = 4000
"""Bytes of a body that are shown unless the whole body is requested."""

MAX_ANSWER_CHARS = 200

ReplayToFailure = Callable[[DeadLetterRecord, bytes], Awaitable[FailurePoint]]
"""Returns the point where the planning of a message failed, from the body that it was planned with."""
TryEdit = Callable[[DeadLetterRecord, bytes], Awaitable[DeadLetterRecord | None]]
"""Returns the record that a message would have if its edited body were held again; None if nothing shows that."""
NamedEncoding = Callable[[str, str], str]
"""Returns the encoding that the configuration names for the bodies of a route or a target."""


ErrorClass = TypedDict("ErrorClass", {"class": str})


class FailureJson(ErrorClass):
    """The facts about the failure of a held item: step, errors, attempts, and the message's headers and keys."""

    kind: str
    step: str
    code: str
    place: str
    errors: Errors
    table: str
    headers: dict[str, str]
    source: dict[str, object]
    keys: dict[str, str]
    decision: Decisions
    values: dict[str, str]
    history: list[AttemptJson]
    failed_calls: list[FailedCall]


class VersionsJson(TypedDict):
    """The redacted body of a held item: as received, at the failure, and as edited."""

    original: BodyJson | None
    failing: BodyJson | None
    edited: BodyJson | None


class EditJson(TypedDict):
    """When a held item's body was edited, by whom, and why."""

    at: str
    by: str
    why: str


class EditNote(TypedDict):
    """The last edit of a held item, as a sentence and as fields."""

    note: str
    edit: EditJson | None


class ConflictJson(TypedDict):
    """A conflict of a `once` key: the key, and how this message differs from the earlier one.

    `first` is the id of the message that had the key before; "" if this store does not know it.
    """

    key: str
    first: str
    differences: list[str]


class Destination(TypedDict):
    """Where the release of a held item goes. `address` has the options of the target with values of the message."""

    address: list[str]
    effects: list[EffectJson]


class HeldDetails(Destination, HeldItemJson, FailureJson, VersionsJson, EditNote, WithNext):
    """Everything that `esb held show` and the page of an item show about one held item."""

    is_edit_untried: bool
    failing_paths: list[str]
    """The fields that the failing expression reads, such as `body.qty`."""
    encoding: str
    csv: CsvForm | None
    warning: str
    corrected: str
    conflict: ConflictJson | None
    release: ReleasePreview | None
    responses: list[ResponseJson]
    waivers: list[str]
    """The lines of a `[[waive]]` for each doubt that holds the item."""


class BodyVersions(Struct, frozen=True):
    """The body as it was received, where the processing failed, and as a person edited it; None for a missing
    version."""

    original: bytes | None
    failing: bytes | None
    edited: bytes | None
    failing_expression: str = ""


class DeadLetterDetails(Struct, frozen=True):
    """Reads the details of held items from the store, and redacts them for the reader."""

    access: StoreAccess
    replay_to_failure: ReplayToFailure
    try_edit: TryEdit
    named_encoding: NamedEncoding
    csv_form: Callable[[str], CsvForm | None]
    config: Config
    read_destination: Callable[[DeadLetterRecord, Redactor], Awaitable[Destination]]

    async def describe(self, item: dead_letter_queries.DeadLetter, cut: int | None, redactor: Redactor) -> HeldDetails:
        """The details of one item. Each body is cut after `cut` bytes; None shows it whole."""
        record = await self.access.query(dead_letter_queries.read_details, item.id)
        assert record is not None, item.id
        edit = await self._read_last_edit(item) if item.edited else None
        is_edit_untried = _is_untried(edit, record)
        untried = await self._read_body(record.edited) if is_edit_untried else None
        tried = None if untried is None else await self.try_edit(record, untried)
        if tried is not None:  # the fault of the correction is the one to correct next
            record = tried
            is_edit_untried = False
        with collecting_examples() as examples:
            content = await self._read_versions(record, is_edit_untried=is_edit_untried)
        redactor = (await redactor.with_stored(self.access, record.journey, content.original)).with_body(content.edited)
        responses = await self.access.query(read_responses, record, self.config.routes.get(item.route))
        if responses.answers:  # a step may give a value of a response the name of a hidden field
            redactor = responses.teach(redactor).with_body(content.failing)
        if responses.repeat_login:
            content = replace(content, failing=None)
        versions = await _redact_versions(content, record, cut, redactor)
        example = find_example(examples, record.letter.reason, _pair_bodies(content, versions))
        return {
            **dead_letter_json(record.letter, redactor),
            **self._describe_failure(record, redactor),
            **versions,
            **_describe_edit(edit),
            "title": example or _make_title(record, redactor),
            "is_edit_untried": is_edit_untried,
            **await self.read_destination(record, redactor),
            "failing_paths": list(dict.fromkeys(list_named_paths(content.failing_expression))),
            "encoding": self.named_encoding(item.route, item.target),
            "csv": None if item.target else self.csv_form(item.route),
            "warning": "",
            "corrected": "",
            "conflict": None,
            "release": None,
            "responses": await responses.describe(redactor, cut, knows_secrets=content.failing is not None),
            "waivers": list_waivers(record.letter, record.journey.trace, self.config),
            "next": "",
        }

    async def read_hold(self, name: str, outdated: Outdated | None = None) -> HoldJson:
        """Reads why an item is held and which action is advised. `outdated` describes a newer value that the item would
        overwrite.
        """
        record = await self.access.query(dead_letter_queries.read_details, name)
        if record is None:
            return {}
        hold = _describe_hold(record, outdated, self.config)
        facts = await self.access.query(_read_circumstances, record, self.config)
        return {
            **hold,
            "advised": advise(hold["hold"], facts) or "",
            "is_reconfigured": record.journey.config_hash != self.config.hash,
        }

    async def read_title(self, name: str, redactor: Redactor) -> str:
        """Returns the title of an item for an operator; "" if the item does not exist."""
        record = await self.access.query(dead_letter_queries.read_details, name)
        return "" if record is None else _make_title(record, redactor)

    async def read_answer(self, name: str, redactor: Redactor) -> str:
        """The beginning of the target's last response to a delivery, on one line; "" when there was none."""
        record = await self.access.query(dead_letter_queries.read_details, name)
        if record is None or not record.attempts:
            return ""
        answer = record.attempts[-1].params.get("evidence")
        if not answer:
            return ""
        redactor = await self._with_bodies(record, redactor)  # a response may quote hidden values
        text = " ".join(redactor.redact_answer(to_text(answer)).split())
        return text if len(text) <= MAX_ANSWER_CHARS else f"{text[:MAX_ANSWER_CHARS]}..."

    async def read_redactor(self, name: str, redactor: Redactor) -> Redactor:
        """Returns a copy of the redactor that also knows the hidden values of this item."""
        record = await self.access.query(dead_letter_queries.read_details, name)
        return redactor if record is None else await self._with_bodies(record, redactor)

    async def _with_bodies(self, record: DeadLetterRecord, redactor: Redactor) -> Redactor:
        original = record.original
        body = None if original is None else await self.access.read_shown(original.data, original.file)
        redactor = await redactor.with_stored(self.access, record.journey, body)
        return redactor.with_body(await self._read_body(record.edited))

    async def read_bodies(self, name: str) -> Sequence[bytes | None]:
        """Every version of an item's body: as received, at the failure, and edited."""
        record = await self.access.query(dead_letter_queries.read_details, name)
        if record is None:
            return ()
        edit = None if record.edited is None else await self._read_last_edit(record.letter)
        content = await self._read_versions(record, is_edit_untried=_is_untried(edit, record))
        return content.original, content.failing, content.edited

    async def read_current(self, name: str) -> tuple[bytes, str, str] | None:
        """The body that a release sends, with its media type and its named encoding; None when there is none."""
        record = await self.access.query(dead_letter_queries.read_details, name)
        if record is None:
            return None
        body = await self._read_body(record.edited or record.sent)
        if body is None:
            return None
        return body, _sent_media(record), self.named_encoding(record.letter.route, record.letter.target)

    async def _read_last_edit(self, item: dead_letter_queries.DeadLetter) -> message_queries.ActionRow | None:
        object = f"message {item.uid}" if item.kind == "message" else f"delivery {item.id}"
        return await self.access.query(message_queries.last_action, "edit", object)

    async def _read_versions(self, record: DeadLetterRecord, *, is_edit_untried: bool) -> BodyVersions:
        """Reads the versions of an item's body. A message is planned again, to get its body at the failing step."""
        original = await self._read_body(record.original)
        edited = await self._read_body(record.edited)
        tried_again = None if is_edit_untried else edited
        if record.letter.kind == "delivery":
            sent = tried_again if tried_again is not None else await self._read_body(record.sent)
            return BodyVersions(original, sent, edited)
        planned = tried_again if tried_again is not None else original
        point = FailurePoint() if planned is None else await self.replay_to_failure(record, planned)
        return BodyVersions(original, point.body, edited, point.expression)

    async def _read_body(self, body: DeadLetterBody | None) -> bytes | None:
        """Reads a stored body. Returns None for a missing body, and also for a damaged one: it must not be edited and
        sent, but its item must still be shown.
        """
        with suppress(BodyDamaged):
            return None if body is None else await self.access.read_body(body.data, body.file)
        return None

    def _describe_failure(self, record: DeadLetterRecord, redactor: Redactor) -> FailureJson:
        letter = record.letter
        journey = record.journey
        values = planned_values(record.values)
        rules = [rule_name(error["message"], error.get("place", "")) for error in record.errors]
        return {
            "kind": letter.kind,
            "step": redactor.redact_step(letter.route, record.step) or ("deliver" if letter.kind == "delivery" else ""),
            "class": error_class_of(record),
            "code": record.code,
            "place": self.config.names.shown_part(record.place) if record.attempts else record.place,
            "errors": [
                {**redactor.redact_decisions(error), "rule": rule}
                for error, rule in zip(record.errors, rules, strict=True)
            ],
            "table": journey.config_hash,
            "headers": redactor.redact_fields(journey.headers),
            "source": redactor.redact_source(journey.source),
            "keys": redactor.redact_keys(letter.route, journey.message.keys),
            "decision": redactor.redact_trace(letter.route, decode_decision(journey.trace)),
            "values": redactor.with_placeholders(values).redact_fields(values),
            "history": [attempt_json(item, redactor) for item in record.attempts or record.call_attempts],
            "failed_calls": list(record.failed_calls),
        }


def _make_title(record: DeadLetterRecord, redactor: Redactor) -> str:
    letter = record.letter
    if letter.kind == "delivery":
        fault = HeldFault.of_delivery(letter.cause, letter.state, record.kind, maybe_sent=record.maybe_sent)
    else:
        fault = HeldFault.of_message(letter.cause, unpack_values(record.journey.trace or None))
    return make_title(fault, letter.reason, redactor.redact_text)


def _pair_bodies(content: BodyVersions, shown: VersionsJson) -> list[tuple[bytes, str]]:
    """Returns the received and the edited body, each with the text that the reader gets of it."""
    pairs = ((content.original, shown["original"]), (content.edited, shown["edited"]))
    return [(data, body.get("text", "")) for data, body in pairs if data is not None and body is not None]


def _describe_hold(record: DeadLetterRecord, outdated: Outdated | None, config: Config) -> HoldJson:
    """Classifies why an item is held, with regard to newer values, and names the rule that can be waived."""
    letter = record.letter
    can_waive = letter.state == "quarantined" and record.code in (*FINDING_CODES, TooManyBadParts.code)
    rule = broken_rules({"errors": record.errors})[0] if can_waive else ""
    hold = name_hold(letter.cause, letter.state, error_class_of(record), rule=rule, maybe_sent=record.maybe_sent)
    route = config.routes.get(letter.route)
    decision: HoldJson = {"waivable": rule}
    if doubts := list_doubts(letter, record.journey.trace, config):
        decision = _describe_doubt(doubts[0])
        hold = decision["hold"] if letter.cause in ("", "doubted") else hold
    if hold == "undecided" and record.step == "cases":
        hold = "parked-by-case"  # it has no target to which it could be sent anyway
    is_row_of_file = record.journey.message.made == "part" and file_name(record.journey.source)
    if hold == "duplicate" and is_row_of_file and (route is None or part_once(route) is None):
        hold = "seems-duplicate"  # without a key it is a guess, which must not advise a discard
    if list_actions(hold) == ("discard",):
        return {"hold": hold, "waivable": ""}
    if letter.is_outdated:
        hold = "replaced"
    elif outdated is not None:
        is_certain = outdated.is_needless and outdated.has_arrived and not outdated.doubt
        uncertain = "outdated" if "try-again" in list_actions(hold) else "order-unknown"
        hold = "replaced" if is_certain else uncertain
    return {**decision, "hold": hold}


def _describe_doubt(doubt: HeldDoubt) -> HoldJson:
    if doubt.reading is None:
        return {"hold": "no-reading", "waivable": "", "doubt": doubt.name}
    return {
        "hold": "asked-once" if doubt.is_asked_once else "doubted",
        "waivable": doubt.rule,
        "doubt": doubt.name,
        "reading": doubt.reading.text,
        "is_harmful": doubt.reading.is_harmful,
    }


def _read_circumstances(db: sqlite3.Connection, record: DeadLetterRecord, config: Config) -> Circumstances:
    """Collects the facts from which `advise` chooses the action for an item."""
    letter = record.letter
    route = config.routes.get(letter.route)
    sent = message_queries.read_sent_records(db, record.journey.message.row).get(letter.row) if letter.target else None
    decisions = decisions_to_show(record.journey.trace)
    has_no_case = record.step == "cases" and not (letter.target or letter.cause or decisions.cases or decisions.errors)
    return Circumstances(
        code=record.code,
        status=sent.record.status if sent else None,
        attempts=frozenset(attempt.kind for attempt in record.attempts or record.call_attempts),
        maybe_sent=record.maybe_sent,
        has_body=(record.edited or record.sent) is not None,
        has_target=letter.target in config.targets,
        lacks_value=has_no_case and bool(decisions.missing and route and route.missing),
        may_be_response=bool(read_responses(db, record, route).suspects.steps),
    )


def describe_next_step(details: HeldDetails) -> str:
    """Returns the advice for a held item, with the commands to type. The details must have its `hold` already."""
    facts = HeldFacts(
        id=details["id"],
        hold=details.get("hold", ""),
        route=details["route"],
        target=details["target"],
        group=details["group"],
        error_class=details["class"],
        code=details["code"],
        rule=details.get("waivable", ""),
        is_corrected=details["is_edit_untried"],
        advised=details.get("advised", ""),
        has_asked=bool(details["responses"] or details["failed_calls"]),
        has_written=details["release"] is not None,
        is_edited=details["edit"] is not None,
    )
    return held_next_step(facts)


def _is_untried(edit: message_queries.ActionRow | None, record: DeadLetterRecord) -> bool:
    """Whether an item was edited after its last failure."""
    return edit is not None and edit.at > _last_failure_time(record)


def _last_failure_time(record: DeadLetterRecord) -> float:
    """The time of the last failure."""
    if record.attempts:
        return record.attempts[-1].at
    return record.letter.ended_at or record.letter.accepted_at


def _sent_media(record: DeadLetterRecord) -> str:
    return record.journey.media if record.sent is None else record.sent.media or record.journey.media


async def _redact_versions(
    content: BodyVersions, record: DeadLetterRecord, cut: int | None, redactor: Redactor
) -> VersionsJson:
    sent = _sent_media(record)
    redact_failing = redactor.redact_body if content.failing == content.original else redactor.redact_output
    return {
        "original": await redactor.redact_body(content.original, record.journey.media, cut),
        "failing": await redact_failing(content.failing, sent if record.letter.kind == "delivery" else "", cut),
        "edited": await redactor.redact_body(content.edited, sent, cut),
    }


def _describe_edit(edit: message_queries.ActionRow | None) -> EditNote:
    if edit is None:
        return {"note": "", "edit": None}
    why = f" ({edit.why})" if edit.why else ""
    who = f" by {edit.actor}" if edit.actor else ""
    return {
        "note": f"edited {format_time(edit.at)}{who}{why}: the edited body is sent, and the original is kept",
        "edit": {"at": format_time(edit.at), "by": edit.actor, "why": edit.why},
    }
