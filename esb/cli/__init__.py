"""The command line `esb`. Each module has one command or a group of related ones and is imported on first use, so that
`esb --version` starts quickly. Begin with `COMMANDS` here; `client.py` sends the requests to the bus."""

from __future__ import annotations

import gc
import importlib
import sys
from typing import NamedTuple

import click

from esb.errors import StoreKeyMissing


class CommandEntry(NamedTuple):
    """A command as `MODULE:FUNCTION` in `esb`, and its line in `esb --help`."""

    function: str
    about: str


COMMANDS = {
    "run": CommandEntry("cli.run:run", "Run the bus"),
    "check": CommandEntry("cli.check:check", "Check the configuration and list all errors"),
    "fmt": CommandEntry("cli.fmt:fmt", "Format the configuration"),
    "render": CommandEntry("cli.render:render", "Print the complete configuration with the origin of each value"),
    "graph": CommandEntry("cli.render:show_graph", "Draw a graph of systems, routes, contracts and owners"),
    "catalog": CommandEntry("features.catalog.commands:catalog", "Write a static site of all routes"),
    "init": CommandEntry("cli.init:init", "Create a small working project"),
    "new": CommandEntry("cli.new:new", "Add a route from a template"),
    "apply": CommandEntry("cli.apply_rollback:apply", "Show what the changed files would do, ask, and apply them"),
    "approve": CommandEntry("cli.apply_rollback:approve", "Sign a plan with your key"),
    "history": CommandEntry(
        "cli.apply_rollback:history", "List the configurations that have run, and who applied them"
    ),
    "rollback": CommandEntry("cli.apply_rollback:rollback", "Go back to the previous configuration"),
    "tables": CommandEntry("features.tables.commands:tables", "Show and change routing tables, lookups and holidays"),
    "canary": CommandEntry("features.canary.commands:canary", "Test another configuration on a share of the messages"),
    "compare": CommandEntry("features.shadow.commands:compare", "Compare the responses of an old and a new target"),
    "send": CommandEntry("cli.send:send", "Send a file to a route"),
    "test": CommandEntry("cli.test:test", "Run the tests of the configuration"),
    "record": CommandEntry("cli.record:record", "Save the traffic of a route or target, without personal data"),
    "mock": CommandEntry("cli.mock:mock", "Simulate a target, or play recorded traffic"),
    "explain": CommandEntry("cli.explain:explain", "Explain the route of a message step by step"),
    "plan": CommandEntry("cli.plan:plan", "Show what a changed configuration would do"),
    "eval": CommandEntry("cli.eval_convert:evaluate", "Evaluate an expression on a file"),
    "convert": CommandEntry("cli.eval_convert:convert", "Convert a file to another format"),
    "status": CommandEntry("cli.status:status", "Show routes, targets, waiting deliveries and problems"),
    "top": CommandEntry("cli.top:top", "Show the overview with rates, updated until Ctrl-C"),
    "report": CommandEntry("features.report.commands:report", "Report on a period: volume, failures, causes, delays"),
    "account": CommandEntry("cli.status:account", "Check that every accepted message has an outcome or waits"),
    "alerts": CommandEntry(
        "features.alerts.commands:alerts", "List the incidents of the alerts, or send a test notification"
    ),
    "quality": CommandEntry("features.quality.commands:quality", "Show the data quality of each route"),
    "messages": CommandEntry("cli.messages:messages", "List the newest messages, or show one"),
    "tail": CommandEntry("cli.messages:tail", "Show new messages as they arrive"),
    "trace": CommandEntry("cli.messages:trace", "Show the way of one message over all nodes"),
    "waiting": CommandEntry("cli.waiting:waiting", "List waiting deliveries and the reasons"),
    "actions": CommandEntry("cli.actions:actions", "List the journal of actions: who did what, and why"),
    "audit": CommandEntry("cli.audit:audit", "List, verify and export the journal as a hash chain"),
    "sources": CommandEntry("cli.sources:sources", "Show the position and lag of sources, or reset a position"),
    "topics": CommandEntry("cli.topics:topics", "List topics and their subscriptions"),
    "counters": CommandEntry(
        "features.counters.commands:counters", "Show or set the counters of control numbers and other numbers"
    ),
    "acks": CommandEntry(
        "features.counters.ack_commands:acks", "List interchanges that are refused or not acknowledged, or close them"
    ),
    "dead": CommandEntry("cli.dead_letters:dead", "Dead letters: deliveries that failed permanently"),
    "parked": CommandEntry("cli.dead_letters:parked", "Parked deliveries and messages: they wait for a decision"),
    "quarantine": CommandEntry("cli.dead_letters:quarantine", "Messages with invalid data"),
    "replays": CommandEntry("features.replay.commands:replays", "Show the progress of replays, or stop one"),
    "now": CommandEntry("cli.operate:now", "Retry all waiting deliveries of a target now"),
    "reclaim": CommandEntry("cli.operate:reclaim", "Send deliveries again that the broker has lost"),
    "pause": CommandEntry("cli.operate:pause", "Pause a target or a route"),
    "resume": CommandEntry("cli.operate:resume", "Resume a target or a route"),
    "drain": CommandEntry("cli.operate:drain", "Close the sources and finish deliveries in progress"),
    "nodes": CommandEntry("features.cluster.commands:nodes", "List the nodes of the group, or remove one"),
    "probe": CommandEntry("cli.operate:probe", "Test the connection to a target without sending"),
    "backup": CommandEntry("cli.backup_restore:backup", "Back up the store while the bus runs"),
    "restore": CommandEntry("cli.backup_restore:restore", "Restore a backup"),
    "subject": CommandEntry(
        "features.erasure.commands:subject", "Find, export or erase the data of one person, or put it on hold"
    ),
    "plugin": CommandEntry("cli.plugin:plugin", "List, create and check plugins"),
    "library": CommandEntry("cli.library:library", "Copy shared templates, maps and plugins"),
    "schemas": CommandEntry("cli.schemas:schemas", "Download the schemas of a schema registry"),
    "lookups": CommandEntry("features.sql_lookups.commands:lookups", "Read lookups from databases"),
    "contracts": CommandEntry("cli.contracts:contracts", "Compare versions of a contract"),
    "key": CommandEntry("cli.secrets:key", "Create API keys"),
    "user": CommandEntry("cli.users:user", "Make keys and password hashes for users"),
    "secrets": CommandEntry("cli.secrets:secrets", "List secrets without their values"),
    "docs": CommandEntry("cli.docs:docs", "Show a page of the manual, or explain an error code"),
    "help": CommandEntry("cli.help:show_help", "List all commands, or show the options of one"),
    "page": CommandEntry("features.page.commands:page", "Print a link that opens the web page"),
    "doctor": CommandEntry("cli.doctor:doctor", "Check the machine, the configuration and the store"),
}


class LazyGroup(click.Group):
    """Imports the module of a command only when the command is used, so that a health check starts quickly."""

    def list_commands(self, context: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        found = COMMANDS.get(name)
        if found is None:
            return None
        module, _, attribute = found.function.partition(":")
        command: click.Command = getattr(importlib.import_module(f"esb.{module}"), attribute)
        return command

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the everyday commands, without importing them."""
        from esb.cli.command_groups import EVERYDAY

        with formatter.section("Everyday commands"):
            formatter.write_dl([(name, COMMANDS[name].about) for name in EVERYDAY])
        with formatter.section("More"):
            formatter.write_dl(
                [
                    ("esb help all", f"List all {len(COMMANDS)} commands"),
                    ("esb help COMMAND", "Show the options of a command"),
                    ("esb docs", "Read the manual"),
                ]
            )

    def invoke(self, context: click.Context) -> object:
        """Many commands read a store, and all say the same when its key is missing."""
        try:
            return super().invoke(context)
        except StoreKeyMissing as error:
            from esb.cli.output import CommandError

            raise CommandError(f"{error.code} {error}", 3) from error

    def parse_args(self, context: click.Context, words: list[str]) -> list[str]:
        typed = list(words)  # click consumes the list
        try:
            return super().parse_args(context, words)
        except click.NoSuchOption as error:
            from esb.cli.command_groups import with_command_first

            right = with_command_first(typed, COMMANDS)
            if right is None:
                raise
            hint = f"{error.option_name} is in the wrong place; options come after the command: esb {right}"
            raise click.UsageError(hint, context) from error

    def resolve_command(
        self, context: click.Context, words: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(context, words)
        except click.UsageError as error:
            import difflib

            from esb.cli.command_groups import COMMAND_HINTS

            similar = difflib.get_close_matches(words[0], COMMANDS, n=1, cutoff=0.75)
            hint = f'; did you mean "{similar[0]}"?' if similar else "; esb help all lists the commands"
            hint = f"; {COMMAND_HINTS[words[0]]}" if words[0] in COMMAND_HINTS else hint
            raise click.UsageError(f'no command "{words[0]}"{hint}', context) from error


def _print_version(context: click.Context, option: click.Parameter, is_given: bool) -> None:
    if is_given and not context.resilient_parsing:
        from importlib.metadata import version

        from esb.cli.terminal import print_line
        from esb.engine.store.sqlite.migrations import schema_version

        print_line(f"esb, version {version('esb')} (store format {schema_version()})")
        context.exit()


@click.command(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.option(
    "--version", is_flag=True, expose_value=False, is_eager=True, callback=_print_version,
    help="Show the version and the format of the store, and exit.",
)  # fmt: skip
def esb() -> None:
    """A lightweight service bus with one configuration file. Begin with: esb init shop"""


def _import_engine() -> None:
    """Imports `esb run`. Modules live as long as the process, so the garbage collector skips them."""
    gc.disable()
    try:
        import esb.cli.run  # noqa: F401

        gc.freeze()
    finally:
        gc.enable()


def main() -> None:
    """The entry point. Exit codes: 0 success, 1 a check has failed, 2 wrong usage or configuration, 3 the bus cannot be
    reached."""
    if sys.argv[1:2] == ["run"]:
        _import_engine()
    try:
        esb(prog_name="esb")
    except BrokenPipeError:
        sys.stderr.close()
        sys.exit(0)
    finally:
        gc.freeze()  # else Python collects all modules at its exit, which takes a sixth of a short command
