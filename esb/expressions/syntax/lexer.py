"""Splits the text of an expression into tokens (cel-spec, section Syntax)."""

import re
from typing import Any, Final

from msgspec import Struct

from esb.expressions.syntax.syntax_tree import ExpressionFinding, ExpressionProblems
from esb.expressions.values import INT_MAX, UINT_MAX, Uint
from esb.message.trees.path_choice import PathChoice

_TOKEN: Final = re.compile(
    r"(?P<blank>(?:[ \t\r\n\f]+|//[^\n]*)+)"
    r"|(?P<raw>(?:[rR][bB]?|[bB][rR])(?:"
    r'"""[\s\S]*?"""'
    r"|'''[\s\S]*?'''"
    r'|"[^"\n\r]*"'
    r"|'[^'\n\r]*'))"
    r"|(?P<text>[bB]?(?:"
    r'"""(?:[^\\]|\\[\s\S])*?"""'
    r"|'''(?:[^\\]|\\[\s\S])*?'''"
    r'|"(?:[^"\\\n\r]|\\.)*"'
    r"|'(?:[^'\\\n\r]|\\.)*'))"
    r"|(?P<double>\d+\.\d+(?:[eE][+-]?\d+)?|\.\d+(?:[eE][+-]?\d+)?|\d+[eE][+-]?\d+)"
    r"|(?P<int>0[xX][0-9a-fA-F]+[uU]?|\d+[uU]?)"
    r"|(?P<name>[A-Za-z_][A-Za-z0-9_]*)|(?P<quoted>`[A-Za-z0-9_./ -]+`)"
    r"|(?P<operator>&&|\|\||[=!<>]=|[-+*/%<>!?:.,(){}\[\]])"
)
_POSITION: Final = re.compile(r"\.(\?)?([0-9]+)")
_FIELD: Final = r"[@#]?\w[\w:-]*+"
_SELECTOR: Final = re.compile(rf"\[ *(?:\* *\]|(?P<field>{_FIELD}(?>\.{_FIELD})*+) *(?P<operator>!?=)(?!=) *)")
_WRITTEN_VALUE: Final = re.compile(r"""(?:"[^"\\\n]*"|'[^'\\\n]*'|(?P<bare>[^\[\]"'=<>(){}?&|\n]*+)) *\]""")
_BRACKETED_VALUE: Final = re.compile(r"\([\w.]+\) *\]")
_ESCAPE: Final = re.compile(r"\\(?:[xX]([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|([0-3][0-7]{2})|([\s\S]))")
_CONTROL_ESCAPES: Final = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_LITERAL_ESCAPES: Final = "\\?\"'`"
_SIMPLE_ESCAPES: Final = _CONTROL_ESCAPES | {letter: letter for letter in _LITERAL_ESCAPES}
_OCTET_OFFSET: Final = 0x10F000
"""Octet escapes of a bytes literal are held as private-use characters from here on, until the text becomes bytes."""


_WRONG_CHARACTERS: Final = {
    "=": ("a single = is not a comparison", "write =="),
    "`": ("a field in backquotes that is not closed", "end it with another `"),
    **{letter: (f"a single {letter}", f"write {letter * 2}") for letter in "&|"},
    **{letter: (f"{letter} is no quote", "write \" or '") for letter in "“”„‘’‚"},
    **{letter: (f"{letter} is no minus", "write -") for letter in "–—−"},
}
"""The message and the hint for a character that begins no token."""


class Token(Struct, frozen=True):
    """A token. `kind` is name, quoted, literal, operator, selector or end. `digits` are the written digits of a
    double. A selector is `[*]`, `[type=ship]`, or `[type=` before an expression; its value is a `PathChoice`."""

    kind: str
    text: str
    start: int
    end: int
    value: Any = None
    digits: str | None = None


def syntax_error(
    text: str, start: int, end: int, message: str, hint: str = "", code: str = "E220"
) -> ExpressionProblems:
    """Returns the error for one finding."""
    return ExpressionProblems(text, (ExpressionFinding(start, max(end - start, 1), code, message, hint),))


def tokenize(text: str, start: int = 0, *, placeholder: bool = False) -> list[Token]:
    """Returns all tokens from `start`. In a placeholder they end before its closing brace."""
    found: list[Token] = []
    place = start
    depth = 0
    while place < len(text):
        if placeholder and depth == 0 and text[place] == "}":
            break
        takes_field = bool(found) and _takes_field(found[-1], place)
        position = _POSITION.match(text, place) if takes_field else None
        selector = _selector(text, place) if takes_field and text[place] == "[" else None
        if position:
            found += _position_tokens(position)
            place = position.end()
        elif selector:
            found.append(selector)
            place = selector.end
        elif match := _TOKEN.match(text, place):
            kind = match.lastgroup or ""
            lexeme = match[0]
            if kind != "blank":
                found.append(_make_token(text, kind, lexeme, place))
            depth += (lexeme == "{") - (lexeme == "}")
            place = match.end()
        else:
            raise _unknown_character(text, place)
    found.append(Token("end", "", place, place))
    return found


def _takes_field(token: Token, place: int) -> bool:
    """Whether a dot at this place selects a field of the token before it. There `.5` is a field, not a number."""
    if token.end != place:
        return False
    return token.text in ")]" if token.kind == "operator" else token.kind != "literal" and token.text != "in"


def _selector(text: str, place: int) -> Token | None:
    """The token of the selector that begins at this bracket; None when the bracket begins an index."""
    head = _SELECTOR.match(text, place)
    if head is None or head["field"] is None:
        return head and Token("selector", head[0], place, head.end(), PathChoice("*"))
    names = tuple(head["field"].split("."))
    is_negated = head["operator"] == "!="
    if written := _WRITTEN_VALUE.match(text, head.end()):
        value = written[0][:-1].rstrip()
        whole = text[place : written.end()]
        choice = PathChoice(whole[1:-1], None, names, value[1:-1] if written["bare"] is None else value, is_negated)
        return Token("selector", whole, place, written.end(), choice)
    if is_negated and not (names[0].startswith(("@", "#")) or _BRACKETED_VALUE.match(text, head.end())):
        return None
    return Token("selector", head[0], place, head.end(), PathChoice(f"{head[0][1:]}...", None, names, None, is_negated))


def _position_tokens(position: re.Match[str]) -> list[Token]:
    """The tokens of `.5` or `.?5`. The number is a field's name, as if it were in backquotes."""
    marks = range(position.start(), position.start(2))
    operators = [Token("operator", position.string[at], at, at + 1) for at in marks]
    return [*operators, Token("quoted", position[2], *position.span(2))]


def _make_token(text: str, kind: str, lexeme: str, start: int) -> Token:
    end = start + len(lexeme)
    match kind:
        case "name" | "operator":
            return Token(kind, lexeme, start, end)
        case "quoted":
            return Token(kind, lexeme[1:-1], start, end)
        case "double":
            return Token("literal", lexeme, start, end, float(lexeme), lexeme)
        case "int":
            return Token("literal", lexeme, start, end, _parse_integer(text, lexeme, start, end))
        case _:
            return Token("literal", lexeme, start, end, _parse_text(text, lexeme, start, end))


def _parse_integer(text: str, lexeme: str, start: int, end: int) -> int:
    unsigned = lexeme[-1] in "uU"
    digits = lexeme.rstrip("uU")
    value = int(digits, 16) if digits[:2] in ("0x", "0X") else int(digits) if len(digits) < 30 else UINT_MAX + 1
    if value > (UINT_MAX if unsigned else INT_MAX + 1):
        raise integer_too_long(text, start, end)
    return Uint(value) if unsigned else value


def integer_too_long(text: str, start: int, end: int) -> ExpressionProblems:
    """Returns the error for a whole number over 64 bit."""
    return syntax_error(text, start, end, "an integer over 64 bit", f'write decimal("{text[start:end]:.40}")')


def _parse_text(text: str, lexeme: str, start: int, end: int) -> str | bytes:
    prefix = lexeme[: len(lexeme) - len(lexeme.lstrip("bBrR"))].lower()
    body = lexeme[len(prefix) :]
    quotes = 3 if len(body) >= 6 and body[:3] in ('"""', "'''") else 1
    body = body[quotes:-quotes]
    if "r" not in prefix and "\\" in body:
        body = _unescape(text, body, start + len(prefix) + quotes, "b" in prefix)
    return _encode_octets(body) if "b" in prefix else body


def _unescape(text: str, body: str, start: int, octets: bool) -> str:
    def one(match: re.Match[str]) -> str:
        hexed, short, long, octal, simple = match.groups()
        if hexed or octal:
            number = int(hexed, 16) if hexed else int(octal, 8)
            return chr(_OCTET_OFFSET + number) if octets else chr(number)
        if short or long:
            number = int(short or long, 16)
            if octets or 0xD800 <= number < 0xE000 or number > 0x10FFFF:
                raise syntax_error(text, start + match.start(), start + match.end(), f"{match[0]} is no character here")
            return chr(number)
        if simple in _SIMPLE_ESCAPES:
            return _SIMPLE_ESCAPES[simple]
        hint = f"write \\\\{simple} for a backslash, or a raw string: r'...'"
        raise syntax_error(text, start + match.start(), start + match.end(), f"\\{simple} is no escape", hint)

    return _ESCAPE.sub(one, body)


def _encode_octets(body: str) -> bytes:
    made = bytearray()
    for letter in body:
        number = ord(letter) - _OCTET_OFFSET
        made += bytes([number]) if 0 <= number < 256 else letter.encode("utf-8")
    return bytes(made)


def _unknown_character(text: str, place: int) -> ExpressionProblems:
    """Returns the error for a character that begins no token."""
    letter = text[place]
    before = text[:place].rstrip()
    if letter == "=" and text[place + 1 : place + 2] == ">":
        return syntax_error(text, place, place + 2, "there is no =>", "write list.map(x, x.field)")
    if letter in _WRONG_CHARACTERS:
        return syntax_error(text, place, place + 1, *_WRONG_CHARACTERS[letter])
    if letter in "\"'":
        return syntax_error(text, place, len(text), "this string is not closed", f"end it with another {letter}")
    if letter.isspace() or not letter.isprintable():
        message = f"an invisible character (U+{ord(letter):04X})"
        return syntax_error(
            text, place, place + 1, message, "pasted text can contain such characters: type a space instead"
        )
    if letter in "@#$" and before.endswith("."):
        name = re.match(r"[@#$]\w*", text[place:])
        field = name[0] if name else letter
        hint = f'write ["{field}"] for the field'
        return syntax_error(text, place, place + len(field), f"{field} cannot follow a dot", hint)
    if letter == "$" and text[place + 1 : place + 2] in (".", "["):
        return syntax_error(text, place, place + 1, "an expression is not JSONPath", "write body in place of $")
    if letter == "@" and before.endswith("["):
        hint = 'write [@role=BY] for the item with this value, or ["@role"] for the attribute'
        return syntax_error(text, place, place + 1, "this is not a valid selector", hint)
    if letter.isalpha():
        hint = f'write ["{_word_at(text, place)}"] for a field'
        return syntax_error(text, place, place + 1, f"{letter!r} cannot be part of a name here", hint)
    return syntax_error(text, place, place + 1, f"{letter!r} has no meaning here")


def _word_at(text: str, place: int) -> str:
    """Returns the word around a character."""
    return next(word[0] for word in re.finditer(r"\w+", text) if word.end() > place)
