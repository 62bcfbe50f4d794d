"""Compiles ISO Schematron to a stylesheet that writes a report in SVRL, as the published compiled forms do."""

import re
from collections.abc import Iterator
from copy import deepcopy
from pathlib import Path
from typing import Any, Final

from lxml import etree

from esb.config.xslt.files import XSL, XmlFiles

SCH: Final = "{http://purl.oclc.org/dsdl/schematron}"
SVRL: Final = "{http://purl.oclc.org/dsdl/svrl}"
MAX_INCLUDES: Final = 2000
_MAX_LINE: Final = 65_535
"""The highest line that lxml lets a program set."""
_VERSIONS: Final = frozendict(
    xslt="1.0",
    xslt1="1.0",
    exslt="1.0",
    xpath="1.0",
    xslt2="2.0",
    xpath2="2.0",
    xslt3="3.0",
    xpath3="3.0",
    xpath31="3.0",
)
_NOT_SUPPORTED: Final = (
    ".//sch:group | .//sch:pattern[@documents] | .//sch:rule[@visit-each] | sch:phase[@from or @when]"
)
_VARIABLE: Final = re.compile(r"\$([\w.-]+)")
_LOCATION: Final = """
<template xmlns="http://www.w3.org/1999/XSL/Transform" name="esb-location">
  <for-each select="ancestor-or-self::*">/*[<value-of select="count(preceding-sibling::*) + 1"/>]</for-each>
  <if test="count(. | ../@*) = count(../@*)">/@<value-of select="local-name()"/></if>
</template>"""


def compile_schematron(path: Path, schema: Any, files: XmlFiles) -> Any:
    """Compiles a Schematron schema to XSLT, and returns the root element. The elements of the stylesheet have the line
    numbers of the schema. Raises ValueError.
    """
    binding = schema.get("queryBinding", "xslt")
    if binding.lower() not in _VERSIONS:
        raise ValueError(f'queryBinding="{binding}" is not supported, only xslt, xslt2 and xslt3')
    _resolve_includes(schema, path, files)
    for element in schema.xpath(_NOT_SUPPORTED, namespaces={"sch": SCH[1:-1]}):
        raise ValueError(f"this form of {etree.QName(element).localname} in line {element.sourceline} is not supported")
    prefixes = {"xs": "http://www.w3.org/2001/XMLSchema"} | {name: uri for name, uri in schema.nsmap.items() if name}
    prefixes |= {_required(item, "prefix"): _required(item, "uri") for item in schema.iter(f"{SCH}ns")}
    sheet = etree.Element(f"{XSL}stylesheet", version=_VERSIONS[binding.lower()], nsmap=prefixes)
    sheet.extend(deepcopy(child) for child in schema.iterchildren(f"{XSL}*"))
    sheet.append(etree.fromstring(_LOCATION))
    phase = _default_phase(schema)
    patterns = list(_active_patterns(schema, phase))
    if not any(pattern.find(f"{SCH}rule") is not None for pattern in patterns):
        raise ValueError("it has no rule")
    _add_variables(sheet, schema)
    if phase is not None:
        _add_variables(sheet, phase)
    report = etree.SubElement(etree.SubElement(sheet, f"{XSL}template", match="/"), f"{SVRL}schematron-output")
    for number, pattern in enumerate(patterns):
        _add_pattern(sheet, pattern, f"pattern-{number}", schema)
        etree.SubElement(report, f"{XSL}apply-templates", select="/", mode=f"pattern-{number}")
    return sheet


def _required(element: Any, attribute: str) -> str:
    if attribute not in element.attrib:
        raise ValueError(f"{etree.QName(element).localname} in line {element.sourceline} lacks {attribute}")
    return str(element.get(attribute))


def _by_id(root: Any, kind: str, wanted: str) -> Any:
    for element in root.iter(f"{SCH}{kind}"):
        if element.get("id") == wanted:
            return element
    raise ValueError(f'there is no {kind.replace("*", "element")} with the id "{wanted}"')


def _resolve_includes(schema: Any, path: Path, files: XmlFiles) -> None:
    """Replaces each `include` and `extends` by what it names. An included element gets the line of its `include`."""
    links = (f"{SCH}include", f"{SCH}extends")
    pending = [(link, path) for link in schema.iter(*links)]
    for _ in range(MAX_INCLUDES):
        if not pending:
            return
        link, referrer = pending.pop(next((at for at, (item, _) in enumerate(pending) if item.get("href")), 0))
        if link.get("rule") is None:
            reference, _, fragment = _required(link, "href").partition("#")
            referrer = files.find(reference, referrer) if reference else referrer
            part = _by_id(files.parse(referrer), "*", fragment) if fragment else files.parse(referrer)
            for element in part.iter(etree.Element):
                element.sourceline = min(link.sourceline, _MAX_LINE)
        else:
            part = deepcopy(_by_id(schema, "rule", link.get("rule")))
        pending += [(inner, referrer) for inner in part.iter(*links)]
        parent = link.getparent()
        at = link.getparent().index(link)
        parent[at : at + 1] = [part] if link.tag == links[0] and part.tag != f"{SCH}schema" else list(part)
    raise ValueError(f"it has more than {MAX_INCLUDES} of include and extends, or one that refers to itself")


def _default_phase(schema: Any) -> Any:
    name = schema.get("defaultPhase", "#ALL")
    return None if name == "#ALL" else _by_id(schema, "phase", name)


def _active_patterns(schema: Any, phase: Any) -> Iterator[Any]:
    """Copies of the patterns of a phase, each abstract one with the parameters of its instance."""
    names = None if phase is None else {_required(item, "pattern") for item in phase.iter(f"{SCH}active")}
    for name in names or ():
        _by_id(schema, "pattern", name)
    for pattern in schema.iterchildren(f"{SCH}pattern"):
        if pattern.get("abstract") != "true" and (names is None or pattern.get("id") in names):
            copy = deepcopy(_by_id(schema, "pattern", pattern.get("is-a")) if pattern.get("is-a") else pattern)
            params = pattern.iterchildren(f"{SCH}param")
            _replace_variables(copy, {_required(item, "name").strip(): _required(item, "value") for item in params})
            yield copy


def _replace_variables(pattern: Any, texts: dict[str, str]) -> None:
    if not texts:
        return
    for element in pattern.iter(etree.Element):
        for name, value in element.items():
            element.set(name, _VARIABLE.sub(lambda found: texts.get(found[1], found[0]), value))


def _add(parent: Any, kind: str, source: Any, **attributes: str) -> Any:
    """Adds an instruction of XSLT that stands for an element of the schema."""
    element: Any = etree.SubElement(parent, f"{XSL}{kind}", attributes)
    element.text = "\n"  # Saxon names a place by its line
    element.sourceline = min(source.sourceline or 0, _MAX_LINE)
    return element


def _add_variables(parent: Any, owner: Any) -> None:
    for item in owner.iterchildren(f"{SCH}let"):
        _add_variable(parent, item)


def _add_variable(parent: Any, let: Any) -> None:
    variable = _add(parent, "variable", let, name=_required(let, "name"))
    variable.attrib.update({new: let.get(old) for old, new in (("value", "select"), ("as", "as")) if old in let.attrib})
    if "value" not in let.attrib:
        variable.text = let.text
        variable.extend(map(deepcopy, let))


def _add_pattern(sheet: Any, pattern: Any, mode: str, schema: Any) -> None:
    """Adds a Schematron pattern to the stylesheet, as a mode that visits every node. Only the first rule of the pattern
    that matches a node is applied.
    """
    own = {_required(item, "name"): item for item in pattern.iterchildren(f"{SCH}let")}
    taken = {item.get("name") for item in sheet.iterchildren(f"{XSL}variable")}
    for name in own.keys() & taken:  # the variables of all patterns are global ones of the stylesheet
        for item in pattern.iter(f"{SCH}let"):
            item.set("name", f"{name}-{mode}" if item.get("name") == name else item.get("name"))
        _replace_variables(pattern, {name: f"${name}-{mode}"})
    _add_variables(sheet, pattern)
    rules = [rule for rule in pattern.iterchildren(f"{SCH}rule") if rule.get("abstract") != "true"]
    for number, rule in enumerate(rules):
        context = _required(rule, "context")
        template = _add(sheet, "template", rule, match=context, mode=mode, priority=str(len(rules) - number))
        _add(etree.SubElement(template, f"{SVRL}fired-rule"), "attribute", rule, name="context").text = context
        for item in rule.iterchildren(f"{SCH}let", f"{SCH}assert", f"{SCH}report", f"{XSL}variable"):
            if item.tag == f"{SCH}let":
                _add_variable(template, item)
            elif item.tag == f"{XSL}variable":
                template.append(deepcopy(item))
            else:
                _add_assertion(template, item, rule, schema)
        _add(template, "apply-templates", rule, select="@* | node()", mode=mode)
    others = _add(sheet, "template", pattern, match="/ | @* | node()", mode=mode, priority="0")
    _add(others, "apply-templates", pattern, select="@* | node()", mode=mode)


def _add_assertion(template: Any, assertion: Any, rule: Any, schema: Any) -> None:
    test = _required(assertion, "test")
    is_assert = assertion.tag == f"{SCH}assert"
    found = _add(template, "if", assertion, test=f"not(({test}))" if is_assert else test)
    finding = etree.SubElement(found, f"{SVRL}{'failed-assert' if is_assert else 'successful-report'}")
    levels = ("flag", "role", "severity")
    rated = assertion if any(name in assertion.attrib for name in levels) else rule
    for name, value in {"id": assertion.get("id"), "test": test, **{name: rated.get(name) for name in levels}}.items():
        if value:
            _add(finding, "attribute", assertion, name=name).text = value
    _add(_add(finding, "attribute", assertion, name="location"), "call-template", assertion, name="esb-location")
    _add_text(etree.SubElement(finding, f"{SVRL}text"), assertion)
    for name in assertion.get("diagnostics", "").split():
        _add_text(etree.SubElement(finding, f"{SVRL}diagnostic-reference"), _by_id(schema, "diagnostic", name))


def _add_text(parent: Any, source: Any) -> None:
    _add(parent, "text", source).text = source.text
    for child in source:
        if child.tag in (f"{SCH}value-of", f"{XSL}value-of"):
            _add(parent, "value-of", child, select=_required(child, "select"))
        elif child.tag == f"{SCH}name":
            _add(parent, "value-of", child, select=f"name({child.get('path', '.')})")
        elif isinstance(child.tag, str):
            _add_text(parent, child)
        _add(parent, "text", source).text = child.tail
