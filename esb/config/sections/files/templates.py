"""`[template.NAME]`: a route with placeholders, and the routes that are made from it."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec
from msgspec import NODEFAULT

from esb.config.sections.files.overlay import ComponentNames, overlay_values
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place
from esb.config.specs.routes import TemplateSpec
from esb.config.toml import structs as values
from esb.config.toml.diagnostics import Diagnostics, Expansion, ValueLocation, suggest_name
from esb.config.toml.keys import TEMPLATE_KEYS
from esb.config.toml.writer import format_key, format_value
from esb.plugin.option_types import Duration, Size

_PLACEHOLDER: Final = re.compile(r"\$(\$?)\{([a-z][a-z0-9_]*)\}")
_PARAMETER_NAME: Final = re.compile(r"[a-z][a-z0-9_]*")
_PARAMETER_TYPES: Final[Mapping[str, Any]] = frozendict(
    text=str,
    number=int | float,
    boolean=bool,
    duration=Duration,
    size=Size,
    list=list[Any],
    target=str,
)


def fill_placeholders(value: Any, known: Mapping[str, Any]) -> Any:
    """Returns the value with the parameters filled in. A text that is one `${name}` and nothing else becomes the
    parameter's value with its type. `$${name}` stands for the text `${name}`."""
    match value:
        case str():
            if (name := _single_placeholder(value)) is not None:
                return known[name]
            return _PLACEHOLDER.sub(lambda found: found[0][1:] if found[1] else _as_text(known[found[2]]), value)
        case Mapping():
            return {fill_placeholders(key, known): fill_placeholders(item, known) for key, item in value.items()}
        case list():
            return [fill_placeholders(item, known) for item in value]
        case _:
            return value


def format_template_route(route: str, template: str, spec: TemplateSpec, given: Mapping[str, Any]) -> str:
    """Returns the TOML text for a route that uses a template with the `given` parameters, and for the template's test
    of it.
    """
    text = f"[route.{format_key(route)}]\ntemplate = {format_value(template)}\nwith = {format_value(given)}\n"
    if spec.test:
        arguments = {name: given.get(name, parameter.default) for name, parameter in spec.params.items()}
        test = fill_placeholders(spec.test, arguments)
        name = f"{route}: {test.pop('name', template)}"
        text += "\n[[test]]\n"
        for key, value in {"name": name, "route": route, **test}.items():
            text += f"{key} = {format_value(value)}\n"
    return text


def _single_placeholder(value: object) -> str | None:
    """The parameter of a text that is one placeholder and nothing else, or None."""
    found = _PLACEHOLDER.fullmatch(value) if isinstance(value, str) else None
    return found[2] if found is not None and not found[1] else None


def _as_text(value: Any) -> str:
    return value if isinstance(value, str) else format_value(value)


class RouteTemplates:
    """Reads each `[template.NAME]`, and expands the routes that use one.

    `specs` has the valid templates for routes by name, and `row_specs` those for the rows of lookups.
    """

    def __init__(self, merged: Mapping[str, Any], diagnostics: Diagnostics, components: ComponentNames) -> None:
        self._merged = merged
        self._diagnostics = diagnostics
        self._components = components
        named = merged.get("template")
        self._raw_templates = named if isinstance(named, Mapping) else {}
        self.names = self._raw_templates.keys()
        self.row_names = _list_row_templates(merged)
        read = {name: self._read_template(name, value) for name, value in self._raw_templates.items()}
        valid = {name: spec for name, spec in read.items() if spec is not None}
        self.specs = {name: spec for name, spec in valid.items() if not _needs_row(spec)}
        self.row_specs = {name: spec for name, spec in valid.items() if name in self.row_names}

    def expand_routes(self) -> Mapping[str, Any]:
        """Returns the values with every route of a template written out. Routes that cannot be made are left out."""
        routes = self._merged.get("route")
        if not isinstance(routes, Mapping):
            return self._merged
        result = {name: self._expand_route(name, value) for name, value in routes.items()}
        return {**self._merged, "route": {name: value for name, value in result.items() if value is not None}}

    def _read_template(self, name: str, value: Any) -> TemplateSpec | None:
        """Reads and checks one `[template.NAME]`. Returns None when something is wrong, which is reported."""
        place: Place = ("template", name)
        if not isinstance(value, Mapping):
            self._diagnostics.add(
                place, "E112", f"template {name} must be a section", f"write [template.{name}]", key=True
            )
            return None
        spec = values.convert(value, TemplateSpec, place, self._diagnostics)
        if spec is None or not values.check_name(name, place, self._diagnostics):
            return None
        before = len(self._diagnostics.problems)
        for parameter in spec.params:
            if not _PARAMETER_NAME.fullmatch(parameter):
                message = f'"{parameter}" cannot be a parameter'
                self._diagnostics.add((*place, "params", parameter), "E114", message, "write a-z 0-9 _", key=True)
        if not spec.parts and "route" not in value:
            self._diagnostics.add(place, "E111", f'template "{name}": "route" is missing', "add route = ...", key=True)
        for path, gap in list_placeholders({"route": spec.route, "test": spec.test}):
            if gap not in spec.params and name not in self.row_names:
                message = f'template "{name}": no parameter named "{gap}"'
                hint = f"{suggest_name(gap, spec.params)} (for the string itself write $${{{gap}}})"
                self._diagnostics.add((*place, *path), "E273", message, hint)
        presets = {key: one.default for key, one in spec.params.items() if one.default is not None}
        right = len(self._diagnostics.problems) == before
        return spec if right and self._check_parameters(spec, presets, (*place, "params"), preset=True) else None

    def _check_parameters(
        self, spec: TemplateSpec, given: Mapping[str, Any], place: Place, *, preset: bool = False
    ) -> bool:
        """Whether the values have the types of their parameters. Reports each error at its value."""
        fields = [
            (key, _PARAMETER_TYPES[one.type], NODEFAULT if one.default is None and not preset else None)
            for key, one in spec.params.items()
        ]
        kind = msgspec.defstruct("Parameters", fields, kw_only=True, forbid_unknown_fields=True)
        return values.convert(given, kind, place, self._diagnostics) is not None

    def _expand_route(self, name: str, value: Any) -> Any:
        """Writes out a route that uses a template, and returns a plain route as it is.

        If that is impossible, it reports the reason and returns None.
        """
        if not isinstance(value, Mapping) or TEMPLATE_KEYS.isdisjoint(value):
            return value
        place: Place = ("route", name)
        given = value.get("with", {})
        spec = self._template_named(place, value.get("template"))
        if spec is None:
            return None
        if not isinstance(given, Mapping):
            self._diagnostics.add(
                (*place, "with"), "E112", f'route "{name}": with must be {{ ... }}', "write with = { ... }"
            )
            return None
        if not self._check_parameters(spec, given, (*place, "with") if "with" in value else place):
            return None
        source_map = self._diagnostics.source_map
        own_values = {key: item for key, item in value.items() if key not in TEMPLATE_KEYS}
        # Before the values of the template are recorded at the same places.
        locations = dict(_written_places(own_values, place, source_map.require_location))
        source_map.set_folder(place, source_map.folder(place))
        for key, item in spec.route.items():
            self._record_location(item, ("template", value["template"], "route", key), (*place, key))
        known = {key: given.get(key, one.default) for key, one in spec.params.items()}
        return overlay_values(
            fill_placeholders(spec.route, known), own_values, place, locations.__getitem__, source_map, self._components
        )

    def _template_named(self, place: Place, name: Any) -> TemplateSpec | None:
        if name is None:
            message = f'route "{place[1]}": with needs a template'
            self._diagnostics.add((*place, "with"), "E272", message, 'write template = "NAME"', key=True)
        elif not isinstance(name, str) or name not in self._raw_templates:
            message = f'route "{place[1]}": no template named "{name}"'
            self._diagnostics.add((*place, "template"), "E272", message, suggest_name(str(name), self._raw_templates))
        elif name in self.row_specs and name not in self.specs:
            message = f'route "{place[1]}": template "{name}" is for the rows of a lookup'
            self._diagnostics.add((*place, "template"), "E272", message, "add a row to a lookup that has this template")
        return self.specs.get(name) if isinstance(name, str) else None

    def _record_location(self, value: Any, path: Place, place: Place) -> None:
        """Records the origin of every value of the route: its place in the template, or the place where its
        parameter was given."""
        source_map = self._diagnostics.source_map
        name = _single_placeholder(value)
        given: Place = (*place[:2], "with", str(name))
        is_given = name is not None and source_map.has(given)
        exact = name is not None or not isinstance(value, str) or _PLACEHOLDER.search(value) is None
        expansion = Expansion(
            source_map.require_location(path), source_map.require_location((*place[:2], "template")), is_given, exact
        )
        preset: Place = path if name is None else ("template", path[1], "params", name, "default")
        source_map.add(place, *source_map.require_location(given if is_given else preset), expansion)
        inner = value.items() if isinstance(value, Mapping) else enumerate(value) if isinstance(value, list) else ()
        for key, item in inner:
            self._record_location(item, (*path, key), (*place, key))


def _list_row_templates(merged: Mapping[str, Any]) -> set[str]:
    """Returns the templates that a lookup names, and those that have a connection or a target."""
    named = {text for path, text in leaves(merged.get("lookup")) if path[1:2] == ("templates",)}
    made = {path[0] for path, _ in leaves(merged.get("template")) if path[1:2] in (("connection",), ("target",))}
    return set(map(str, named | made))


def _needs_row(spec: TemplateSpec) -> bool:
    """Whether a template makes more than a route, or uses columns that are no parameters."""
    gaps = {gap for _, gap in list_placeholders([spec.route, spec.test])}
    return bool(spec.connection or spec.target or gaps - spec.params.keys())


def list_placeholders(value: Any) -> Iterator[tuple[Place, str]]:
    """Every parameter that a value uses, with its path."""
    for path, leaf in leaves(value):
        for text in (*path, leaf):
            if isinstance(text, str):
                yield from ((path, gap[2]) for gap in _PLACEHOLDER.finditer(text) if not gap[1])


def _written_places(value: Any, place: Place, location: Any) -> Iterator[tuple[Place, ValueLocation]]:
    """Yields the place of a value and of each value nested in it, with the location in the files at which it is
    written.
    """
    yield place, location(place)
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from _written_places(item, (*place, key), location)
