"""Finds cases that are never reached: conditions that are never true, or that earlier conditions cover.

A case is reported only when the expressions themselves prove it; in doubt a case counts as reachable.
"""

from collections.abc import Hashable, Iterator, Sequence
from decimal import Decimal
from itertools import combinations
from operator import ge, gt, le, lt, ne
from typing import Any, Final, NamedTuple

from esb.expressions.case_list import literal_comparison
from esb.expressions.checks.operator_types import is_text_cast
from esb.expressions.spellings import number_in
from esb.expressions.syntax.syntax_tree import Call, Constant, Logic, Node
from esb.message.values.value_rules import key_of

_MIRRORED: Final = frozendict({"!=": "!=", "<": ">", "<=": ">=", ">": "<", ">=": "<="})
"""The same comparison with its sides exchanged."""
_ORDER_FUNCTIONS: Final = frozendict({"!=": ne, "<": lt, "<=": le, ">": gt, ">=": ge})
_MAX_CONJUNCTIONS: Final = 30
"""Limit of conjunctions other than value lists. Each is compared with every later condition."""


class Constraint(NamedTuple):
    """One requirement of a condition on its subject. `order` is "in" (one of `values`), a comparison with a literal, or
    "" (the subject is true)."""

    subject: Hashable
    order: str
    values: tuple[Any, ...] = ()


Conjunction = Sequence[Constraint]
"""Constraints joined by &&: one way in which a condition is true."""


class EarlierCases:
    """The conditions of earlier cases. A condition with a missing field counts as false. Any other error ends the
    evaluation of the list."""

    def __init__(self) -> None:
        self._count = 0
        self._by_value: dict[tuple[Hashable, Any], int] = {}
        self._conjunctions: list[tuple[int, Conjunction]] = []

    def add(self, condition: Any) -> None:
        """Adds the next condition. Value lists are indexed by value: there may be thousands."""
        for conjunction in _conjunctions(condition):
            if len(conjunction) == 1 and conjunction[0].order == "in":
                for value in conjunction[0].values:
                    self._by_value.setdefault((conjunction[0].subject, value), self._count)
            elif len(self._conjunctions) < _MAX_CONJUNCTIONS:
                self._conjunctions.append((self._count, conjunction))
        self._count += 1

    def covering(self, condition: Any) -> tuple[int, ...]:
        """Returns earlier conditions, by index, of which one is true whenever this one is; () when not certain."""
        found: set[int] = set()
        for conjunction in _conjunctions(condition):
            for single in _split_values(conjunction):
                first = self._first_covering(single)
                if first is None:
                    return ()
                found.add(first)
        return tuple(sorted(found))

    def _first_covering(self, conjunction: Conjunction) -> int | None:
        for constraint in conjunction:
            if (
                constraint.order == "in"
                and len(constraint.values) == 1
                and (constraint.subject, constraint.values[0]) in self._by_value
            ):
                return self._by_value[constraint.subject, constraint.values[0]]
        return next((index for index, other in self._conjunctions if _implies(conjunction, other)), None)


def is_never_true(condition: Any) -> bool:
    """Whether no message makes this condition true: in each conjunction two constraints exclude each other."""
    return all(
        any(_exclude_each_other(one, other) for one, other in combinations(conjunction, 2))
        for conjunction in _conjunctions(condition)
    )


def _exclude_each_other(one: Constraint, other: Constraint) -> bool:
    """Whether two constraints on one subject cannot both be true: `== "a"` and `== "b"`, `> 10` and `< 5`."""
    if one.subject != other.subject or "" in (one.order, other.order):
        return False
    if one.order == "in" == other.order:
        return not set(one.values) & set(other.values)
    if "in" in (one.order, other.order):
        listed, order = (one, other) if one.order == "in" else (other, one)
        return not any(_can_satisfy(value, order) for value in listed.values)
    if not all(map(_is_number, (*one.values, *other.values))):
        return False
    lower, upper = (one, other) if one.order in (">", ">=") else (other, one)
    if lower.order not in (">", ">=") or upper.order not in ("<", "<="):
        return False
    least = min(lower.values)
    most = max(upper.values)
    return bool(least > most or (least == most and (lower.order, upper.order) != (">=", "<=")))


def _can_satisfy(value: Any, order: Constraint) -> bool:
    """Whether a value can satisfy a comparison. True when they cannot be compared here."""
    alike = all(
        (_is_number(value) and _is_number(literal)) or type(value) is type(literal) is str for literal in order.values
    )
    return not alike or any(_ORDER_FUNCTIONS[order.order](value, literal) for literal in order.values)


def _implies(one: Conjunction, other: Conjunction) -> bool:
    """Whether `other` is true whenever `one` is."""
    return all(
        any(constraint.subject == required.subject and _constraint_implies(constraint, required) for constraint in one)
        for required in other
    )


def _conjunctions(condition: Any) -> Iterator[Conjunction]:
    """Splits a condition at its ||, and each part at its &&."""
    if literal_comparison(condition) is None and isinstance(condition, Logic) and condition.operator == "||":
        for part in condition.parts:
            yield from _conjunctions(part)
    else:
        yield tuple(_constraints(condition))


def _split_values(conjunction: Conjunction) -> Iterator[Conjunction]:
    """Splits a conjunction that is only a value list into one conjunction for each value."""
    if len(conjunction) == 1 and conjunction[0].order == "in":
        yield from ((conjunction[0]._replace(values=(value,)),) for value in conjunction[0].values)
    else:
        yield conjunction


def _constraints(condition: Any) -> Iterator[Constraint]:
    listed = literal_comparison(condition)
    match condition:
        case _ if listed is not None:
            yield Constraint(_expression_key(listed[0]), "in", _distinct_values(*listed))
        case Logic(operator="&&", parts=parts):
            for part in parts:
                yield from _constraints(part)
        case Call(name=name, arguments=(subject, Constant(value=value))) if name in _MIRRORED:
            yield Constraint(_expression_key(subject), name, (_exact_number(condition.arguments[1]), value))
        case Call(name=name, arguments=(Constant(value=value), subject)) if name in _MIRRORED:
            yield Constraint(_expression_key(subject), _MIRRORED[name], (_exact_number(condition.arguments[0]), value))
        case _:
            yield Constraint(_expression_key(condition), "")


def _distinct_values(subject: Any, literals: tuple[Any, ...]) -> tuple[Any, ...]:
    """Normalises the literals that `subject` is compared with. The texts "1.1" and "1.10" are one number,
    and blanks around a text do not count.
    """
    if subject.rules is None or is_text_cast(subject):
        return literals
    return tuple(_by_value(value) if type(value) is str else value for value in literals)


def _by_value(text: str) -> str | int | Decimal:
    number = number_in(None, text)
    return number if number is not None and key_of(number) == key_of(text) else text.strip()


def _exact_number(literal: Constant) -> Any:
    """Returns the written digits of a number literal, which decimals are compared with."""
    return literal.value if literal.digits is None else Decimal(literal.digits)


def _constraint_implies(one: Constraint, other: Constraint) -> bool:
    """Whether the constraint `one` implies `other`: `> 100` implies `> 10`, `== "a"` implies `!= "b"`."""
    if one == other:
        return True
    if one.order == "in" and other.order == "in":
        return set(one.values) <= set(other.values)
    if one.order == "in" and other.order == "!=" and type(other.values[1]) is str:
        return all(type(value) is str and value != other.values[1] for value in one.values)
    if one.order == "in":
        return other.order != "" and all(_numbers_imply("==", (value, value), other) for value in one.values)
    return other.order not in ("", "in") and one.order != "" and _numbers_imply(one.order, one.values, other)


def _numbers_imply(order: str, literals: tuple[Any, ...], other: Constraint) -> bool:
    """Whether every number that satisfies the comparison `order` with `literals` satisfies `other`: it is on the same
    side of the other literal, or equal to it where that is allowed."""
    if not all(map(_is_number, (*literals, *other.values))):
        return False
    pairs = list(zip(literals, other.values, strict=True))
    same = literals == other.values
    apart = same and (order in ("<", ">") or other.order in ("<=", ">="))  # `> 10` implies `!= 10` and `>= 10`
    above = all(mine > its for mine, its in pairs) or (apart and order != "<")
    below = all(mine < its for mine, its in pairs) or (apart and order != ">")
    up = above and order in ("==", ">", ">=")
    down = below and order in ("==", "<", "<=")
    return (up and other.order in ("!=", ">", ">=")) or (down and other.order in ("!=", "<", "<="))


def _is_number(value: Any) -> bool:
    return isinstance(value, (int, float, Decimal)) and not isinstance(value, bool)


def _expression_key(part: Any) -> Hashable:
    """Returns a key that is equal for the same expression at different places."""
    if isinstance(part, Node):
        names = (name for name in part.__struct_fields__ if name not in ("start", "end", "depth", "type", "rules"))
        return (type(part).__name__, *(_expression_key(getattr(part, name)) for name in names))
    if isinstance(part, tuple):
        return tuple(map(_expression_key, part))
    return (type(part).__name__, part)
