"""Plans the copies that steps such as `tap` send aside. Each is a message of its own."""

from collections.abc import Sequence
from hashlib import sha256
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.compiled_route import CompiledRoute, all_steps
from esb.engine.routing.decimal_marks import marks_of
from esb.engine.routing.masked_text import mask_for, with_message
from esb.engine.routing.plan_context import DecisionLog, PlanContext, encode_decisions
from esb.engine.routing.recipient_list import RecipientList
from esb.engine.routing.step_runner import PlanEnded, StepRunner
from esb.engine.routing.stored_types import encode_types
from esb.engine.routing.stored_variables import source_with_variables
from esb.engine.store.records import NewBody, NewMessage
from esb.errors import PLUGIN_ERRORS, NotReady, describe
from esb.message.bodies.content_type import is_json
from esb.message.delivery_marks import with_pair, without_times, without_variables
from esb.message.guesses import WORK, Work, call_with
from esb.message.ids import derived_uid
from esb.message.masking import searchable_text
from esb.message.message import Copy, Headers, Message
from esb.plugin.codecs import Codec

_PARENT: Final = "parent of the copy"
_TREE: Final = "body of the copy"
_DIGEST: Final = "digest of the copy"


class PendingCopy(Struct, frozen=True):
    """A copy that a step has sent aside, before it is planned."""

    message: Message
    marks: Copy
    number: str
    """Makes its id differ from those of the other copies of its message."""
    original_uid: str
    passed_targets: tuple[str, ...]
    """For a copy of a copy: the targets whose steps have led to it."""


class CopyPlanner:
    """Plans the copies of one route. A copy that fails is a dead letter, and does not affect its original."""

    def __init__(self, route: CompiledRoute, steps: StepRunner, recipients: RecipientList) -> None:
        self._route = route
        self._steps = steps
        self._recipients = recipients

    def plan_all(self, context: PlanContext, *, is_held: bool = False) -> Sequence[NewMessage]:
        """Plans the copies that steps have sent aside, and those that the steps of their targets send.

        A copy that fails makes no dead letter if the original `is_held`, because its release tries again."""
        copies: list[NewMessage] = []
        pending = _list_copies(context, parent=None)
        for item in pending:  # the list grows
            target = item.marks.target
            if target and target not in self._route.taps:
                self._note_no_copy(item, "this configuration has no such target", context)
                continue
            copy = self._mask_copy(item.message) if item.marks.masked else item.message
            copy = copy.with_(uid=derived_uid(copy.uid, "tap", target, item.number), aside=None)
            work = self._work_on(item, context)
            try:
                new, copy_context = call_with(WORK, work, self._plan, copy, item.marks)
            except NotReady:
                raise
            except PLUGIN_ERRORS as error:
                self._note_no_copy(item, describe(error), context)
                if not (is_held or _is_dropped(error)):
                    copies.append(self._record_failure(copy, target, error))
                continue
            copies.append(new)
            context.decisions.doubts += copy_context.decisions.doubts
            if copy_context.copies and not item.marks.pair:
                pending += _list_copies(copy_context, parent=item)
        return copies

    def plan_released(self, stored: Message, decisions: DecisionLog, json: Codec) -> NewMessage:
        """Plans a copy that was a dead letter again, only for its own target. That of a part comes with its tree."""
        target = decisions.copy_for
        context = PlanContext(DecisionLog(), stored.raw, stored.headers)
        copy = stored
        try:
            if target not in self._route.taps:
                raise PlanEnded("dead", "this copy cannot be made again. Discard it")
            copy = _restore_values(self._read_again(stored, decisions.format, json, context))
            new, context = self._plan(copy, Copy(target))
        except NotReady:
            raise
        except PLUGIN_ERRORS as error:
            failed = self._record_failure(copy, target, error)
            state = "dropped" if _is_dropped(error) else failed.state
            return replace(failed, state=state, source=stored.source, trace=encode_decisions(decisions))
        return replace(new, made_messages=self.plan_all(context), trace=encode_decisions(decisions))

    def _read_again(self, stored: Message, format_name: str, json: Codec, context: PlanContext) -> Message:
        """Returns a stored copy with the tree that it had when it was sent aside, if it had one."""
        if not format_name or type(stored.body) is not bytes:
            return stored
        reads = [step for step in all_steps(self._route) if step.kind == "read" and step.step.format == format_name]
        if reads and stored.media_type != json.media_type:
            return self._steps.run(reads[:1], [stored], context)[0]
        decoded = json.decode(stored.raw or b"")
        return stored.with_(body=decoded.tree, format="json", codec=json, origin=decoded, changed=False)

    def _note_no_copy(self, copy: PendingCopy, reason: str, context: PlanContext) -> None:
        masked = mask_for(self._route, copy.message).values(reason)
        context.decisions.notes += (f"no copy for {copy.marks.target}: {masked}",)

    def _work_on(self, copy: PendingCopy, context: PlanContext) -> Work:
        """Returns the `Work` context in which a tapped copy is planned. For a message with XML it is a new one that
        checks the copy for lost namespaces and element order, else the current one.
        """
        if not copy.message.documents:
            return WORK.get()
        return Work(
            self._route.report_guess,
            place=self._route.place,
            route=self._route.spec.name,
            uid=copy.original_uid,
            keep_doubt=context.decisions.keep_doubt,
            documents=[],
            lookup_log=context.decisions,
            lookup_versions={},
            is_waived=self._route.is_waived,
        )

    def _plan(self, copy: Message, marks: Copy) -> tuple[NewMessage, PlanContext]:
        """Plans one copy. Returns its record, and the context in which the steps of its target have run."""
        data = self._bytes_of(copy)
        is_rewritten = copy.changed and copy.origin is not None and bool(copy.origin.found_mark or copy.origin.refusal)
        copy = copy.with_(raw=data, changed=is_rewritten)  # its found form is gone
        context = PlanContext(DecisionLog(), data, copy.headers)
        if marks.target:
            self._recipients.add_delivery(self._route.taps[marks.target], copy, context)
        if marks.pair:
            context.deliveries[:] = [
                replace(delivery, values=with_pair(delivery.values, marks.pair, marks.beside))
                for delivery in context.deliveries
            ]
        return replace(self._record(copy, data), deliveries=context.deliveries), context

    def _record_failure(self, copy: Message, target: str, error: BaseException) -> NewMessage:
        """Builds the dead letter of a copy, with all that its release needs. A copy that cannot be stored whole is
        never sent."""
        reason = mask_for(self._route, copy).values(f"the copy for {target} cannot be made: {describe(error)}")
        data = b""
        try:
            data = self._bytes_of(copy)
            source = without_times(source_with_variables(_save_values(copy, data)))
        except PLUGIN_ERRORS:
            return replace(self._record(copy, data), state="dead", reason=reason)
        trace = encode_decisions(_describe_copy(copy, target))
        return replace(self._record(copy, data), source=source, state="dead", reason=reason, trace=trace)

    def _record(self, copy: Message, data: bytes) -> NewMessage:
        return NewMessage(
            uid=copy.uid,
            made="tap",
            route=self._route.spec.name,
            accepted_at=copy.accepted_at,
            body=NewBody(data=data, size=len(data), media=copy.media_type),
            headers=copy.headers,
            source=without_times(without_variables(copy.source)),
            caller=copy.caller,
            config_hash=self._route.config_hash,
        )

    def _bytes_of(self, copy: Message) -> bytes:
        return copy.body if type(copy.body) is bytes else self._recipients.write_body(copy)

    def _mask_copy(self, copy: Message) -> Message:
        """The copy without hidden values.

        A tree is always written again, even if nothing in it is hidden: the original bytes may contain more than the
        tree."""
        mask = with_message(self._route.mask, copy)
        copy = copy.with_(
            headers=Headers(mask.tree(dict(copy.headers))), source=mask.source(copy.source), local=mask.tree(copy.local)
        )
        if type(copy.body) is not bytes:
            return copy.with_(body=mask.tree(copy.body), changed=True)
        return copy.with_(body=mask.body(searchable_text(copy.body)).encode())


def _describe_copy(copy: Message, target: str) -> DecisionLog:
    """Returns what is needed to read the stored bytes of a copy again."""
    if type(copy.body) is bytes:
        return DecisionLog(copy_for=target)
    decisions = DecisionLog(copy_for=target, format=copy.format or "json")
    if copy.part is not None and "gathered" not in copy.source:
        decisions.copied_part = (copy.part["index"], copy.part["count"], copy.part["last"], copy.part["line"])
        if copy.raw_is_json and (not copy.changed or is_json(copy.codec.media_type)):
            decisions.raw_json = True
            decisions.marks = marks_of(copy)
            decisions.types = encode_types(copy.body, decisions.marks), b""
    return decisions


def _is_dropped(error: BaseException) -> bool:
    """Whether a filter or `bad = "drop"` has ended the copy."""
    return isinstance(error, PlanEnded) and error.state == "dropped"


def _list_copies(context: PlanContext, parent: PendingCopy | None) -> list[PendingCopy]:
    """The copies to plan for a message, or for the copy `parent`. Targets that tap each other get one copy each."""
    passed = () if parent is None else (*parent.passed_targets, parent.marks.target)
    copies = []
    for count, message in enumerate(context.copies, 1):
        marks = message.aside
        assert isinstance(marks, Copy)
        has_nothing_to_compare = marks.pair and not context.deliveries
        if has_nothing_to_compare or marks.target in passed:
            continue
        uid = message.uid if parent is None else parent.original_uid
        number = f"{context.first_step}.{count}"
        copies.append(PendingCopy(message, marks, number, original_uid=uid, passed_targets=passed))
    return copies


def _save_values(copy: Message, data: bytes) -> Message:
    """Returns a failed copy with the values that its bytes `data` lack: `parent`, and the types that steps have set.
    They are among its variables, under names that no expression can set."""
    local = dict(copy.local)
    if copy.parent:
        local[_PARENT] = copy.parent
    if copy.changed and type(copy.body) is not bytes:
        local |= {_TREE: copy.body, _DIGEST: sha256(data).hexdigest()}
    return copy.with_(local=local)


def _restore_values(copy: Message) -> Message:
    """Returns a stored copy, which was read again, with its saved values. A body that an operator has edited stays."""
    local = dict(copy.local)
    parent = local.pop(_PARENT, copy.parent)
    tree = local.pop(_TREE, None)
    is_unedited = local.pop(_DIGEST, "") == sha256(copy.raw or b"").hexdigest()
    return copy.with_(local=local, parent=parent, body=tree if is_unedited else copy.body)
