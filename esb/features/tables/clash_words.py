"""Describes a clash, which is a conflict in the merge of two versions of a table.

Commands that only ask the bus use this module, so it loads no response type.
"""

lazy from esb.features.tables.responses import Clash


def describe_clash(clash: Clash, draft: str = "draft") -> str:
    """Names a clash with the texts of both sides. `draft` is the word for the first side."""
    part = "place" if clash.get("is_order") else clash["column"] or "row"
    return f'both change {clash["key"]} {part}: {draft} "{clash["draft"]}", other "{clash["other"]}"'
