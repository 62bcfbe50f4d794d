"""Prints the plan of one node."""

from esb.admin.changes.config_plan import EFFECT_WORDS, PlanJson, describe_warnings
from esb.cli.message_names import print_impact
from esb.cli.output import print_outdated, print_table
from esb.cli.terminal import print_line, print_lines


def print_changes(response: PlanJson) -> None:
    """Prints the changes, the warnings and the effect on messages."""
    if response["hash"] is None:
        print_line("nothing changes: this configuration is running", err=True)
        print_lines(describe_warnings(response))
        return
    if not response["changes"]:
        print_line("only the text of the configuration changes, not its effect", err=True)
    print_table(
        [
            [EFFECT_WORDS.get(item["how"], item["how"]), item["kind"], item["name"], item["said"]]
            for item in response["changes"]
        ],
        ["how", "what", "name", "change"],
    )
    print_lines(describe_warnings(response))
    print_impact(response["impact"])
    print_outdated(response["as_planned"], when=" after esb apply")
