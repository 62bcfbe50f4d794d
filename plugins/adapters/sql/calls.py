"""Finds the calls of procedures in T-SQL, and makes a statement fail on their return codes. Pure functions."""

import re
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from esb_plugins.adapters.sql.statements import find_tokens, without_end
from msgspec import Struct

_VERBS: Final = ("EXEC", "EXECUTE")
_NO_PROCEDURE: Final = ("(", "AS", "ON", "TO", ",", "IMMEDIATE", "BLOCK", "PROCEDURE", "FUNCTION")
"""After these words EXECUTE runs a text, changes the user, names a right, or belongs to another dialect."""
_JUMPS: Final = ("WHILE", "GOTO", "RETURN", "COMMIT")
_CHECK: Final = "IF {0} <> 0 RAISERROR('the procedure has returned %d', 16, 1, {0})"


class Edit(Struct, frozen=True):
    """Replaces the characters of a statement from `begin` to `end`."""

    begin: int
    end: int
    text: str


class Call(Struct, frozen=True):
    """A call of a procedure. `variable` gets its return code. If the statement names none, `edits` add one."""

    variable: str
    edits: tuple[Edit, ...] = ()


def drops_return_code(sql: str) -> bool:
    """Whether a statement calls a procedure, and does not use its return code."""
    words = [word for word, _ in _words(sql)]
    return not all(_is_read(call.variable, words[at + 1 :]) for at, call in _calls(sql))


def has_call(sql: str) -> bool:
    """Whether a statement calls a procedure by EXEC or `{call}`."""
    return any(_calls(sql))


def find_obstacle(sql: str) -> str | None:
    """Returns the reason why a test at the end of the statement could miss a return code, or come too late."""
    variables = [call.variable.lower() for _, call in _calls(sql)]
    if len(set(variables)) < len(variables):
        return "two calls share a variable"
    return next((f"it has {word}" for word, _ in _words(sql) if word in _JUMPS), None)


def with_checked_codes(sql: str) -> str:
    """Returns the statement with an error at its end for each procedure that has returned another code than 0.

    A test right behind its call would change the meaning of IF, ELSE and INSERT ... EXEC.
    """
    calls = [call for _, call in _calls(sql)]
    for edit in reversed([edit for call in calls for edit in call.edits]):
        sql = sql[: edit.begin] + edit.text + sql[edit.end :]
    declarations = "".join(f"DECLARE {call.variable} int; " for call in calls if call.edits)
    checks = "; ".join(_CHECK.format(call.variable) for call in calls)
    return f"{declarations}{without_end(sql)}\n; {checks}"


def _words(sql: str) -> list[tuple[str, re.Match[str]]]:
    """The tokens of a statement, each with its last match. Keywords are in capitals, and a variable is one token."""
    words: list[tuple[str, re.Match[str]]] = []
    for token in find_tokens(sql, "odbc"):
        if words and words[-1][0] == "@":
            words[-1] = f"@{token[0]}", token
        else:
            words.append((token[0].upper(), token))
    return words


def _is_read(variable: str, later: list[str]) -> bool:
    """Whether the tokens behind a call use its variable, before another call overwrites it."""
    uses = (before for before, word in pairwise(later) if word.lower() == variable.lower())
    return next(uses, "EXEC") not in _VERBS


def _calls(sql: str) -> Iterator[tuple[int, Call]]:
    """Yields each call with the index of its first token."""
    tokens = _words(sql)
    words = [word for word, _ in tokens]
    for at, (word, following) in enumerate(pairwise(words)):
        own = f"@esb_code_{at}"
        if word == "{" and following == "CALL" and "}" in words[at:]:
            yield at, Call(own, _as_exec([token for _, token in tokens[at : words.index("}", at) + 1]], own))
        elif word in _VERBS and following not in _NO_PROCEDURE and words[at - 1 : at] != ["."]:
            end = tokens[at][1].end()
            has_variable = following.startswith("@") and words[at + 2 : at + 3] == ["="]
            yield at, Call(following) if has_variable else Call(own, (Edit(end, end, f" {own} = "),))


def _as_exec(tokens: list[re.Match[str]], variable: str) -> tuple[Edit, ...]:
    """Turns the tokens of `{call name(arguments)}` into an EXEC. pyodbc cannot bind the code of `{? = call}`."""
    head = Edit(tokens[0].start(), tokens[1].end(), f"EXEC {variable} =")
    return head, *(Edit(token.start(), token.end(), " ") for token in tokens if token[0] in ("(", ")", "}"))
