"""`esb help`: the everyday commands, all commands, or the options of one."""

import click

from esb.cli import COMMANDS, GROUPS
from esb.cli.options import json_option
from esb.cli.output import print_response
from esb.cli.terminal import print_text


@click.command("help", epilog="Example: esb help all; esb help held replay")
@click.argument("words", metavar="[all|COMMAND]", nargs=-1)
@json_option
@click.pass_context
def show_help(context: click.Context, words: tuple[str, ...], as_json: bool) -> None:
    """List the everyday commands, or with `all` every command. With the name of a command, show its options."""
    root = context.find_root()
    text: str = _list_all(root) if words == ("all",) else _find_command(root, words).get_help()
    print_response({"help": text}, as_json, lambda _: print_text(text))


def _list_all(context: click.Context) -> str:
    formatter = context.make_formatter()
    width = max(map(len, COMMANDS))
    for title, names in GROUPS.items():
        with formatter.section(title):
            formatter.write_dl([(name.ljust(width), COMMANDS[name].about) for name in names])
    return formatter.getvalue().rstrip()


def _find_command(context: click.Context, words: tuple[str, ...]) -> click.Context:
    for word in words:
        if not isinstance(context.command, click.Group):
            break
        try:
            _, command, _ = context.command.resolve_command(context, [word])
        except click.UsageError as error:
            raise click.UsageError(f"{error.message}\nFor a topic of the manual: esb docs {word}") from error
        assert command is not None
        context = click.Context(command, context, word)
    return context
