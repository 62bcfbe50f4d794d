"""Generates `docs/reference/commands.md` from the commands: their help, arguments, options and examples."""

import inspect
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

import click

from esb.cli import COMMANDS, GROUPS, esb

_GROUP_TEXTS: Final = {
    "Without a bus": "They need no running bus.",
    "Monitoring": "They send a request to the admin address of the running bus, or read the store of a stopped one.",
    "The running configuration": "`esb plan` shows what a change does, `esb apply` makes the change while the bus "
    "runs.",
    "Control": "Each action is written to the audit log, with its reason and the person. `actions`, `now`,"
    " `release`, `replay`, `discard` and `edit` also work on a stopped bus. The others need a running bus.",
    "Backup": "The backup contains the store. Back up the configuration, its folders and its secrets as files.",
    "Personal data": "A subject is a person, named by a business key. The commands also work on a stopped bus.",
    "Held items": "Lists also work on a stopped bus. `esb held` covers dead letters, parked items and messages in "
    "quarantine. `--kind` narrows a selection to one of these.",
}
_COMMON_OPTIONS: Final = {"--help", "--json", "-f", "--file", "--env", "--headers"}
"""The head of the page describes them."""


class _OptionSet(NamedTuple):
    """Options that the page describes once, in the words of the command `model`."""

    purpose: str
    model: str
    names: tuple[str, ...]


_OPTION_SETS: Final = (
    _OptionSet(
        "select items", "held list", ("--group", "--all", "--since", "--until", "--route", "--target", "--kind")
    ),
    _OptionSet("decide about earlier requests", "held release", ("--keep-answers", "--send-changed", "--from-start")),
    _OptionSet("control a replay", "held replay", ("--through", "--diff", "--rate", "--wait")),
    _OptionSet("show hidden values", "held show", ("--unmask", "--why")),
    _OptionSet("act on all nodes", "apply", ("--all-nodes", "--without")),
)


class _Row(NamedTuple):
    """The cells that describe one option."""

    names: str
    default: str
    about: str


_SharedRows = Mapping[str, list[_Row]]
"""The rows of each set of options, by its purpose."""


def example_commands(command: click.Command) -> list[str]:
    """The examples in a command's epilog."""
    return (command.epilog or "").removeprefix("Example: ").split("; ")


def list_commands() -> Iterator[tuple[str, click.Command]]:
    """Every command by its full name, each group before its own commands."""
    context = click.Context(esb)
    for names in GROUPS.values():
        for name in names:
            command = esb.get_command(context, name)
            assert command is not None, name
            yield name, command
            if isinstance(command, click.Group):
                yield from ((f"{name} {verb}", under) for verb, under in command.commands.items())
            yield from ((f"{name} {verb}", under) for verb, under in getattr(command, "verbs", {}).items())


def render_page() -> str:
    """The whole page `docs/reference/commands.md`."""
    commands = dict(list_commands())
    shared = {options.purpose: _shared_rows(options, commands[options.model]) for options in _OPTION_SETS}
    parts = [Path(__file__).with_name("commands.md.in").read_text("utf-8")]
    for title, names in GROUPS.items():
        rows = "\n".join(f"| `esb {name}` | {COMMANDS[name].about} |" for name in names)
        parts.append(f"## {title}\n\n{_GROUP_TEXTS[title]}\n\n| command | does |\n| --- | --- |\n{rows}\n")
        for name, command in commands.items():
            if name.split()[0] in names:
                parts.append(_render_section(name, command, shared))
    parts.append(
        "## Shared options\n\nSeveral commands have these options. Each command above names those that it has.\n"
    )
    for purpose, option_rows in shared.items():
        parts += [f"### Options that {purpose}\n", *_render_table(option_rows)]
    return "\n".join(parts)


def _shared_rows(options: _OptionSet, model: click.Command) -> list[_Row]:
    rows = _option_rows(model)
    return [rows[name] for name in options.names]


def _render_section(name: str, command: click.Command, shared: _SharedRows) -> str:
    words = [_argument_word(item) for item in command.params if isinstance(item, click.Argument)]
    about = inspect.cleandoc(command.help or "")
    parts = [f"### esb {' '.join([name, *words])}\n", f"{about}\n", *_render_options(command, shared)]
    if not isinstance(command, click.Group) or command.invoke_without_command:
        parts += ["```sh", *example_commands(command), "```\n"]
    return "\n".join(parts)


def _argument_word(argument: click.Argument) -> str:
    """An argument as `--help` shows it."""
    return argument.make_metavar(click.Context(click.Command("esb")))


def _render_options(command: click.Command, shared: _SharedRows) -> list[str]:
    """A table of the command's own options, and a link for each set of which it has several options."""
    rows = _option_rows(command)
    links = []
    for purpose, shared_rows in shared.items():
        names = [name for name, row in rows.items() if row in shared_rows]
        if len(names) > 1:
            rows = {name: row for name, row in rows.items() if name not in names}
            listed = ", ".join(f"`{name}`" for name in names)
            links.append(f"[Options that {purpose}](#options-that-{purpose.replace(' ', '-')}): {listed}.\n")
    return [*_render_table(list(rows.values())), *links]


def _render_table(rows: list[_Row]) -> list[str]:
    """The table has a column of defaults only if an option has one."""
    if not rows:
        return []
    lines = [_Row("option", "default", "what it is for"), _Row("---", "---", "---"), *rows]
    if any(row.default for row in rows):
        return [*(_render_cells(*line) for line in lines), ""]
    return [*(_render_cells(line.names, line.about) for line in lines), ""]


def _render_cells(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"


def _option_rows(command: click.Command) -> dict[str, _Row]:
    """The row of each option that not all commands have, by its first name."""
    options = [item for item in command.params if isinstance(item, click.Option) and not item.hidden]
    return {item.opts[0]: _option_row(item) for item in options if not _COMMON_OPTIONS & set(item.opts)}


def _option_row(option: click.Option) -> _Row:
    default = option.default
    has_default = isinstance(default, (int, float, str, Path)) and str(default) and not option.is_flag
    shown_default = "must be given" if option.required else f"`{default}`" if has_default else ""
    kind = option.type.choices if isinstance(option.type, click.Choice) else ()
    about = " ".join(filter(None, [option.help, ("One of " + ", ".join(f"`{word}`" for word in kind)) if kind else ""]))
    return _Row(", ".join(f"`{name}`" for name in option.opts), shown_default, about)


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(render_page(), "utf-8")
