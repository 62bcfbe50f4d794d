"""Prints responses, tables, explanations and errors; shared by the commands."""

import os
import re
import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import click

from esb.admin.messages.message_words import format_outcome
from esb.cli.local_time import with_local_times
from esb.cli.terminal import print_fault, print_json, print_line, print_lines, print_text
from esb.errors import ConfigError, SecretMissing, StoreError, counted
from esb.redaction import printable
lazy from esb.admin.messages.step_view import ExplanationJson, LineJson
lazy from esb.admin.serializers import TargetWaiting


class CommandError(click.ClickException):
    """Ends the command with an exit code and a message."""

    @property
    def exit_code(self) -> int:  # type: ignore[override]  # click reads it; a class-wide number is not enough here
        return self.code

    def __init__(self, message: str, code: int) -> None:
        super().__init__(message)
        self.code = code

    def show(self, file: Any = None) -> None:
        print_fault(self.message)


@contextmanager
def as_command_errors() -> Iterator[None]:
    """Ends the command with 2 for a wrong configuration or a missing secret, and with 3 for an error of the store."""
    try:
        yield
    except ConfigError as error:
        raise CommandError(str(error), 2) from error
    except StoreError as error:
        raise CommandError(error.format_for_terminal(), 3) from error
    except SecretMissing as error:
        raise CommandError(error.format_for_terminal(), 2) from error


def require_known(kind: str, name: str, known: Collection[str]) -> None:
    """Ends the command with 2 when the configuration lacks this route or target."""
    if name not in known:
        raise CommandError(f"there is no {kind} {name}. Choose one of {', '.join(known)}", 2)


def print_response[T](response: T, as_json: bool, text: Callable[[T], None]) -> None:
    """Prints a response as JSON, or as text by the given function."""
    if as_json:
        print_json(response)
    else:
        text(with_local_times(response))


def print_with_next[R: Mapping[str, object]](response: R, as_json: bool, text: Callable[[R], None]) -> None:
    """Prints a response, and then the next command that it names."""
    print_response(response, as_json, text)
    print_next(response)


def print_warnings(warnings: Iterable[str]) -> None:
    """Prints the warnings of a configuration to standard error, as `esb check` words them."""
    for warning in warnings:
        print_text(f"{warning} (warning)", err=True)


def print_paths(response: Mapping[str, Sequence[object]]) -> None:
    """Prints the files that were written, one in a line."""
    print_lines(response["files"])


def is_interactive() -> bool:
    """Whether the output goes to a terminal, or `--headers` asks for the same layout."""
    context = click.get_current_context(silent=True)
    return os.isatty(1) or (context is not None and bool(context.meta.get("esb.headers")))


def print_table(rows: Sequence[Sequence[object]], headers: list[str], *, with_headers: bool = True) -> None:
    """Prints aligned columns on a terminal; columns that do not fit are printed below their row. A pipe gets
    tab-separated columns without headers, unless `--headers` is set."""
    cells = [["" if cell is None else printable(str(cell)) for cell in row] for row in rows]
    if not is_interactive():
        for row in cells:
            print_text("\t".join(row))
        return
    widths = [max(len(line[at]) for line in [headers, *cells]) for at in range(len(headers))]
    width = os.get_terminal_size(1).columns if os.isatty(1) else 0
    fitting = _count_fitting(widths, width)
    lines = [headers, *cells] if with_headers else cells
    for line in lines:
        print_line(
            "  ".join(cell.ljust(width) for cell, width in zip(line[:fitting], widths[:fitting], strict=True)).rstrip()
        )
        if line is not headers:
            _print_overflow(
                [f"{head}: {cell}" for head, cell in zip(headers[fitting:], line[fitting:], strict=True) if cell], width
            )


def _print_overflow(parts: list[str], width: int) -> None:
    """Prints the columns that do not fit into a table's row on indented lines, as many in a line as fit."""
    lines: list[str] = []
    for part in parts:
        if lines and len(lines[-1]) + 2 + len(part) <= width:
            lines[-1] += f"  {part}"
        else:
            lines.append(f"    {part}")
    print_lines(lines)


def _count_fitting(widths: list[int], width: int) -> int:
    """How many of the first columns fit into the width; all when the width of the terminal is unknown."""
    ends = [sum(widths[:count]) + 2 * (count - 1) for count in range(1, len(widths) + 1)]
    return max(1, sum(end <= width for end in ends)) if width else len(widths)


def format_next(advice: str, label: str = "next") -> str:
    """The line with the next command. It repeats `-f` and `--env`: without them the command could address
    another bus."""
    context = click.get_current_context(silent=True)
    typed = {} if context is None else context.meta
    options = shlex.join([*typed.get("esb.file", ()), *typed.get("esb.env", ())])
    if not options or "esb " not in advice:
        return f"{label}: {advice}"
    is_one_command = advice.startswith("esb ") and not re.search(r"[,;:] | \(| esb ", re.sub(r"'[^']*'", "", advice))
    return f"{label}: {advice} {options}" if is_one_command else f"{label}: {advice} (each with {options})"


def print_next(response: Mapping[str, object]) -> None:
    """Prints the next command to type. It goes to standard error, so that a pipe stays clean."""
    if response.get("next"):
        print_line(format_next(str(response["next"])), err=True)


def print_outdated(waiting: Sequence[TargetWaiting], when: str = "") -> None:
    """Prints how many waiting deliveries of each target still have the results of an earlier configuration, and the
    command that processes them again.
    """
    for item in waiting:
        count = counted(item["waiting"], "waiting or parked delivery", "waiting or parked deliveries")
        text = f"{count} for {item['target']} {'keeps its' if item['waiting'] == 1 else 'keep their'} earlier plan"
        print_line(f"{text}. To reprocess them{when}: esb waiting replay {item['target']} --through now")


def print_other_nodes(others: Sequence[str], command: str) -> None:
    """Prints a note when the group has other nodes: each machine reads only its own stores."""
    if others:
        print_line(f"! only the messages of this node were checked. For {', '.join(others)} run {command} there")


_COLOUR_OF_KIND: Mapping[str, str] = {"case": "green", "delivery": "green", "route": "green", "parts": "green"}

_DUPLICATE_NOTES: Mapping[str, str] = frozendict(
    answer="",
    drop="; a duplicate is dropped",
    park="; a duplicate is parked",
)


def print_explanation(response: ExplanationJson) -> None:
    if response["bare"]:
        print_line("! the body is deleted: this is the stored decision")
    for line in response["lines"]:
        _print_line(line)
    print_lines(f"    when {target} is down: {policy}" for target, policy in response["retries"])
    if response["key"] is not None:
        print_line(f"    once: {response['key']}{_DUPLICATE_NOTES[response['duplicate']]}")
    print_line(f"=> {format_outcome(response)}")


def _describe_leaf(line: LineJson) -> tuple[str, str]:
    """The label and the sentence for a part of a condition. "because" marks a part that has decided its case."""
    result = f"is {line['text']}" if line["text"] in ("true", "false") else f"gives: {line['text']}"
    values = ", ".join(f"{text} is {value}" for text, value in line["sides"])
    return "because" if line["decided"] else "checked", f"{line['name']} {result}" + f" ({values})" * bool(values)


def _print_line(line: LineJson) -> None:
    """Prints a line: `*` marks a true condition or an executed step, `x` the condition because of which a case was not
    true."""
    mark = "x" if line["marked"] else "*" if line["taken"] else " "
    indent = "      " if line["kind"] in ("leaf", "finding", "map") else "  "
    failed = line["marked"] or (line["kind"] == "step" and not line["taken"])
    colour = "red" if failed else _COLOUR_OF_KIND.get(line["kind"]) if line["taken"] else None
    label, text = (
        _describe_leaf(line)
        if line["kind"] == "leaf"
        else (line["kind"].replace("parts", "rows"), f"{line['name']}: {line['text']}")
    )
    text = f"{label:<9}{printable(text)}"
    print_line(f"{indent}{mark} {text}", colour=colour)
