"""Decides from the answer to a question whether a delivery has arrived. Pure."""

import re
from collections.abc import Mapping
from typing import Any, Final, Literal

from msgspec import Struct

from esb.config.specs.targets import AskFirst
from esb.engine.routing.component_services import BusServices
from esb.errors import EsbError, ExpressionError
from esb.message.bodies.diff import answer_reader
from esb.plugin.compiled import Program
from esb.plugin.targets import Reply

_BEGIN_OF_XML: Final = re.compile(rb"(?:\xef\xbb\xbf)?\s*<")


class ArrivalVerdict(Struct, frozen=True):
    """The finding whether a delivery has arrived. The kind "later" means that the question has got no answer. `text`
    has the reason, and `reply` replaces the lost response.
    """

    kind: Literal["arrived", "not arrived", "unknown", "later"]
    text: str
    reply: Reply | None = None


class AnswerRules:
    """The conditions of one `ask_first`. A verdict needs exactly one of them to be true."""

    def __init__(self, spec: AskFirst, services: BusServices) -> None:
        self._conditions = {
            "arrived": services.expression(spec.arrived),
            "not_arrived": services.expression(spec.not_arrived),
        }
        self._response = None if spec.response is None else services.expression(spec.response)
        self._read = answer_reader(services.codec)
        self._json = services.codec("json", {})

    def judge(self, answer: Reply, *, is_refusal: bool = False) -> ArrivalVerdict:
        """Decides from an answer whether the delivery has arrived.

        A refusal, such as 404, counts only for a condition that reads `status`: the page of an error lacks the same
        fields as an empty result.
        """
        variables = self._variables(answer)
        answered = f"answered {answer.status}"
        faults = {name: _fault(program, variables, is_refusal) for name, program in self._conditions.items()}
        if all(faults.values()):
            reasons = ", and ".join(f"`{name}` {fault}" for name, fault in faults.items())
            return ArrivalVerdict("unknown", f"{answered}: {reasons}")
        if not any(faults.values()):
            return ArrivalVerdict("unknown", f"{answered}: both `arrived` and `not_arrived` are true")
        if not faults["arrived"]:
            return self._arrived(variables, answered)
        if answer.further:
            return ArrivalVerdict("unknown", f"{answered}, and it may be on a further page ({answer.further})")
        return ArrivalVerdict("not arrived", answered)

    def _variables(self, answer: Reply) -> Mapping[str, Any]:
        """Returns the variables `status` and `reply` for the conditions. `reply` is a tree, or else a text. An empty
        body gives none, so that no condition on it is true.
        """
        if not answer.body.strip():
            return {"status": answer.status}
        media = answer.media_type or ("application/xml" if _BEGIN_OF_XML.match(answer.body) else "")
        tree = self._read(answer.body, media)
        if tree is None and answer.body.strip() != b"null":
            tree = answer.body.decode("utf-8", "replace").strip()
        return {"status": answer.status, "reply": tree}

    def _arrived(self, variables: Mapping[str, Any], answered: str) -> ArrivalVerdict:
        if self._response is None:
            return ArrivalVerdict("arrived", answered)
        try:
            return ArrivalVerdict(
                "arrived", answered, Reply(body=self._json.encode(self._response.evaluate(variables)))
            )
        except EsbError as error:
            return ArrivalVerdict("arrived", f"{answered}, but `response` cannot be computed: {error}")


def _fault(condition: Program, variables: Mapping[str, Any], is_refusal: bool) -> str:
    """The reason why a condition does not hold; "" when it does."""
    if is_refusal and not condition.reads("status"):
        return "does not read the status, so it applies only to 2xx"
    try:
        return "" if condition.evaluate(variables) is True else "is false"
    except ExpressionError as error:
        return f"cannot be decided: {error}" if "reply" in variables else "needs a reply, which is empty"
