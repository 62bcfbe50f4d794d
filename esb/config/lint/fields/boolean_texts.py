"""Warns of booleans that a WSDL or a contract declares, and that leave as strings in a format which has booleans."""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.contracts.folder import ContractFolder
from esb.config.lint.component_files import DescribedPeer, received_shape
from esb.config.lint.fields.known_fields import path_keys
from esb.config.lint.fields.text_values import NO_TEXT, TextSource, TextValue, ValueTracer, Variables, either_value
from esb.config.lint.option_texts import expressions_in
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.option_values import leaves
from esb.config.sections.unavailable import each_of_step
from esb.config.specs.components import ComponentSpec, Place, StepSpec
from esb.config.specs.routes import RecipientSpec
from esb.config.toml.diagnostics import Diagnostics, SourceMap
from esb.config.ways import links_of_step, steps_of_config, with_linked_targets
from esb.errors import Problem, build_problem, join_first
from esb.groups import group_pairs
from esb.message.trees.tree_path import TreePath
from esb.message.trees.tree_rules import TreeRules
from esb.plugin.option_types import RequestMap, RequestTemplate
from esb.plugin.registry import Registry

_WITH_BOOLEANS: Final = ("json", "jsonl", "yaml", "msgpack")
"""The formats that tell a boolean from a string, and have no schema by which they would convert it."""
_CONVERTING: Final = frozenset({"arranges xml", "typed columns"})
"""The traits of a source or target that does not pass JSON on as it is."""
MAX_NAMED_FIELDS: Final = 3


class _State(Struct, frozen=True):
    """What the linter knows about the fields of a message that are strings and may stand for booleans, on its way
    through the `routes`.

    `format` is the one in which its body would be sent now, and `has_booleans` whether that format has them.
    `written_at` is the place of its write. `senders` are the steps that have sent it as a copy or a request.
    """

    routes: tuple[str, ...]
    body: TextValue = NO_TEXT
    local: TextValue = NO_TEXT
    format: str = ""
    has_booleans: bool = False
    written_at: Place = ()
    senders: tuple[Place, ...] = ()

    @property
    def variables(self) -> Variables:
        return {"body": self.body, "local": self.local}

    def in_format_of(self, step: StepSpec) -> _State:
        """The state with the format that a read or a write names."""
        written_at = (*step.place, step.component.name) if step.effect.body == "written" else ()
        has_booleans = step.main_value in _WITH_BOOLEANS
        return replace(self, format=str(step.main_value), has_booleans=has_booleans, written_at=written_at)

    def as_json(self, body: TextValue) -> _State:
        """The state with a new body, which the bus itself would write as JSON."""
        return replace(self, body=body, format="json", has_booleans=True, written_at=())

    def with_value(self, path: TreePath | None, value: TextValue) -> _State:
        if path is None:
            return self
        if path.root == "local":
            return replace(self, local=self.local.with_field(path.keys, value))
        return replace(self, body=self.body.with_field(path.keys, value))


def find_boolean_texts(config: Config, registry: Registry, peers: Mapping[Place, DescribedPeer]) -> list[Problem]:
    """Returns a warning W446 for each place where a declared boolean is sent as a string, in all routes. `peers`
    describe the XML that the sources and targets at these places receive.
    """
    if not peers and not any(step.effect.contract for step in steps_of_config(config)):
        return []
    expressions = ExpressionChecker(config, registry, Diagnostics(SourceMap()))
    return _BooleanFlow(config, ValueTracer(config.maps, expressions), peers).check()


class _BooleanFlow:
    """Follows each route to its receivers, also through other routes and topics, to find declared booleans that are
    sent as strings.
    """

    def __init__(self, config: Config, tracer: ValueTracer, peers: Mapping[Place, DescribedPeer]) -> None:
        self._config = config
        self._tracer = tracer
        self._peers = peers
        self._shape_of = cache(ContractFolder(config.contracts_folder, compiled=config.compiled_schemas).shape)
        self._graph = RouteGraph(config.routes)
        self._entered: dict[str, list[tuple[TextValue, str]]] = {}
        self._received: dict[Place, TextValue] = {}
        self._found: list[Problem] = []

    def check(self) -> list[Problem]:
        for route in self._config.routes.values():
            described = [self._received_by(source) for source in route.sources if source.place in self._peers]
            for body in described or [NO_TEXT]:
                self._follow_route(route.name, _State((), body, format="xml" if described else ""))
        return list(dict.fromkeys(self._found))

    def _received_by(self, spec: ComponentSpec) -> TextValue:
        """Returns the declared structure of the XML that a source or a target receives, as from its WSDL."""
        if spec.place not in self._received:
            shape = received_shape(self._peers[spec.place])
            self._received[spec.place] = TextValue(shape=shape, declared_by=str(spec.main_value))
        return self._received[spec.place]

    def _follow_route(self, name: str, state: _State) -> None:
        route = self._config.routes.get(name)
        entered = self._entered.setdefault(name, [])
        if route is None or name in state.routes or (state.body, state.format) in entered:
            return
        entered.append((state.body, state.format))
        state = self._after_steps(route.do, replace(state, routes=(*state.routes, name)))
        for steps, recipients in route.branches:
            after = self._after_steps(steps, state)
            for to in recipients:
                self._follow_recipient(to, after)

    def _follow_recipient(self, to: RecipientSpec, state: _State) -> None:
        state = self._after_steps(to.do, state)
        if to.response is not None:
            self._follow_route(to.response, _State(state.routes, self._response_of(to.name), state.local, "xml"))
        self._send(to.name, to.place, state)

    def _send(self, name: str, place: Place, state: _State) -> None:
        """Continues the search for booleans that are sent as strings in the target, route or topic that gets a body."""
        kind, _, own_name = name.partition(":")
        if name in self._config.targets:
            self._send_to_target(name, place, state)
        elif kind == "topic":
            for route in self._graph.subscribers(own_name):
                self._follow_route(route, state)
        else:
            self._follow_route(own_name, state)

    def _send_to_target(self, name: str, place: Place, state: _State) -> None:
        config = self._config
        state = self._after_steps(config.targets[name].do, state)
        members = config.find_targets(with_linked_targets([name], config.targets, without=("question",)))
        if state.has_booleans and all(_CONVERTING.isdisjoint(member.traits) for member in members):
            self._report(state, state.written_at or place)

    def _response_of(self, name: str) -> TextValue:
        """The response of a target, or of the members of a group."""
        members = self._config.find_targets(with_linked_targets([name], self._config.targets, without=("question",)))
        return next((self._received_by(member) for member in members if member.place in self._peers), NO_TEXT)

    def _after_steps(self, steps: Sequence[StepSpec], state: _State) -> _State:
        """Tracks through these steps which fields of a message are strings that may stand for booleans, also in the
        copies and requests that they send. Returns the state after them. A step with an `if` is taken to run.
        """
        for step in steps:
            self._follow_side_ways(step, state)
            state = self._after_inner_steps(step, state) if step.inner else self._after_step(step, state)
        return state

    def _after_inner_steps(self, step: StepSpec, state: _State) -> _State:
        states = [self._after_steps(inner, state) for inner in step.inner]
        body = either_value([one.body for one in states])
        return next(one for one in states if one.body == body)

    def _after_step(self, step: StepSpec, state: _State) -> _State:
        effect = step.effect
        if effect.contract is not None:
            return replace(state, body=self._checked(state, effect.contract))
        match effect.body:
            case "read":
                return replace(state.in_format_of(step), body=_after_read(step, state))
            case "written":
                return state.in_format_of(step)
            case "mapped":
                return state.as_json(self._mapped(step, state))
            case "parts":
                keys = ("rows",) if step.main_value == "rows" and not TreeRules.of(state.format).xml else None
                return replace(state, body=state.body.at(keys or path_keys(str(step.main_value))))
            case "tree" if effect.needs_tree:  # a list or a union of bodies
                return state.as_json(state.body)
            case "same":
                return self._edited(step, state)
            case "reference":
                return state
        return replace(state, body=NO_TEXT)

    def _checked(self, state: _State, contract: str) -> TextValue:
        """Returns what is known about the body once a contract has declared the types of its fields. An XML Schema also
        describes a body that is still bytes, for a later read.
        """
        body = state.body
        shape = self._shape_of(contract)
        is_written_xml = TreeRules.of(state.format).xml and bool(state.written_at)
        if shape.is_xml_body and (is_written_xml or (body.source is None and not body.fields)):
            return TextValue(shape=shape, declared_by=contract)
        if shape.is_xml_body and body.path:
            shape = shape.at([body.path[-1].name])
        return body.declared(shape, contract)

    def _mapped(self, step: StepSpec, state: _State) -> TextValue:
        each = each_of_step(step)
        if each is not None:
            return self._tracer.of_entry(each, state.variables)
        return self._tracer.of_map(str(step.effect.map), state.variables)

    def _edited(self, step: StepSpec, state: _State) -> _State:
        """The state after a step that sets or removes fields."""
        after = state
        for text in step.effect.edits:
            path = _variable_path(text)
            value = NO_TEXT if path is None or text not in step.effect.sets else self._new_value(step, path, state)
            after = after.with_value(path, value)
        return after

    def _new_value(self, step: StepSpec, path: TreePath, state: _State) -> TextValue:
        """The value that a step sets at a path: the result of a map, responses, or the value of an expression."""
        if step.effect.map is not None:
            return self._mapped(step, state)
        if step.callees:
            return NO_TEXT  # a WSDL has given a response its types
        variables = state.variables
        if path.choices:
            variables = {**variables, "item": variables[path.root].at(path.keys[: path.choices[-1][0]])}
        found = ((text, place) for text, place in expressions_in(step) if place[-1] == path.text)
        return either_value([self._tracer.of_expression(text, place, variables) for text, place in found])

    def _follow_side_ways(self, step: StepSpec, state: _State) -> None:
        """Checks the copies, the requests and the reply that a step sends for booleans that are strings."""
        place = (*step.place, step.component.name)
        if step.component.trusted and step.place not in state.senders:
            for link, name in links_of_step(step):
                sent = state if link == "copy" else self._request_of(step, name, state)
                self._send(name, place, replace(sent, senders=(*state.senders, step.place)))
        if step.component.trusted and step.effect.replies_to:
            self._check_reply(step, state)

    def _request_of(self, step: StepSpec, name: str, state: _State) -> _State:
        """Returns the state of the request that a step sends to a target. A single value, and the fields for a GET, go
        into the address, so they are not in its body.
        """
        target = self._config.targets.get(name)
        contents = [value for _, value in leaves(step.options) if isinstance(value, RequestTemplate)]
        if not contents:
            return state
        if isinstance(contents[0], RequestMap):
            body = self._tracer.of_map(contents[0].name, state.variables)
        else:
            body = self._tracer.of_template(contents[0], (*step.place, "with"), state.variables)
        is_in_address = body.is_boolean or (target is not None and "reads" in target.traits)
        is_known = len(contents) == 1  # a saga has several, each for another target
        return state.as_json(body if is_known and not is_in_address else NO_TEXT)

    def _check_reply(self, step: StepSpec, state: _State) -> None:
        """Reports the booleans that a reply step would return as strings. The whole body is returned in its own format,
        and any other value as JSON.
        """
        route = self._config.routes[state.routes[0]]
        template = getattr(step.options, "value", None)
        if not isinstance(template, str) or any(_CONVERTING & source.traits for source in route.sources):
            return
        place = step.option_place(("value",))
        value = self._tracer.of_template(template, place, state.variables)
        headers = {name.lower(): text for name, text in getattr(step.options, "headers", {}).items()}
        is_plain_text = value.is_boolean and "json" not in headers.get("content-type", "json")
        reply = state if value is state.body else state.as_json(value)
        if reply.has_booleans and not is_plain_text:
            self._report(reply, place)

    def _report(self, sent: _State, place: Place) -> None:
        """Warns of the booleans that are strings in a sent body: at the expression that has copied them, or else at
        `place`.
        """
        booleans = ((value.copy.place if value.copy else place, value) for value in sent.body.booleans())
        for here, values in group_pairs(booleans).items():
            self._found.append(self._config.locate(here, _boolean_warning(sent.routes[-1], values, sent.format)))


def _after_read(read: StepSpec, state: _State) -> TextValue:
    """Returns which values of the body are untyped strings after a read step. A `shape` gives all values their types,
    and `types` those that it names.
    """
    format = str(read.main_value)
    if read.main_value in _WITH_BOOLEANS:
        return state.body if format == state.format else NO_TEXT
    options = read.option("codec_options", {})
    is_xml = TreeRules.of(format).xml
    has_texts = is_xml or not read.codec_traits.isdisjoint(("texts", "delimited"))
    if read.effect.shape or read.described_by or options.get("mode") == "jsonml" or not has_texts:
        return NO_TEXT
    body = TextValue(TextSource(has_rows="rows" in read.codec_traits))
    if is_xml and state.body.shape.is_xml_body:
        body = body.declared(state.body.shape, state.body.declared_by)
    above = ["rows"] if "rows" in read.codec_traits else []
    for path in (*getattr(read.options, "types", {}), *options.get("types", {})):
        body = body.with_field([*above, *path.split(".")], NO_TEXT)
    return body


def _variable_path(text: str) -> TreePath | None:
    """The path into the body or a variable; None for any other text."""
    try:
        return TreePath.parse(text, ("body", "local"), choices=True)
    except ValueError:
        return None


def _boolean_warning(route: str, values: Sequence[TextValue], format: str) -> Problem:
    """Returns the warning W446 for the declared booleans that one line of the configuration sends as strings."""
    declared_by = values[0].declared_by
    names = list(dict.fromkeys(map(_dotted_path, values)))
    kind = "a boolean, but it leaves as a string" if len(names) == 1 else "booleans, but they leave as strings"
    message = (
        f'route "{route}": {declared_by} declares {join_first(names, MAX_NAMED_FIELDS)} as {kind} in {format}. '
        'A receiver may take "false" for true'
    )
    return build_problem("W446", message, _cure(values), waive_if="the receiver wants a string")


def _cure(values: Sequence[TextValue]) -> str:
    """Returns the hint on how to convert these strings to booleans: at the expression that copies them where that is
    enough, or else at the step that has made the strings.
    """
    first = values[0]
    if len(values) == 1 and first.copy is not None and first.copy.path and _is_always_one_string(first):
        return f"write bool({first.copy.path}), or string({first.copy.path}) to keep the string"
    named = [value for value in values if value.source == first.source][:MAX_NAMED_FIELDS]
    types = ", ".join(dict.fromkeys(f'"{_dotted_path(value)}" = "bool"' for value in named))
    hint = f'write types = {{ {types} }} at the read, with "text" in place of "bool" to keep a string'
    return hint if len(named) == len(values) else f"{hint}. A shape at the read converts all values at once"


def _is_always_one_string(value: TextValue) -> bool:
    repeats = any(field.most > 1 for field in value.path[-1:])
    return not (repeats or value.shape.nullable or value.shape.fields())


def _dotted_path(value: TextValue) -> str:
    """The path as `types` spells it."""
    has_rows = value.source is not None and value.source.has_rows
    return ".".join(field.name for field in value.path[int(has_rows) :])
