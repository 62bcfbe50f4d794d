"""Follows the body into the targets that get copies or requests from a step."""

from collections.abc import Callable, Collection

from msgspec.structs import replace

from esb.config.lint.fields.body_flow import BodyFlow
from esb.config.lint.fields.body_state import BodyState
from esb.config.lint.fields.written_fields import WrittenBody
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RecipientSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.ways import links_of_step
from esb.plugin.option_types import RequestTemplate


class BodiesAside:
    """Checks that the targets which get copies or requests from the steps of one route can work on the bodies sent.

    Targets that are `incomplete` have an error already.
    """

    def __init__(
        self, config: Config, diagnostics: Diagnostics, new_flow: Callable[[], BodyFlow], incomplete: Collection[Place]
    ) -> None:
        self._config = config
        self._diagnostics = diagnostics
        self._new_flow = new_flow
        self._incomplete = incomplete

    def check(self, flow: BodyFlow, passed: tuple[str, ...] = ()) -> None:
        """Checks that each target which gets a copy or a request from the steps in `flow` can work on the body sent. A
        copy is not followed into a target that it has `passed` already.
        """
        for step, body in flow.sending_steps:
            for link, name in links_of_step(step):
                if name in passed or name not in self._config.targets or ("target", name) in self._incomplete:
                    continue
                to = RecipientSpec(place=step.place, target=name)
                sent = _body_of_copy(step, body) if link == "copy" else _body_of_request(step, body)
                onward = self._new_flow()  # the bodies that the route's own flow has seen can lead to errors
                with self._diagnostics.behind_step(name):
                    if link == "copy" and sent.kind == "mapped":  # it is written before the steps of its target
                        onward.check_output(to, sent)
                    else:
                        onward.check_recipient(to, sent)
                self.check(onward, (*passed, name))


def _body_of_copy(step: StepSpec, body: BodyState) -> BodyState:
    """The body of a step's copies. A step of another author may send anything."""
    return replace(body, header_once=False) if step.component.trusted else BodyState("unknown")


def _body_of_request(step: StepSpec, body: BodyState) -> BodyState:
    """The body of a step's requests, as far as it is certain."""
    contents = {value for _, value in leaves(step.options) if isinstance(value, RequestTemplate)}
    if not step.component.trusted or contents - {"{body}"}:
        return BodyState("unknown")
    if contents and body.kind in ("tree", "mapped"):
        body = BodyState("tree", "json", fields=body.fields)
    elif contents and body.kind != "bytes":
        return BodyState("unknown")
    has_own_fields = bool(step.effect.sets) and not step.effect.responses  # a later request has the earlier responses
    if has_own_fields or getattr(step.options, "page", None):  # the request for a page has its number or cursor
        body = replace(body, fields=None, text_format="", output=WrittenBody())
    return replace(body, header_once=False)
