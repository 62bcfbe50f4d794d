"""Lists and searches the fields of a shape, with an effort that does not grow with its number of paths."""

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from esb.message.shapes.shape import Shape

Keys = tuple[str, ...]
MAX_PLACES: Final = 50
_MAX_DEPTH: Final = 40


def declared_fields(shape: Shape, leaves: Iterable[Keys]) -> dict[Keys, bool]:
    """Returns the paths of the fields that the schema declares for the objects of a document, in the schema's order.

    Each path maps to whether the document has that field. `leaves` are the paths of the document's values. Of the root
    elements of an XML Schema only one counts.
    """
    present = {leaf[:end] for leaf in leaves for end in range(1, len(leaf) + 1)}
    return {path: path in present for path in _fields_below(shape, (), present)}


def _fields_below(shape: Shape, above: Keys, present: Collection[Keys]) -> Iterator[Keys]:
    fields = list(shape.fields().values())
    if shape.is_xml_body:
        fields = [field for field in fields if (field.name,) in present] or fields[:1]
    for field in fields:
        yield (path := (*above, field.name))
        yield from _fields_below(field.shape, path, present) if path in present else ()


def first_paths(shape: Shape) -> Iterator[Keys]:
    """Yields the shortest path to each field of each type in a shape."""
    seen = {shape.fields}
    waiting = deque[tuple[Shape, Keys]]([(shape, ())])
    while waiting:
        owner, above = waiting.popleft()
        for name, field in owner.fields().items():
            yield (*above, name)
            if field.shape.fields not in seen and len(above) < _MAX_DEPTH:
                seen.add(field.shape.fields)
                waiting.append((field.shape, (*above, name)))


def places_of(name: str, shape: Shape) -> list[Keys]:
    """Returns the paths at which a schema has a field with this name, without following a type into itself.

    There are none when there are over `MAX_PLACES`, or when types that contain each other have the field.
    """
    known: dict[object, list[Keys]] = {}
    circular: set[object] = set()

    def below(owner: Shape, above: tuple[object, ...]) -> list[Keys]:
        if owner.fields in above[:-1]:
            circular.add(owner.fields)
        if owner.fields not in known and len(above) < _MAX_DEPTH:
            known[owner.fields] = []
            known[owner.fields] = [
                (key, *rest)
                for key, field in owner.fields().items()
                for rest in ([()] if key == name else below(field.shape, (*above, owner.fields)))
            ][: MAX_PLACES + 1]
        return known.get(owner.fields, [])

    places = below(shape, ())
    return places if len(places) <= MAX_PLACES and not any(known[one] for one in circular) else []
