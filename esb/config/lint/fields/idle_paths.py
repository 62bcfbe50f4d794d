"""Warns of a path in an option whose spelling matches nothing, and gives the spelling that does."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from esb.config.lint.fields.body_state import BodyState
from esb.config.lint.fields.edited_paths import body_path
from esb.config.lint.fields.unknown_fields import FieldAccessChecker
from esb.config.lint.option_texts import option_place
from esb.config.model import Config
from esb.config.sections.component_options import ComponentReader
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.access import AuthSpec
from esb.config.specs.components import ComponentSpec, Place, StepSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.ways import steps_of_config
from esb.expressions import ExpressionProgram
from esb.expressions.syntax.syntax_tree import Call, Constant, ListLiteral, walk
from esb.groups import group_pairs
from esb.message.masking.masks import Mask
from esb.message.trees.path_spelling import (
    ANY_NAMES,
    FormatNames,
    Misspelling,
    find_body_misspelling,
    find_misspelling,
)

_SENT_XML: Final = FormatNames(is_xml=True, has_prefixes=True)
_PARSED_XML: Final = FormatNames(is_xml=True)
_MAY_BE_COLUMNS: Final = FormatNames(is_flat=True)
_NO_EFFECT: Final = "has no effect"
_STAYS_READABLE: Final = "leaves the value readable"
_OTHER_FIELD: Final = "writes another field"


class IdlePaths:
    """Reports W956 for paths that are spelt so that they match nothing. It checks those of `Component.path_options`, of
    steps, field lists, `hide`, logins and `parseXml`.
    """

    def __init__(
        self, config: Config, diagnostics: Diagnostics, components: ComponentReader, fields: FieldAccessChecker
    ) -> None:
        self._config = config
        self._diagnostics = diagnostics
        self._components = components
        self._fields = fields
        self._names_at = {place: _names_of(codec) for place, codec in components.codecs}
        self._names_of_format: dict[str, FormatNames] = {}
        for place, codec in components.codecs:
            # A body does not say which read has made it, so the prefixes of any read are allowed.
            if not self._names_of_format.get(codec.component.name, ANY_NAMES).has_prefixes:
                self._names_of_format[codec.component.name] = self._names_at[place]
        self._reported: set[tuple[Place, str]] = set()

    def check(self, bodies: Mapping[tuple[str, Place], BodyState], expressions: ExpressionChecker) -> None:
        """Checks all paths of the configuration. `bodies` has the body in front of each step, by the route and the
        place.
        """
        self._check_hidden_names()
        for auth in self._config.auth.values():
            self._check_login(auth)
        for spec in self._components.parsed:
            self._check_options(spec)
        for place, _, program in expressions.checked:
            for text in _paths_of_parse_xml(program):
                self._warn(place, "parseXml", text, find_misspelling(text, "lists", _PARSED_XML), _NO_EFFECT)
        formats = group_pairs((place, body.format) for (_, place), body in bodies.items())
        for step in steps_of_config(self._config):
            for format in formats.get(step.place, [""]):
                self._check_step(step, self._names_of_format.get(format))

    def _check_hidden_names(self) -> None:
        """Warns of a path in `[bus] hide`, which takes only names. A path is harmless if the name at its end is hidden
        too.
        """
        mask = Mask(self._config.hidden_fields)
        for index, text in enumerate(self._config.bus.hide):
            found = find_misspelling(text, "name")
            if found is None or mask.hides(found.meant):
                continue
            message = f'hide takes names, not paths, so "{text}" {_STAYS_READABLE} unless a field has this whole name'
            hint = f'add "{found.meant}", which hides that field at any depth'
            if not found.meant or found.meant.isdecimal() or "*" in found.meant:
                hint = "write the name of the field, or give the field a class in a contract"
            self._diagnostics.block(
                ("bus", "hide", index), "W956", message, hint, waive_if="the field really has this name"
            )

    def _check_login(self, auth: AuthSpec) -> None:
        for text in auth.call.fields:
            self._warn((*auth.place, "fields", text), "fields", text, find_misspelling(text, "request"), _OTHER_FIELD)
        for key in ("caller_claim", "scope_claim", "groups_claim"):
            for _, text in _paths_in(getattr(auth.check, key)):
                if ":" not in text:  # many providers name their claims by a URL or a URN
                    self._warn((*auth.place, key), key, text, find_misspelling(text, "fields"), _NO_EFFECT)

    def _check_options(self, spec: ComponentSpec) -> None:
        names = _SENT_XML if "arranges xml" in spec.traits else self._names_at.get(spec.place, ANY_NAMES)
        for option, form in spec.component.path_options.items():
            if form == "into":  # `_check_step` knows the format of its body
                continue
            effect = _OTHER_FIELD if form in ("request", "parameter") else _NO_EFFECT
            for keys, text in _paths_of(spec, option):
                if form == "lists" and not keys:  # a word in place of the list, as in `arrays = "shape"`
                    continue
                found = find_misspelling(text, form, names)
                self._warn(spec.option_place((option, *keys)), option, text, found, effect)

    def _check_step(self, step: StepSpec, names: FormatNames | None) -> None:
        """Warns of misspelt paths that a step removes, protects, sets or splits at, and of those in its field list.
        `names` is None when the format of the body is not known.
        """
        effect = step.effect
        key = step.component.name
        for text in filter(body_path, effect.removes + effect.protects + effect.reveals):
            found = find_body_misspelling(text, names or ANY_NAMES)
            consequence = _STAYS_READABLE if text in effect.protects else _NO_EFFECT
            self._warn(option_place(step, text), key, text, found, consequence)
        self._check_written_paths(step, names)
        if effect.body == "parts":
            text = str(step.main_value)
            found = find_body_misspelling(text, names or ANY_NAMES, has_items=False)
            self._warn((*step.place, key), key, text, found, "finds no list")
        if effect.contract is not None:
            self._check_field_list((*step.place, key), effect.contract, names)
        if effect.shape is not None:
            self._check_field_list((*step.place, "shape"), effect.shape, self._names_at.get(step.place))

    def _check_written_paths(self, step: StepSpec, names: FormatNames | None) -> None:
        """Warns of misspelt paths that a step writes to. A new element may get a prefix, and a new column any name.
        Only a path in the main option takes brackets.
        """
        names = replace(names or _MAY_BE_COLUMNS, has_prefixes=True)
        places = {text: option_place(step, text) for text in step.effect.sets}
        for option, form in step.component.path_options.items():
            if form == "into":
                places |= {text: step.option_place((option, *keys)) for keys, text in _paths_of(step, option)}
        with_brackets = {text for _, text in _paths_in(step.main_value)}
        for text in filter(body_path, places):
            found = find_body_misspelling(text, names)
            if found is not None and "[" in found.meant and text not in with_brackets:
                found = replace(found, meant="")
            self._warn(places[text], step.component.name, text, found, _OTHER_FIELD)

    def _check_field_list(self, place: Place, contract: str, names: FormatNames | None) -> None:
        for path in self._fields.paths_of_contract(contract):
            found = find_body_misspelling(path.text, names or _MAY_BE_COLUMNS)
            if found is not None:
                found = replace(found, meant=found.meant.removeprefix("body."))
                self._warn(place, f"contract {contract}", path.text.removeprefix("body."), found, "describes no field")

    def _warn(self, place: Place, owner: str, text: str, found: Misspelling | None, effect: str) -> None:
        if found is None or (place, text) in self._reported:
            return
        self._reported.add((place, text))
        message = f'"{text}" in {owner} {effect}, unless a field is really named "{found.name}"'
        if found.is_certain:
            message = f'"{text}" in {owner} can never match, because no element of XML is read as "{found.name}"'
        elif found.lacks_root:
            message = f'"{text}" in {owner} {effect} on an element below the root'
        hint = f'write "{found.meant}"' if found.meant else "write each name from the root, with dots between them"
        if found.meant and "*" in text.split("."):
            hint += " if the star means the items of a list"
            hint += ". If it means any field, write the name of that field in its place"
        self._diagnostics.block(
            place, "W956", message_prefix(place) + message, hint, waive_if="the field really has this name"
        )


def _names_of(codec: ComponentSpec) -> FormatNames:
    rules = codec.component.tree
    return FormatNames(
        is_xml=rules.xml,
        has_prefixes="own names" in codec.traits,
        is_numbered=rules.numbered,
        resolves_names=rules.resolve is not None,
        is_flat=rules.flat,
    )


def _paths_of_parse_xml(program: ExpressionProgram) -> Iterator[str]:
    """The paths that are written as strings in the second argument of `parseXml`."""
    for node in walk(program.tree):
        match node:
            case Call(name="parseXml", arguments=[_, ListLiteral(items=items)]):
                yield from (item.value for item in items if isinstance(item, Constant) and isinstance(item.value, str))


def _paths_of(spec: ComponentSpec, option: str) -> Iterator[tuple[Place, str]]:
    """The paths in the option with this key of the configuration."""
    names = dict(zip(spec.options.__struct_encode_fields__, spec.options.__struct_fields__, strict=True))
    return _paths_in(getattr(spec.options, names[option]) if option in names else None)


def _paths_in(value: Any) -> Iterator[tuple[Place, str]]:
    """The paths in the value of an option, each with its place in that value."""
    if isinstance(value, str):
        yield (), value
    elif isinstance(value, Mapping):
        yield from (((key,), key) for key in value if isinstance(key, str))
    elif isinstance(value, Sequence):
        yield from (((index,), item) for index, item in enumerate(value) if isinstance(item, str))
