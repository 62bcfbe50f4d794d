"""Finds the list of the source from which a wanted list is made: as it is, flattened, filtered, sorted, grouped,
or split from a text."""

import operator
import re
from collections.abc import Iterator, Sequence
from itertools import accumulate, combinations, islice, pairwise
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.features.new_map.expression import Expression, Ref, compose, literal, spell
from esb.features.new_map.flat_lists import Levels, flatten
from esb.features.new_map.item_fields import ItemFields, Numbers
from esb.features.new_map.marks import ONE_VALUE, describe_rival, join_reasons
from esb.features.new_map.names import Name, is_in_line, is_line_name
from esb.features.new_map.scopes import Keys, Scope, ScopeReader, SourceColumn, SourceList, SourcePath, single_of
from esb.features.new_map.values import leaves_of, loose_keys, number_of, text_of

_PROBED_PAIRS: Final = 30
_MAX_SORTED_FILTERS: Final = 6
_PROVING_ITEMS: Final = 5
"""So many items have 120 orders, of which a key hardly gives the wanted one by chance."""

Lists = Sequence[Sequence[Any]]
Leaves = dict[tuple[int, int], list[Any]]
"""The single values of some wanted items, by their case and position."""


class Arrangement(Struct, frozen=True, kw_only=True):
    """A candidate for the `each` of a map: an expression for a source list, with the items that it gives in the
    samples.

    With `by`, an item is the list of a group's rows. With `levels`, it holds the item of each flattened list. `keys`
    lead to the innermost list.
    """

    expression: Expression
    items: Lists
    keys: Keys
    by: Sequence[Expression] = ()
    levels: Levels | None = None
    cost: float = 0
    doubt: str = ""
    is_single: bool = False


class ListChooser:
    """Chooses the source list from which one wanted list is made. `wanted` has that list's items in each case."""

    def __init__(self, scope: Scope, path: Keys, wanted: Lists) -> None:
        self._scope = scope
        self._wanted = wanted
        self._name = Name([key for key in path if key != "[]"], "")
        self._counts = [len(items) for items in wanted]
        places = ((case, at) for case, items in enumerate(wanted) for at in range(len(items)))
        self._probes = list(islice(places, _PROBED_PAIRS))
        self._is_in_line = is_in_line(path)
        self._is_one = max(self._counts) == 1
        self._has_several = any(len(list(leaves_of(wanted[case][at]))) > 1 for case, at in self._probes[:1])
        self._known_keys: dict[int, tuple[Any, frozenset[str]]] = {}

    def choose(self) -> Arrangement | None:
        """Chooses the source list for the wanted list, with its filter, order or grouping.

        That is the candidate whose items share most values with the wanted items, or None if none shares any. The
        values in lists within the wanted items count only if no source list has any of their other values.
        """
        own = {place: list(leaves_of(self._wanted[place[0]][place[1]], 0)) for place in self._probes}
        every = {place: list(leaves_of(self._wanted[place[0]][place[1]])) for place in self._probes}
        found = [one for source in self._list_sources() for one in self._arrange(source)]
        found += self._list_splits()
        leaves = own if any(self._rate(one, own) for one in found) else every
        rated = [((self._rate(one, leaves), self._rate(one, every)), one) for one in found]
        if not rated:
            return None
        rating, best = min(rated, key=lambda pair: (-pair[0][0], pair[1].cost - pair[0][1] / (1 + pair[0][1])))
        if rating[1] == 0:
            return None
        for other_rating, other in rated:
            is_nested = best.keys[: len(other.keys)] == other.keys or other.keys[: len(best.keys)] == best.keys
            if other_rating == rating and not is_nested and other.cost < best.cost + 0.5:
                return replace(best, doubt=join_reasons(best.doubt, describe_rival(other.expression)))
        return best

    def _rate(self, found: Arrangement, leaves: Leaves) -> int:
        """Counts the wanted values that occur in the source item at the same position."""
        keys = {(case, at): self._keys_of(found.items[case][at]) for case, at in leaves}
        return sum(_is_among(value, keys[place]) for place, values in leaves.items() for value in values)

    def _keys_of(self, item: Any) -> frozenset[str]:
        if id(item) not in self._known_keys:  # the entry keeps the item alive, and so its id
            leaves = islice(leaves_of(item), 2000)
            self._known_keys[id(item)] = item, frozenset().union(*(loose_keys(text_of(leaf)) for leaf in leaves))
        return self._known_keys[id(item)][1]

    def _list_sources(self) -> Iterator[Arrangement]:
        scope = self._scope
        for found in scope.lists:
            # One item cannot show that each item of this map repeats a list of an outer one.
            if not found.is_selection and not (self._is_one and found.ref.depth < scope.depth):
                yield from self._list_flattened(found, ())

    def _list_splits(self) -> Iterator[Arrangement]:
        """Yields the lists that splitting a source text at a separator gives. An empty text has no part."""
        longest = self._counts.index(max(self._counts))
        if self._is_one:
            return
        for column in self._scope.columns:
            text = column.values[longest]
            runs = re.findall(r"[\W_]+", text) if isinstance(text, str) and column.cost < 0.5 else []
            for sign in dict.fromkeys(one for run in runs for one in (run, *run)):
                if all(len(_split(column.values[case], sign)) == count for case, count in enumerate(self._counts)):
                    lists = [_split(column.values[case], sign) for case in range(self._scope.size)]
                    yield Arrangement(
                        expression=compose('{}.split({}).filter(x, x != "")', column.expression, literal(sign)),
                        items=lists,
                        keys=(*column.keys, "[]"),
                        cost=column.cost + 1 + sign.isspace() / 10,
                        doubt=join_reasons(
                            column.doubt, "" if len(set(map(tuple, filter(None, lists)))) > 1 else ONE_VALUE
                        ),
                    )

    def _list_flattened(self, found: SourceList, above: Sequence[SourceList]) -> Iterator[Arrangement]:
        """Yields a source list as a candidate, and then the flattened lists within its items.

        `above` are the lists around it, from the outermost.
        """
        scope = self._scope
        if found.cost >= 0.5 and any(len(found.items[case]) > 200 for case in scope.probes):
            return  # a long list of an outer map, which would be read for each item
        lists = [found.items[case] for case in range(scope.size)]
        likeness = self._name.likeness(Name(found.keys, scope.source.format))
        cost = found.cost + len(above) / 4 - likeness / 4
        if found.is_single:  # of elements within one another, the one with the name of a line repeats
            cost += 1 - len(found.keys) / 100 - (is_line_name(found.keys[-1]) and not self._is_in_line) / 3
            is_value = not any(isinstance(item, dict) for items in lists for item in items)
            cost += is_value and self._has_several and scope.source.format == "xml"
        plain = Arrangement(
            expression=(found.ref,),
            items=lists,
            keys=found.keys,
            cost=cost,
            doubt=found.doubt,
            is_single=found.is_single,
        )
        yield plain
        if above and sum(map(len, lists)) >= sum(self._counts):
            levels = Levels([*above, found], scope.source)
            flat = [levels.list_items(case) for case in range(scope.size)]
            yield replace(plain, expression=levels.write(), items=flat, levels=levels, cost=cost + 0.3)
        if not found.is_single and len(above) < 2:
            items = list(islice((item for items in lists for item in items), 200))
            for inner in ScopeReader(scope.source).read_item(SourcePath(Ref("item"), found.keys), items).lists:
                if inner.cost < 0.2 and (not inner.is_single or is_line_name(inner.keys[-1])):
                    yield from self._list_flattened(flatten(found, inner, scope.source), (*above, found))

    def _arrange(self, source: Arrangement) -> Iterator[Arrangement]:
        """Yields the ways to get the wanted numbers of items from a list: as it is, filtered, sorted or grouped."""
        counts = [len(items) for items in source.items]
        is_whole = counts == self._counts
        is_short = any(map(operator.lt, counts, self._counts))
        if is_whole:
            yield source
        if is_short or source.is_single or (is_whole and self._is_in_order(source)):
            return
        items = [item for items in source.items for item in items]
        fields = ItemFields(self._scope, items)
        numbers = [range(*ends) for ends in pairwise([0, *accumulate(counts)])]
        subsets = [(source, numbers)] if is_whole else list(self._list_filters(source, fields, items, numbers))
        yield from () if is_whole else (subset for subset, _ in subsets)
        for subset, kept in sorted(subsets, key=lambda pair: pair[0].cost)[:_MAX_SORTED_FILTERS]:
            yield from () if self._is_in_order(subset) else self._list_orders(subset, fields, items, kept)
        if not is_whole and not source.levels and (not self._is_one or self._scope.source.has_rows):
            yield from self._list_groups(source, fields.columns)

    def _list_filters(
        self, source: Arrangement, fields: ItemFields, items: Sequence[Any], numbers: Numbers
    ) -> Iterator[tuple[Arrangement, Numbers]]:
        """Yields the filtered lists that have the wanted numbers of items.

        Each is a guess, because samples cannot show whether items with a further code are kept too.
        """
        for test in fields.list_conditions():
            kept = (list(filter(test.holds, own)) for own in numbers)
            if all(len(own) == count for own, count in zip(kept, self._counts, strict=True)):
                chosen = [list(filter(test.holds, own)) for own in numbers]
                subset = replace(
                    source,
                    expression=compose("{}.filter(x, {})", source.expression, test.expression),
                    items=_pick(items, chosen),
                    cost=source.cost + 1 + test.cost,
                    doubt=join_reasons(source.doubt, f"only items with {spell(test.expression)} are taken"),
                )
                yield subset, chosen

    def _list_orders(
        self, source: Arrangement, fields: ItemFields, items: Sequence[Any], numbers: Numbers
    ) -> Iterator[Arrangement]:
        """Yields a source list in each sort order that may explain the wanted list.

        An order is a guess unless the samples have many items, and no second sort key gives it too.
        """
        orders = list(fields.list_orders(numbers))
        for order in orders:
            is_alone = sum(other.numbers == order.numbers for other in orders) == 1
            doubt = "" if is_alone and max(self._counts) >= _PROVING_ITEMS else f"it is taken for {order.words}"
            yield replace(
                source,
                expression=(*source.expression, *order.calls),
                items=_pick(items, order.numbers),
                cost=source.cost + 1.5 + order.cost,
                doubt=join_reasons(source.doubt, doubt),
            )

    def _is_in_order(self, source: Arrangement) -> bool:
        """Whether the source items are in the wanted order already: each fits best at its own position."""
        for case, at in self._probes:
            leaves = list(leaves_of(self._wanted[case][at]))
            near = (source.items[case][at], *source.items[case][:_PROBED_PAIRS])
            own, *others = (sum(_is_among(leaf, self._keys_of(item)) for leaf in leaves) for item in near)
            if own < max(others) or (not own and len(self._probes) == _PROBED_PAIRS):
                return False
        return True

    def _list_groups(self, source: Arrangement, fields: Sequence[SourceColumn]) -> Iterator[Arrangement]:
        """Yields the groupings by one field, or else by two, that give the wanted numbers of items."""
        found: list[tuple[float, Arrangement]] = []
        for size in (1, 2):
            for at, keys in enumerate(combinations(fields if size == 1 else fields[:12], size) if not found else ()):
                if (groups := self._group(source, keys)) is not None:
                    rank = sum(self._rank_key(key) for key in keys) / size + (at == 0) / 2
                    by = [key.expression for key in keys]
                    cost = source.cost + (0.8 if self._shows_key(groups, keys[0]) else 2.5) - rank / 10
                    found.append((rank, replace(source, items=groups, by=by, cost=cost)))
        for rank, one in found:
            rivals = [other for its, other in found if other is not one and its > rank - 1]
            doubt = f"groups by {spell(rivals[0].by[0])} fit too" if rivals else ""
            yield replace(one, doubt=join_reasons(one.doubt, doubt))

    def _shows_key(self, groups: Lists, key: SourceColumn) -> bool:
        """Whether the first wanted item has the key of its group. If not, a filter that fits as well is more likely."""
        case, at = self._probes[0]
        value = single_of(groups[case][at][0], key.keys, self._scope.source)
        return _is_among(value, self._keys_of(self._wanted[case][at]))

    def _group(self, source: Arrangement, keys: Sequence[SourceColumn]) -> Lists | None:
        lists = []
        for items, count in zip(source.items, self._counts, strict=True):
            groups: dict[tuple[str, ...], list[Any]] = {}
            for item in items:
                values = [text_of(single_of(item, key.keys, self._scope.source)) for key in keys]
                groups.setdefault(tuple(values), []).append(item)
                if len(groups) > count:
                    return None
            if len(groups) != count:
                return None
            lists.append(list(groups.values()))
        return lists

    def _rank_key(self, key: SourceColumn) -> float:
        """Rates a field as the key of groups. An identifier that is named like the wanted list rates highest."""
        name = key.name
        is_value = name.has("date", "amount", "price", "quantity", "name")
        return 1.5 * bool(name.own & self._name.own) + name.has("id") - 1.5 * is_value


def _pick(items: Sequence[Any], numbers: Numbers) -> Lists:
    return [[items[at] for at in own] for own in numbers]


def _split(value: Any, sign: str) -> list[str]:
    return [part for part in text_of(value).split(sign) if part]


def _is_among(value: Any, keys: frozenset[str]) -> bool:
    text = text_of(value)
    own = loose_keys(text)
    if text.casefold() in keys:
        return True
    return any(key in keys and (len(key) > 2 or number_of(value) is not None or "," in text) for key in own)
