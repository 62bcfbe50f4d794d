"""Lists the differences between the facts that two releases give for one week."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from support.old_programs import Release
from support.operation.events import Week, draw_turns

MESSAGE_ASPECTS = ("got", "held")
"""While these differ the buses have different work, and each further difference may be a mere consequence."""

Facts = Mapping[str, Sequence[str]]


class Difference(NamedTuple):
    """`turns` has a line for each turn so far. `was` and `now` have a line for each fact that the other release
    lacks, and `both` one for each common fact but those of `got`. Each fact begins with its aspect."""

    week: Week
    turns: str
    was: str
    now: str
    both: str

    def __str__(self) -> str:
        facts = (f"  {name:5}{getattr(self, name).splitlines()!s:.600}" for name in ("was", "now", "both"))
        return "\n".join([f"{self.week}: {'; '.join(self.turns.splitlines())}", *facts])


def compare(old: Release, new: Release, week: Week) -> list[Difference]:
    with ThreadPoolExecutor(2) as pool:
        before, after = pool.map(lambda release: release.call("run_week", *week), (old, new))
    return list(list_differences(week, before, after))


def list_differences(week: Week, before: Sequence[Facts], after: Sequence[Facts]) -> Iterator[Difference]:
    """Each aspect has its own difference, so that the reason for one excuses no other. Where the messages part there
    is one for all aspects, and the next comes when they agree again."""
    titles, were_apart = [str(turn) for turn in draw_turns(week)], False
    for number, (old, new) in enumerate(zip(before, after, strict=True), 1):
        are_apart = any(old[aspect] != new[aspect] for aspect in MESSAGE_ASPECTS)
        context = [aspect for aspect in old if aspect != "got"]
        both = _count(old, context) & _count(new, context)
        for aspects in [list(old)] if are_apart else [[aspect] for aspect in old]:
            was, now = _count(old, aspects), _count(new, aspects)
            if was != now and not were_apart:
                texts = ("\n".join(facts.elements()) for facts in (was - now, now - was, both))
                yield Difference(week, "\n".join(titles[:number]), *texts)
        were_apart = are_apart


def _count(facts: Facts, aspects: Sequence[str]) -> Counter[str]:
    return Counter(f"{aspect}: {' '.join(fact.splitlines())}" for aspect in aspects for fact in facts[aspect])
