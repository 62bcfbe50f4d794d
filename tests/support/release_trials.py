"""Gives two releases the same routes and the same messages, and lists each message whose outcome differs."""

import json
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Any, NamedTuple

from support.list_apis import Request, serving
from support.old_programs import Release
from support.spelt_orders import ZONE

TRIALS_OF_A_BUS = 30
"""A bus keeps only so many notices."""
HEAD = f"""[bus]
time_zone = "{ZONE}"
[defaults]
owner = "team@example.org"
"""
NOT_LOADED = "not loaded"

Habit = Callable[[Request, Sequence[Request]], Any]
"""Gives the response to a request. It also gets the earlier requests of its trial."""


@dataclass(frozen=True)
class Trial:
    """One route with its messages. `title` says what is special about the route, and `bodies` has each message under
    a label. `sections` has the route and the target `NAME`. With a `habit` that target is real, and calls `URL`."""

    title: str
    sections: str
    bodies: Mapping[str, bytes]
    habit: Habit | None = None


@dataclass(frozen=True)
class Series:
    """Trials that can share a bus. No two have the same expression, because a notice is given once for each."""

    trials: Sequence[Trial]
    sections: str = ""
    files: Mapping[str, str] = field(default_factory=dict)


@dataclass
class Result:
    """The outcome and the reason of each message of a trial, and the warnings and notices at its lines."""

    outcomes: dict[str, tuple[str, str]] = field(default_factory=dict)
    told: list[str] = field(default_factory=list)


class Difference(NamedTuple):
    """`reason` and `told` are those of the later release."""

    route: str
    given: str
    was: str
    now: str
    reason: str
    told: str

    def __str__(self) -> str:
        return f"{self.route}\n  given {self.given}\n  was   {self.was}\n  now   {self.now} {self.reason}\n  told  {self.told}"


def compare(old: Release, new: Release, all_series: Iterable[Series]) -> Iterator[Difference]:
    """A route that the old release does not load has no result to keep."""
    with ThreadPoolExecutor(2) as pool:
        for series in all_series:
            for trials in batched(series.trials, TRIALS_OF_A_BUS, strict=False):
                results = pool.map(partial(run_trials, series=series, trials=trials), (old, new))
                for trial, before, after in zip(trials, *results, strict=True):
                    yield from _list_differences(trial.title, before, after)


def _list_differences(route: str, before: Result, after: Result) -> Iterator[Difference]:
    for given, (was, _) in before.outcomes.items():
        now, reason = after.outcomes[given]
        if was not in (now, NOT_LOADED):
            yield Difference(route, given, was, now, reason, " | ".join(after.told))


def run_trials(release: Release, series: Series, trials: Sequence[Trial]) -> list[Result]:
    """Runs `esb check`, and then a bus with the trials that have no error."""
    named = {f"t{number}": trial for number, trial in enumerate(trials)}
    results = {name: Result() for name in named}
    requests: dict[str, list[Request]] = {name: [] for name in named}

    def respond(request: Request) -> Any:
        name = request.path.split("/")[1]
        earlier = requests[name].copy()
        requests[name].append(request)
        return named[name].habit(request, earlier)

    with tempfile.TemporaryDirectory() as folder, serving(respond) as api:
        file = Path(folder) / "routes.toml"
        for name, text in series.files.items():
            (file.parent / name).parent.mkdir(exist_ok=True)
            (file.parent / name).write_text(text)
        loaded = dict(named)
        while loaded:
            owners = write_trials(file, series, loaded, api.url)
            _, output, _, _ = release.call("run_command", folder, ["check", "--json"])
            problems = [
                (item, owners(item["line"]) if item["file"].endswith(file.name) else list(loaded))
                for item in json.loads(output)
            ]
            # A blocking finding counts as its warning, because a waiver lets the route run unchanged.
            errors = {name: item for item, names in problems if not item["code"].startswith("W") for name in names}
            if not errors:
                break
            for name, error in errors.items():
                reason = f"{error['code']} {error['message']}"
                results[name].outcomes = dict.fromkeys(loaded.pop(name).bodies, (NOT_LOADED, reason))
        if loaded:
            bodies = {name: list(trial.bodies.values()) for name, trial in loaded.items()}
            outcomes, notices = release.call(
                "run_bus", str(file), bodies, [name for name in loaded if loaded[name].habit]
            )
            warnings = [(names, f"{item['code']} {item['message']}") for item, names in problems]
            for names, text in [*warnings, *((owners(line), text) for line, text in notices)]:
                for name in names:
                    results[name].told.append(text)
            for name, trial in loaded.items():
                results[name].outcomes = dict(zip(trial.bodies, outcomes[name], strict=True))
                if trial.habit:
                    results[name].outcomes["all requests"] = (_describe(requests[name], name), "")
    return list(results.values())


def write_trials(file: Path, series: Series, trials: Mapping[str, Trial], url: str) -> Callable[[int], list[str]]:
    """Returns a function that gives the trials to which a line belongs."""
    lines = f"esb = 2\n{HEAD}{series.sections}".splitlines()
    owners = {}
    for name, trial in trials.items():
        for line in trial.sections.replace("NAME", name).replace("URL", f"{url}/{name}").splitlines():
            lines.append(line)
            owners[len(lines)] = [name]
    file.write_text("\n".join(lines) + "\n")
    return lambda line: owners.get(line, list(trials))


def _describe(requests: Iterable[Request], name: str) -> str:
    """Sorted, because retries have random delays."""
    texts = (f"{item.method} {item.target.removeprefix(f'/{name}')} {item.body.decode()}" for item in requests)
    return "; ".join(sorted(texts))
