"""The option `types` of the codec as a tree of paths."""

from collections.abc import Iterable, Mapping

from esb import FieldType


class PathNode:
    """The declarations for one path: its type, and the paths below it."""

    __slots__ = ("children", "type")

    def __init__(self) -> None:
        self.type: FieldType | None = None
        self.children: dict[str, PathNode] = {}

    def at(self, path: str) -> PathNode:
        """Returns the node of a dotted path. Creates it when it does not exist."""
        node = self
        for key in path.split("."):
            node = node.children.setdefault(key, PathNode())
        return node

    def merge(self, other: PathNode) -> None:
        """Adds the declarations of another node. On a conflict this node's own type has priority."""
        self.type = self.type or other.type
        for key, node in other.children.items():
            self.children.setdefault(key, PathNode()).merge(node)

    def find_element(self, key: str) -> PathNode | None:
        """Returns the merged declarations of all elements with this name, or None if there are none.

        It searches every path, because the path of a part is not known.
        """
        nodes = [child for parent in self._walk() for name, child in parent.children.items() if name == key]
        if len(nodes) < 2:
            return nodes[0] if nodes else None
        merged = PathNode()
        for node in nodes:
            merged.merge(node)
        return merged

    def _walk(self) -> Iterable[PathNode]:
        yield self
        for node in self.children.values():
            yield from node._walk()


def build_path_tree(types: Mapping[str, FieldType]) -> PathNode | None:
    """Returns the tree of all declared paths, or None when nothing is declared."""
    root = PathNode()
    for path, kind in types.items():
        root.at(path).type = kind
    return root if root.children else None
