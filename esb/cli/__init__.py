"""The command line `esb`. Each module has one command or a group of related ones and is imported on first use, so that
`esb --version` starts quickly. Begin with `COMMANDS` here; `client.py` sends the requests to the bus."""

from __future__ import annotations

import gc
import importlib
import sys

import click

COMMANDS = {
    "run": "run:run",
    "check": "check:check",
    "fmt": "fmt:fmt",
    "render": "render:render",
    "graph": "render:show_graph",
    "catalog": "catalog:catalog",
    "init": "init:init",
    "new": "new:new",
    "apply": "apply_rollback:apply",
    "approve": "apply_rollback:approve",
    "history": "apply_rollback:history",
    "rollback": "apply_rollback:rollback",
    "canary": "canary:canary",
    "compare": "compare:compare",
    "send": "send:send",
    "test": "test:test",
    "record": "record:record",
    "mock": "mock:mock",
    "explain": "explain:explain",
    "plan": "plan:plan",
    "eval": "eval_convert:evaluate",
    "convert": "eval_convert:convert",
    "status": "status:status",
    "top": "top:top",
    "report": "report:report",
    "account": "status:account",
    "alerts": "alerts:alerts",
    "quality": "quality:quality",
    "messages": "messages:messages",
    "tail": "messages:tail",
    "trace": "messages:trace",
    "waiting": "waiting:waiting",
    "actions": "actions:actions",
    "sources": "sources:sources",
    "topics": "topics:topics",
    "dead": "dead_letters:dead",
    "parked": "dead_letters:parked",
    "quarantine": "dead_letters:quarantine",
    "replays": "replays:replays",
    "now": "operate:now",
    "reclaim": "operate:reclaim",
    "pause": "operate:pause",
    "resume": "operate:resume",
    "drain": "operate:drain",
    "nodes": "nodes:nodes",
    "probe": "operate:probe",
    "backup": "backup_restore:backup",
    "restore": "backup_restore:restore",
    "plugin": "plugin:plugin",
    "library": "library:library",
    "schemas": "schemas:schemas",
    "lookups": "lookups:lookups",
    "contracts": "contracts:contracts",
    "key": "secrets:key",
    "user": "users:user",
    "secrets": "secrets:secrets",
    "doctor": "doctor:doctor",
}
ABOUT = {
    "run": "Run the bus",
    "check": "Check the configuration and list all errors",
    "fmt": "Format the configuration",
    "render": "Print the complete configuration with the origin of each value",
    "graph": "Draw a graph of systems, routes, contracts and owners",
    "catalog": "Write a static site of all routes",
    "init": "Create a small working project",
    "new": "Add a route from a template",
    "apply": "Apply a plan to the running bus",
    "approve": "Sign a plan with your key",
    "history": "List the configurations that have run, and who applied them",
    "rollback": "Go back to the previous configuration",
    "canary": "Test another configuration on a share of the messages",
    "compare": "Compare the responses of an old and a new target",
    "send": "Send a file to a route",
    "test": "Run the tests of the configuration",
    "record": "Save the traffic of a route or target, without personal data",
    "mock": "Simulate a target, or play recorded traffic",
    "explain": "Explain the route of a message step by step",
    "plan": "Show what a changed configuration would do",
    "eval": "Evaluate an expression on a file",
    "convert": "Convert a file to another format",
    "status": "Show routes, targets, waiting deliveries and problems",
    "alerts": "List the incidents of the alerts, or send a test notification",
    "top": "Show the overview with rates, updated until Ctrl-C",
    "report": "Report on a period: volume, failures, causes, delays",
    "quality": "Show the data quality of each route",
    "account": "Check that every accepted message has an outcome or waits",
    "messages": "List the newest messages, or show one",
    "tail": "Show new messages as they arrive",
    "trace": "Show the way of one message over all nodes",
    "waiting": "List waiting deliveries and the reasons",
    "actions": "List the journal of actions: who did what, and why",
    "sources": "Show or reset the position of sources that poll",
    "topics": "List topics and their subscriptions",
    "dead": "Dead letters: deliveries that failed permanently",
    "parked": "Parked deliveries and messages: they wait for a decision",
    "quarantine": "Messages with invalid data",
    "replays": "Show the progress of replays, or stop one",
    "now": "Retry all waiting deliveries of a target now",
    "reclaim": "Send deliveries again that the broker has lost",
    "pause": "Pause a target or a route",
    "resume": "Resume a target or a route",
    "drain": "Close the sources and finish deliveries in progress",
    "nodes": "List the nodes of the group, or remove one",
    "probe": "Test the connection to a target without sending",
    "backup": "Back up the store while the bus runs",
    "restore": "Restore a backup",
    "plugin": "List, create and check plugins",
    "library": "Copy shared templates, maps and plugins",
    "schemas": "Download the schemas of a schema registry",
    "lookups": "Read lookups from databases",
    "contracts": "Compare versions of a contract",
    "key": "Create API keys",
    "user": "Make keys and password hashes for users",
    "secrets": "List secrets without their values",
    "doctor": "Check the machine, the configuration and the store",
}


class LazyGroup(click.Group):
    """Imports the module of a command only when the command is used, so that a health check starts quickly."""

    def list_commands(self, context: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        found = COMMANDS.get(name)
        if found is None:
            return None
        module, _, attribute = found.partition(":")
        command: click.Command = getattr(importlib.import_module(f"esb.cli.{module}"), attribute)
        return command

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the commands by group, without importing them."""
        from esb.cli.command_groups import GROUPS

        width = max(map(len, COMMANDS))
        for title, (_, names) in GROUPS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), ABOUT[name]) for name in names])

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
            hint = f'; did you mean "{similar[0]}"?' if similar else ""
            hint = f"; {COMMAND_HINTS[words[0]]}" if words[0] in COMMAND_HINTS else hint
            raise click.UsageError(f'no command "{words[0]}"{hint}', context) from error


@click.command(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.version_option(package_name="esb", prog_name="esb")
def esb() -> None:
    """A lightweight service bus with one configuration file. Begin with: esb init shop"""


def main() -> None:
    """The entry point. Exit codes: 0 success, 1 a check has failed, 2 wrong usage or configuration, 3 the bus cannot be
    reached."""
    if sys.argv[1:2] == ["run"]:
        from esb.cli.quick_start import import_engine

        import_engine()
    try:
        esb(prog_name="esb")
    except BrokenPipeError:
        sys.stderr.close()
        sys.exit(0)
    finally:
        gc.freeze()  # else Python collects all modules at its exit, which takes a sixth of a short command
