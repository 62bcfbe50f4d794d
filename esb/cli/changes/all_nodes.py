"""`--all-nodes`: plans a change on every node, tries it on every node, and only then makes it."""

import shlex
import sys
from collections.abc import Mapping, Sequence
from contextlib import redirect_stdout
from pathlib import Path
from typing import Literal, NoReturn

from esb.admin.api.merge_rules import gaps_of, merge_values
from esb.admin.changes.approvals import NotApproved
from esb.admin.changes.config_versions import RolledBack
from esb.admin.changes.node_changes import (
    NodeChange,
    NodeChanges,
    find_obstacle,
    group_hash,
    list_planned,
    names_in,
    with_responses,
)
from esb.cli.bus_config import describe_wrong_environment, find_bus
from esb.cli.changes.plan_output import print_changes
from esb.cli.client import call_api, call_path
from esb.cli.output import CommandError, format_next, print_response, print_table, require_known
from esb.cli.terminal import print_json, print_line
lazy from esb.admin.changes.config_view import show_config


class GroupChange:
    """Carries out `esb plan`, `esb apply` or `esb rollback` on all nodes of a group, step by step.

    A step that fails prints the state of each node, and ends the command with 1.
    """

    def __init__(
        self, command: Literal["apply", "rollback"], file: Path | None, without: Sequence[str], as_json: bool
    ) -> None:
        self._command = command
        self._without = without
        self._as_json = as_json
        self._config = find_bus(file)[0]
        self._options = ["--all-nodes", *(f"--without={name}" for name in without)]
        self._nodes: list[NodeChange] = []

    @property
    def hash(self) -> str | None:
        return group_hash(self._nodes)

    @property
    def next_command(self) -> str:
        """The command that applies the plan."""
        return "esb status" if self.hash is None else shlex.join(["esb", "apply", self.hash[:12], *self._options])

    def plan(self, moves: Sequence[str], last: int | None = None) -> None:
        """Lets each node make a plan for its files on disk, and test it with its `last` newest messages."""
        running = call_api(self._config, show_config, local=False)
        if Path(running["file"]).name != self._config.file.name:
            raise CommandError(f"--all-nodes plans the file that each node runs, here {running['file']}", 2)
        if other := describe_wrong_environment(running):
            raise CommandError(f"S570 nothing was changed: {other}", 1)
        self._options += [f"--move={move}" for move in moves]
        self._collect("plan", {"move": ",".join(moves), "last": last})

    def find_plan(self, name: str, moves: Sequence[str]) -> None:
        """Plans again, and fails unless the plan still has this hash."""
        self.plan(moves, last=1)
        if self.hash is None:
            self._fail("S570 the configuration on disk is already running")
        if len(name) < 8 or not self.hash.startswith(name):
            text = "S570 this plan does not match the files, the running configurations or the options"
            self._fail(f"{text}. Make a new one: esb plan {shlex.join(self._options)}")

    def plan_rollback(self, name: str, restore: Sequence[str]) -> None:
        self._options += [f"--restore={setting}" for setting in restore]
        self._collect("earlier", {"table": name, "restore": list(restore)})

    def _collect(self, subject: str, request: Mapping[str, object]) -> None:
        response: NodeChanges = call_path(self._config, "GET", f"/nodes/{subject}", request, local=False, quiet=True)
        self._nodes = list_planned(response, self._without)
        for name in self._without:
            require_known("node", name, [node["name"] for node in self._nodes])
        if gaps_of(response).get("alone"):
            self._fail("nothing was changed: the broker is not available. Run the command on each node")
        self._require_no_obstacle()

    def carry_out(self, request: Mapping[str, object]) -> RolledBack | None:
        """Makes the planned change after a dry run, and returns the merged results of the nodes that have applied it.
        A node that fails now does not undo the others, because they have processed messages meanwhile."""
        self._nodes = with_responses(self._nodes, self._post({**request, "dry": True}), "absent")
        self._require_no_obstacle()
        self._nodes = with_responses(self._nodes, self._post({**request, "probe": False}), "unknown")
        if failed := names_in(self._nodes, "refused", "unknown"):
            # Without a hash a second rollback would go back further.
            hashes = [node["hash"][:12] for node in self._nodes if "hash" in node and self._command == "rollback"]
            again = shlex.join(["esb", "rollback" if hashes else "plan", *hashes[:1], *self._options])
            if len(set(hashes)) > 1:  # no hash is known to all nodes
                again = f"esb history, then esb rollback HASH, on {failed}"
            self._fail(f"the change is not confirmed on {failed}. Correct the cause, then complete the change", again)
        self.print_nodes()
        results = [node["result"] for node in self._nodes if "result" in node]
        return merge_values(results, RolledBack) if results else None

    def _post(self, request: Mapping[str, object]) -> NodeChanges:
        hashes = {node["name"]: node["hash"] for node in self._nodes if node["state"] == "ready"}
        fields = {**request, "command": self._command, "hashes": hashes}
        response: NodeChanges = call_path(self._config, "POST", "/nodes/change", fields, local=False, quiet=True)
        return response

    def _require_no_obstacle(self) -> None:
        if obstacle := find_obstacle(self._nodes, is_rollback=self._command == "rollback"):
            is_unsigned = any(node.get("code") == NotApproved.code for node in self._nodes)
            advice = ". Type that command on each of them, without --all-nodes" if is_unsigned else ""
            self._fail(f"nothing was changed: {obstacle}{advice}")

    def _fail(self, problem: str, advice: str = "") -> NoReturn:
        self.print_nodes(problem)
        raise CommandError(f"{problem}\n{format_next(advice)}" if advice else problem, 1)

    def print_plans(self) -> None:
        """Prints the plan of each node that changes. With `--json` the plans go to standard error."""
        with redirect_stdout(sys.stderr if self._as_json else sys.stdout):
            for node in self._nodes:
                if "plan" in node:
                    print_line(f"node {node['name']}:")
                    print_response(node["plan"], False, print_changes)

    def print_nodes(self, problem: str = "") -> None:
        """Prints the state of each node, with a row for each line of its reason."""
        if self._as_json:
            print_json({"hash": None if problem else self.hash, "problem": problem, "nodes": self._nodes})
        else:
            rows = [
                [node["name"], node["state"], node.get("wanted", "")[:12], line]
                for node in self._nodes
                for line in node.get("reason", "").split("\n")
            ]
            print_table(rows, ["node", "state", "files", "remark"])
        if left_out := names_in(self._nodes, "left out"):
            print_line(f"! left out: {left_out}. Give a node that is down the same files before it starts", err=True)
