"""Templates of whole texts: `{CEL}` placeholders as in any template, and the blocks `{each LIST}` and `{if CEL}`."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.lint.values.doubled_braces import find_doubled_placeholders
from esb.config.map_fields import item_variables
from esb.config.maps.scopes import EachList, program_in
from esb.config.sections.expressions import MESSAGE_VARIABLES
from esb.errors import ExpressionError, OptionError, Problem, build_problem
from esb.expressions import Environment, ExpressionProblems, ExpressionProgram
from esb.expressions.body_reads import BODY, ReadCollector, Variables
from esb.expressions.checks.double_escapes import double_escapes
from esb.expressions.escaping import placeholder_text
from esb.expressions.selectors import EVERY
from esb.expressions.syntax.lexer import tokenize
from esb.expressions.tree_access import unwrap_optional
from esb.message.bodies.written_size import refuse_large_body
from esb.message.message import Message
from esb.message.values.written_values import refuse_misread_numbers
from esb.plugin.compiled import TextFormat, ValueWriter

MAX_TEMPLATE_CHARACTERS: Final = 1_000_000
MAX_DEPTH: Final = 20

_BRACE: Final = re.compile(r"\{\{|\}\}|[{}]")
_TAG: Final = re.compile(r"(each|if)\s|(else|end)(?=\})")
_REST_OF_LINE: Final = re.compile(r"[ \t]*(?:\r\n|\n|\r|\Z)")
_LINE_START: Final = re.compile(r"(?<![^\r\n])[ \t]*\Z")


class Token(Struct, frozen=True):
    """A literal text, the expression of a placeholder, or a tag with its expression. `offset` is where it begins."""

    kind: Literal["text", "value", "each", "if", "else", "end"]
    text: str
    offset: int


class Placeholder(Struct, frozen=True):
    """A `{CEL}` in a text template: its program, and the function that writes its value in the text's format."""

    program: ExpressionProgram
    write: ValueWriter


class TemplateBlock(Struct, frozen=True, dict=True):
    """An `{each ...}` or `{if ...}` block of a text template. `otherwise` is for an empty list, or a false condition.
    `users` are the programs within.
    """

    kind: str
    program: ExpressionProgram
    nodes: Sequence[Node]
    otherwise: Sequence[Node]
    separator: str
    users: Sequence[ExpressionProgram]

    @cached_property
    def each(self) -> EachList:
        """The list of an `each`."""
        return EachList(self.program, self.users)


Node = str | Placeholder | TemplateBlock


class TextTemplate:
    """A compiled template for a whole text, with placeholders and blocks. `environments` are those outside and inside
    of an `each`. Raises OptionError for an invalid template.
    """

    def __init__(
        self,
        text: str,
        format: TextFormat,
        environments: tuple[Environment, Environment],
        scope: Callable[[Message], Mapping[str, Any]],
    ) -> None:
        if len(text) > MAX_TEMPLATE_CHARACTERS:
            raise OptionError("", f"the template has over {MAX_TEMPLATE_CHARACTERS} characters", code="E822")
        self.programs: list[ExpressionProgram] = []
        self.warnings: list[Problem] = []
        self._format = format
        self._environments = environments
        self._scope = scope
        self._tokens = template_tokens(text)
        self._nodes, end = self._compile(0, has_item=False)
        if end is not None:
            raise _fault(end, f"{{{end.kind}}} without {{each ...}} or {{if ...}}", "leave it out")
        for found in find_doubled_placeholders(text, MESSAGE_VARIABLES | {"item", "outer"}):
            self.warnings.append(
                build_problem("W821", found.message, found.hint, waive_if="the braces are meant as text")
            )

    def fill(self, message: Message) -> str:
        """The text for a message. Raises MessageError."""
        return _fill(self._nodes, self._scope(message))

    def add_reads(self, collector: ReadCollector) -> None:
        """Gives the collector the fields of the body that the template reads."""
        _add_reads(self._nodes, collector, BODY)

    def _compile(self, depth: int, *, has_item: bool) -> tuple[list[Node], Token | None]:
        """Compiles the tokens up to the next `else` or `end`. Returns their nodes and that tag, or None at the end of
        the template.
        """
        nodes: list[Node] = []
        for token in self._tokens:
            if token.kind in ("else", "end"):
                return nodes, token
            if token.kind == "text":
                nodes.append(self._format.literal(token.text))
            elif token.kind == "value":
                try:
                    nodes.append(Placeholder(self._program(token, has_item), self._format.writer()))
                except ValueError as error:
                    raise _fault(token, f"{{{token.text:.60}}} cannot be escaped here", str(error)) from None
                for found in double_escapes(self.programs[-1].tree, getattr(self._format, "escapes", "")):
                    self.warnings.append(replace(found, message=f"{{{token.text:.60}}}: {found.message}"))
            else:
                nodes.append(self._compile_block(token, depth + 1, has_item))
        return nodes, None

    def _compile_block(self, tag: Token, depth: int, has_item: bool) -> TemplateBlock:
        if depth > MAX_DEPTH:
            raise _fault(tag, f"more than {MAX_DEPTH} blocks within each other", "")
        program = self._program(tag, has_item)
        place = self._format.place
        first = len(self.programs)
        otherwise = list[Node]()
        nodes, end = self._compile(depth, has_item=has_item or tag.kind == "each")
        users = self.programs[first:]
        places = {place, self._format.place}
        if end is not None and end.kind == "else":
            otherwise, end = self._compile(depth, has_item=has_item)
        if end is None or end.kind != "end":
            raise _fault(tag, f"{{{tag.kind} ...}} without its {{end}}", "write {end} after its last line")
        if places | {self._format.place} != {place}:
            raise _fault(
                tag,
                "the block ends within a tag or quotes, or begins there",
                "open and close the tag or the quotes within the block",
            )
        program = program.with_all_matches(EVERY) if tag.kind == "each" else program
        return TemplateBlock(tag.kind, program, nodes, otherwise, self._format.separator, users)

    def _program(self, token: Token, has_item: bool) -> ExpressionProgram:
        named = item_variables(is_grouped=False) if has_item else {}
        try:
            self.programs.append(self._environments[has_item].compile(token.text, named))
        except ExpressionProblems as problems:
            raise _located(problems, token.offset) from None
        return self.programs[-1]


def _add_reads(nodes: Sequence[Node], collector: ReadCollector, variables: Variables) -> None:
    for node in (node for node in nodes if not isinstance(node, str)):
        inner = variables
        if isinstance(node, TemplateBlock) and node.kind == "each":
            outer = variables.get("item", BODY["body"])
            inner = {**variables, "item": collector.items(node.program.tree, variables), "outer": outer}
        else:
            collector.use(node.program.tree, variables)
        if isinstance(node, TemplateBlock):
            _add_reads(node.nodes, collector, inner)
            _add_reads(node.otherwise, collector, variables)


def template_tokens(text: str) -> Iterator[Token]:
    """Splits a text template into literals, placeholders and block tags. A tag that stands alone in its line takes the
    line with it.
    """
    place = 0
    while (brace := _BRACE.search(text, place)) is not None:
        start = brace.end()
        literal_end = brace.start()
        if len(brace[0]) == 2:
            yield Token("text", text[place : start - 1], place)
            place = start
            continue
        if brace[0] == "}":
            raise OptionError("", "a } without its {", "write }} for a brace", code="E226", offset=literal_end)
        tag = _TAG.match(text, start)
        begin = start if tag is None else tag.end()
        end = _closing_brace(text, begin)
        after = end + 1
        rest = None if tag is None else _REST_OF_LINE.match(text, after)
        if rest:
            indent = _LINE_START.search(text, place, literal_end)
            literal_end, after = (literal_end, after) if indent is None else (indent.start(), rest.end())
        yield Token("text", text[place:literal_end], place)
        kind: Any = "value" if tag is None else tag[1] or tag[2]
        yield Token(kind, text[begin:end], begin)
        place = after
    yield Token("text", text[place:], place)


def _closing_brace(text: str, begin: int) -> int:
    try:
        end = tokenize(text, begin, placeholder=True)[-1].start
    except ExpressionProblems as problems:
        raise _located(problems, 0) from None
    if end >= len(text):
        raise OptionError("", "a { without its }", "write {{ for a brace", code="E226", offset=begin - 1)
    return end


def _fault(token: Token, message: str, hint: str) -> OptionError:
    return OptionError("", message, hint, code="E822", offset=token.offset)


def _located(problems: ExpressionProblems, offset: int) -> OptionError:
    finding = problems.findings[0]
    hint = finding.hint or ("write {{ for a brace" if finding.code == "E220" else "")
    return OptionError("", finding.message, hint, code=finding.code, offset=offset + finding.offset)


def _fill(nodes: Sequence[Node], scope: Mapping[str, Any]) -> str:
    return _joined((node if isinstance(node, str) else _fill_node(node, scope) for node in nodes), "")


def _fill_node(node: Placeholder | TemplateBlock, scope: Mapping[str, Any]) -> str:
    program = node.program
    if isinstance(node, Placeholder):
        value = program_in(program, scope).evaluate(scope)
        refuse_misread_numbers(unwrap_optional(value), f"{{{program.text:.60}}}")
        try:
            return node.write(value, lambda: placeholder_text(value, None, program.text))
        except ValueError as error:
            text = f"{{{program.text:.60}}} {error}"
            raise ExpressionError(text, code="M262", text=program.text, place=program.text[:80]) from None
    if node.kind == "each":
        items = node.each.scopes(scope)
        first = next(items, None)
        if first is None:
            return _fill(node.otherwise, scope)
        texts = (_fill(node.nodes, item) for item in chain([first], items))
        return _joined(filter(str.strip, texts) if node.separator else texts, node.separator)
    is_true = program_in(program, scope).truth(scope)
    if not isinstance(is_true, bool):
        raise program.not_bool(is_true)
    return _fill(node.nodes if is_true else node.otherwise, scope)


def _joined(texts: Iterator[str], separator: str) -> str:
    parts = []
    size = 0
    for text in texts:
        parts.append(text)
        size += len(text)
        refuse_large_body(size)
    return separator.join(parts)
