"""Warns where a field with a data class goes to a target without TLS."""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.contracts.contract import Contract, field_path
from esb.config.contracts.field_list_parser import read_field_list
from esb.config.lint.fields.classified_fields import ANYWHERE, SAFE, Classified, Keys, Labels, merge
from esb.config.lint.option_texts import expressions_in
from esb.config.lint.plain_logins import links_of
from esb.config.lint.remotes import ContextOf
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.unavailable import each_of_step, protects_fields
from esb.config.specs.components import ComponentSpec, Place, StepSpec
from esb.config.specs.routes import RecipientSpec, RouteSpec
from esb.config.ways import steps_of, with_linked_targets
from esb.errors import EsbError, Problem, build_problem, join_first
from esb.message.shapes.walks import places_of
from esb.plugin.option_types import Template
from esb.plugin.remote_steps import requested_route

MAX_NAMED_FIELDS: Final = 3
_SOME_ITEMS: Final = re.compile(r"""\[(?!\s*\*\s*\]|["'])""")
"""Brackets that choose only some items of a list."""
_PLACEHOLDERS: Final = re.compile(r"(?<=\{).*(?=\})", re.DOTALL)


class _Way(Struct, frozen=True):
    """The position of a message that the TLS check follows: its route, the routes and targets that it has passed, and
    the classified fields with which it has entered the route.
    """

    route: RouteSpec
    through: tuple[str, ...]
    entered: Classified


class UnencryptedFields:
    """Finds the fields with a data class that reach a target without TLS (W680). It follows each route to its targets,
    also through other routes and topics.
    """

    def __init__(self, config: Config, contract_of: Callable[[str], Contract], context_of: ContextOf) -> None:
        self._config = config
        self._contract_of = contract_of
        self._context_of = context_of
        self._folder = config.contracts_folder
        self._graph = RouteGraph(config.routes)
        self._visited: set[object] = set()
        self._found: dict[tuple[Place, str], set[str]] = {}

    def check(self) -> list[Problem]:
        for route in self._config.routes.values():
            self._follow_route(route, Classified(), ())
        return [self._warning(*key, sorted(labels)) for key, labels in self._found.items()]

    def _warning(self, place: Place, target: str, labels: Sequence[str]) -> Problem:
        message = f'{place[0]} "{place[1]}": target "{target}" gets {join_first(labels, MAX_NAMED_FIELDS)}'
        hint = (
            "use TLS, or tokenize, encrypt, hash or remove such fields before they are sent. "
            "In a trusted network write tls = false in the target"
        )
        return self._config.locate(
            place, build_problem("W680", f"{message} without TLS", hint, waive_if="a step of your own protects them")
        )

    def _follow_route(self, route: RouteSpec | None, state: Classified, through: tuple[str, ...]) -> None:
        if route is None or route.name in through:
            return
        if (visit := (route.name, frozenset(state.labels.items()))) in self._visited:
            return
        self._visited.add(visit)
        way = _Way(route, (*through, route.name), state)
        state = self._after_steps(route.do, state, way)
        for steps, recipients in route.branches:
            after = self._after_steps(steps, state, way)
            for to in recipients:
                self._follow_recipient(to, after, way)

    def _follow_recipient(self, to: RecipientSpec, state: Classified, way: _Way) -> None:
        state = self._after_steps(to.do, state, way)
        if to.response is not None:  # it has another body, and the variables of its request
            variables = {keys: label for keys, label in state.labels.items() if keys[0] == "local"}
            self._follow_route(self._config.routes.get(to.response), Classified(variables), way.through)
        if to.topic is None:
            return self._send(to.name, to.place, state, way)
        for name in self._graph.subscribers(to.topic):
            self._follow_route(self._config.routes[name], state, way.through)
        return None

    def _send(self, name: str, place: Place, state: Classified, way: _Way) -> None:
        """Follows a message to a target, or to `route:NAME`."""
        if (route := requested_route(name)) is not None:
            return self._follow_route(self._config.routes.get(route), state, way.through)
        target = self._config.targets.get(name)
        if target is None or f"target {name}" in way.through:
            return None
        state = self._after_steps(target.do, state, replace(way, through=(*way.through, f"target {name}")))
        for part in self._config.find_targets(with_linked_targets([name], self._config.targets)):
            labels = state.exposed(("body", "header"), _expressions(part))
            links = links_of(self._config, part, self._context_of) if labels else []
            if any(link.exposes_messages and not link.is_trusted for link in links):
                self._found.setdefault((place, part.name), set()).update(labels)
            if part is target or target.component.shadow_targets is not None:  # a shadow has its own deliveries
                copied = self._original_of(way) if part.copies_original else state
                self._follow_route(self._config.routes.get(part.dead_letters or ""), copied, way.through)
        return None

    def _original_of(self, way: _Way) -> Classified:
        """Returns the classified fields of the message as it entered the route, which may have the fields of any
        contract of that route.
        """
        state = way.entered
        for step in steps_of(way.route, self._config.targets):
            if step.effect.contract is not None:
                state = state.with_contract(self._fields_of(step.effect.contract, state))
        return state

    def _after_steps(self, steps: Sequence[StepSpec], state: Classified, way: _Way) -> Classified:
        for step in steps:
            self._follow_requests(step, state, way)
            branches = [self._after_steps(inner, state, way) for inner in step.inner]
            if not branches or step.effect.body != "inner":
                branches.append(self._after_step(step, state))
            is_noted = (step.bad or way.route.bad).kind == "note" and not protects_fields(step)
            may_be_skipped = step.condition is not None or is_noted
            state = merge([*branches, state] if may_be_skipped else branches)
        return state

    def _follow_requests(self, step: StepSpec, state: Classified, way: _Way) -> None:
        """Follows the requests and copies of a step to their targets. A lookup sends only its key, and a masked copy
        has no hidden values.
        """
        if step.effect.lookup is not None:
            sent = _read_by(step, state)
            for request in step.request_maps:
                sent = {**sent, **state.in_map(request, self._config.maps)}
            state = state.with_values(("body",), sent)
        if step.effect.masks_copies:
            return
        for name in (*step.callees, *step.target_names):
            self._send(name, step.place, state, way)

    def _after_step(self, step: StepSpec, state: Classified) -> Classified:
        effect = step.effect
        before = state
        if effect.body == "read":
            state = replace(state, format=str(step.main_value))
        elif effect.body == "parts":
            path = str(step.main_value)
            state = state.with_parts(state.keys_of(path) or ("body", path))
        elif effect.body not in ("same", "written", "mapped"):
            state = replace(state, names=None)
        if effect.map is not None:
            state = self._after_map(step, next(iter(effect.sets), "body"), state)
        for text, place in expressions_in(step):
            if (path := str(place[-1])) in effect.sets:
                keys = state.keys_of(path)
                values = before.in_expression(text, state.keys_of(path.rpartition("[")[0]))
                changed = state.with_values(keys, values)
                state = merge([changed, state]) if _SOME_ITEMS.search(path) else changed
        for path in (*effect.removes, *effect.protects):
            state = state if _SOME_ITEMS.search(path) else state.with_values(state.keys_of(path), {(): SAFE})
        for path in effect.reveals:
            state = state.with_values(state.keys_of(path), {(): f"{path} (decrypted)"})
        return state if effect.contract is None else state.with_contract(self._fields_of(effect.contract, state))

    def _after_map(self, step: StepSpec, into: str, state: Classified) -> Classified:
        maps = self._config.maps
        name = str(step.effect.map)
        each = each_of_step(step)
        state = state.with_values(state.keys_of(into), state.in_each(each, maps) if each else state.in_map(name, maps))
        paths = [entry.path for entry in maps[name].entries if entry.role != "let"] if name in maps else []
        names = frozenset(path[0] for path in paths) if all(paths) else None
        return replace(state, format="", names=names) if into == "body" else state

    def _fields_of(self, contract: str, state: Classified) -> Labels:
        """The classified fields of a contract, or of all its versions."""
        versions = [contract] if "@" in contract else [file.stem for file in self._folder.glob(f"{contract}@*")]
        found: dict[Keys, str] = {}
        for name in versions or [contract]:
            with suppress(EsbError):
                for keys, data_class in self._classes_of(self._contract_of(name), state):
                    shown = keys[-1] if ANYWHERE in keys else field_path(keys[1:])
                    found[keys] = f"{shown} ({data_class})"
        return found

    def _classes_of(self, contract: Contract, state: Classified) -> Iterator[tuple[Keys, str]]:
        if not contract.secret:
            return
        if contract.kind == "toml":
            for line in read_field_list(contract.files[0], None).lines:
                if line.field.spec.data_class is not None and line.path.keys:
                    yield state.keys_of_path(line.path), line.field.spec.data_class
            return
        for name in sorted(contract.secret):
            places = [("body", *keys) for keys in places_of(name, contract.shape)]
            for keys in places or [("body", ANYWHERE, name)]:
                yield keys, self._config.field_classes.get(name, "secret")


def _expressions(spec: ComponentSpec) -> list[str]:
    """The expressions among the options of a component, and the placeholders of its templates."""
    texts = [text for text, _ in expressions_in(spec)]
    return [" ".join(_PLACEHOLDERS.findall(text)) if isinstance(text, Template) else text for text in texts]


def _read_by(step: StepSpec, state: Classified) -> Labels:
    return {(str(at),): label for at, label in enumerate(state.exposed((), _expressions(step)))}
