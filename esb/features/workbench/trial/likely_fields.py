"""The fields of a sample that are the likeliest sources of one field of the result. Pure."""

from collections.abc import Iterator
from heapq import nlargest
from typing import Final

from esb.features.new_map.names import Name
from esb.features.workbench.requests import FieldNode
from esb.features.workbench.trial.job import UnmappedField

OFFERED_FIELDS: Final = 5
_SAME_VALUE_SCORE: Final = 3.0
_ITEM_SCORE: Final = 1.0
_LIST_SCORE: Final = 0.5
_DEPTH_SCORE: Final = 0.03

Chain = tuple[FieldNode, ...]


def rank_fields(root: FieldNode, choice: UnmappedField) -> list[list[str]]:
    """Returns the paths of the sample's fields that are the likeliest sources of a chosen field of the result.

    For a loop it ranks groups. Similar names, an equal value, and being in the loop's item raise the rank.
    """
    wanted = Name(choice.path, "xml")
    inner = Name(choice.path, "xml", choice.fields)

    def score(chain: Chain) -> float:
        node = chain[-1]
        steps = tuple(one["step"] for one in chain)
        names = [one.get("name") or one.get("key") or one["step"].partition("=")[2] for one in chain]
        is_in_item = bool(choice.item) and steps[: len(choice.item)] == choice.item
        start = len(choice.item) if is_in_item else 0
        total = wanted.likeness(Name(names, "xml")) + _ITEM_SCORE * is_in_item - _DEPTH_SCORE * len(chain[start:])
        if choice.is_loop:
            fields = (child.get("name") or child.get("key", "") for child in node["children"])
            return total + inner.likeness(Name(names, "xml", fields)) + _LIST_SCORE * ("count" in node)
        is_in_list = any(one.get("count", 1) > 1 and _has_fields(one) for one in chain[start:-1])
        return total + _SAME_VALUE_SCORE * (choice.value in node["values"]) - _LIST_SCORE * is_in_list

    chains = _list_chains((root,))
    fitting = (one for one in chains if (_can_be_list(one, choice) if choice.is_loop else "values" in one[-1]))
    return [[node["step"] for node in chain] for chain in nlargest(OFFERED_FIELDS, fitting, key=score)]


def _list_chains(chain: Chain) -> Iterator[Chain]:
    yield chain
    for child in chain[-1].get("children", ()):
        yield from _list_chains((*chain, child))


def _has_fields(node: FieldNode) -> bool:
    """Whether a node has named children. A list whose items are shown separately has none."""
    return any("key" in child for child in node.get("children", ()))


def _can_be_list(chain: Chain, choice: UnmappedField) -> bool:
    node = chain[-1]
    is_item = tuple(one["step"] for one in chain) == choice.item
    is_group = "values" not in node and "key" in node and len(chain) > 1
    return "children" in node and not is_item and ("count" in node or is_group)
