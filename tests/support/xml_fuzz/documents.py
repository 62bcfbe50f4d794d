"""Generates the documents of one sender. They are alike, so that their shape can be learned."""

from random import Random
from typing import NamedTuple

XSI = "http://www.w3.org/2001/XMLSchema-instance"
NAMESPACES = {"p": "urn:p", "x": "urn:x", "xsd": "http://www.w3.org/2001/XMLSchema"}
NAMES = ["a", "b", "c", "bb", "b.c", "b-c", "bxc", "B", "_", "ab", "d", "e", "f", "p", "xml", "field0", "id"]
"""Some begin with another name, or equal another when they are taken as a regular expression."""
ATTRIBUTES = ["id", "i", "b", "type", "nil", "i.d", "field1"]
TEXTS = ["", "", " ", "\n", "1", "-07", "1.50", "true", "é €", "x &amp;lt; '/>", "&lt;b/&gt;", '"', "a\r\nb", "\xa0"]
VALUES = ["", "1", "2", " é  / ", "a=b", "true"]
COUNTS = [[1], [1], [1], [0, 1], [0, 1], [1, 2, 3], [0, 1, 2], [2]]
DECLARATIONS = ["", "", "", ' xmlns="urn:x"', f' xmlns:xsi="{XSI}" xmlns:xsd="{NAMESPACES["xsd"]}"']
PROLOGS = [
    *[("", "utf-8")] * 8,
    *[('<?xml version="1.0" encoding="UTF-8"?>\n', "utf-8")] * 4,
    ("<?xml version='1.0' standalone='yes' ?>", "utf-8"),
    ('<?xml version="1.0"?>\r\n', "utf-8-sig"),
    ('<?xml version="1.0"?><!DOCTYPE a [<!ELEMENT a ANY>]>\n', "utf-8"),
    ('<?xml version="1.0" encoding="ISO-8859-1"?>', "cp1252"),
    ('<?xml version="1.0" encoding="ISO-8859-15"?>', "iso8859-15"),
    ('<?xml version="1.0" encoding="UTF-16"?>', "utf-16"),
]


class Model(NamedTuple):
    """An element: how often it may come, the chance of each attribute, and the chance that it has its children."""

    name: str
    counts: list[int]
    attributes: dict[str, float]
    children: list[Model]
    parent_chance: float


def draw_model(dice: Random, name: str, levels: int) -> Model:
    names = dice.sample(NAMES, dice.choice([1, 2, 2, 3, 5]) if levels else 0)
    attributes = dice.sample(ATTRIBUTES, dice.choice([0, 0, 0, 1, 2, 3]))
    return Model(
        name=name,
        counts=dice.choice(COUNTS),
        attributes={attribute: dice.choice([1, 0.5]) for attribute in attributes},
        children=[draw_model(dice, child, dice.randrange(levels)) for child in names],
        parent_chance=dice.choice([1, 1, 0.7]),
    )


class Sender:
    """Writes documents of one model in one spelling."""

    def __init__(self, dice: Random) -> None:
        self._dice = dice
        self._model = draw_model(dice, dice.choice("aaab"), dice.randint(1, 4))
        self._gap = dice.choice(["", "", "\n  ", "\r\n\t"])
        self._quote = dice.choice('""\'')
        self._root_prefix = dice.choice(["", "", "", "p:"])
        self._prefix = dice.choice(["", self._root_prefix])
        self._declarations = dice.choice(DECLARATIONS) + (' xmlns:p="urn:p"' if self._root_prefix else "")
        self._shuffle_chance = dice.choice([0] * 9 + [0.5])
        self._prolog, self.encoding = dice.choice(PROLOGS)

    def write(self) -> str:
        return self._prolog + self._element(self._model, self._root_prefix, self._declarations)

    def draw_path(self) -> str:
        """The path of an element that the documents may have."""
        models = [self._model]
        for _ in range(self._dice.randint(1, 3)):
            children = [child for child in models[-1].children if "." not in child.name]
            if children:
                models.append(self._dice.choice(children))
        return ".".join(model.name for model in models)

    def _element(self, model: Model, prefix: str, declarations: str = "") -> str:
        name = prefix + model.name
        attributes = self._attributes(model)
        attributes.insert(self._dice.randint(0, len(attributes)), declarations)
        head = name + "".join(attributes)
        children = self._children(model)
        content = self._gap + children if children else self._dice.choice(TEXTS)
        if content or self._dice.random() < 0.5:
            return f"<{head}>{content}</{name}>{self._gap}"
        return f"<{head}{self._dice.choice(['', ' '])}/>{self._gap}"

    def _attributes(self, model: Model) -> list[str]:
        names = [name for name, chance in model.attributes.items() if self._dice.random() < chance]
        return [f" {name}={self._quote}{self._dice.choice(VALUES)}{self._quote}" for name in names]

    def _children(self, model: Model) -> str:
        if self._dice.random() > model.parent_chance:
            return ""
        children = [child for child in model.children for _ in range(self._dice.choice(child.counts))]
        if self._dice.random() < self._shuffle_chance:
            self._dice.shuffle(children)
        return "".join(self._element(child, self._prefix) for child in children)
