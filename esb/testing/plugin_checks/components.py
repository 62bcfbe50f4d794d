"""Checks the rules for all components, and calls the checks of the component's kind."""

from __future__ import annotations

import io
from contextlib import redirect_stderr, redirect_stdout
from functools import reduce
from typing import Any, Final

from esb.errors import ConfigError, describe
from esb.plugin.interfaces import Component
from esb.plugin.registry import Registry
from esb.redaction import HIDDEN
from esb.testing.plugin_checks.codecs import check_codec
from esb.testing.plugin_checks.examples import Example
from esb.testing.plugin_checks.findings import Abandoned, NotTried, Report, Request, Stuck, Violation
from esb.testing.plugin_checks.observer import count_resources
from esb.testing.plugin_checks.sources import check_source
from esb.testing.plugin_checks.steps import check_step
from esb.testing.plugin_checks.targets import check_target
from esb.testing.plugin_checks.trial import LEAKS, Trial

MISSING_LIBRARY: Final = "E204"
MAX_HOLD_S: Final = 0.25
MIN_HOLDS: Final = 3
"""The number of long callbacks that breaks the rule. Fewer can be caused by the machine."""

_RULES_OF_KIND: Final = {"source": check_source, "target": check_target, "codec": check_codec, "step": check_step}


async def check_component(component: Component[Any], registry: Registry, request: Request, report: Report) -> None:
    """Tries every rule that applies to the component."""
    trial = Trial(component, registry, request, report)
    report.mask = lambda text: reduce(lambda rest, secret: rest.replace(secret, HIDDEN), trial.secrets, text)
    trial.observer.install()
    try:
        with redirect_stdout(io.StringIO()) as printed, redirect_stderr(printed):
            _check_example(trial)
            await _RULES_OF_KIND[component.kind](trial)
            await _check_leaks(trial)
    except Abandoned as reason:
        report.skip("the other rules", str(reason))
        return
    trial.observer.show("its output", printed.getvalue())
    if component.kind in ("source", "target"):
        _check_loop(trial)
        _check_secrets(trial)


def _check_example(trial: Trial) -> None:
    with trial.report.rule("its example is accepted"):
        try:
            Example(trial.component).load(trial.new_folder(), trial.registry)
        except ConfigError as error:
            if {problem.code for problem in error.problems} == {MISSING_LIBRARY}:
                raise Abandoned(describe(error)) from error
            raise Stuck(describe(error).replace("\n", "; ")) from error
    with trial.report.rule("an unknown option is refused with its place") as seen:
        try:
            Example(trial.component).change({"no_such_option": 1}).load(trial.new_folder(), trial.registry)
        except ConfigError as error:
            seen += [problem.code for problem in error.problems if "no_such_option" in str(problem)]
        if not seen:
            raise Violation("it was accepted; give the options forbid_unknown_fields=True")


async def _check_leaks(trial: Trial) -> None:
    if trial.component.kind == "codec":
        return
    with trial.report.rule(LEAKS):
        before = trial.resources
        if before is None or trial.closings < 2:
            raise NotTried("it was not opened")
        if not await trial.becomes(
            lambda: all(now <= then for now, then in zip(count_resources(), before, strict=True))
        ):
            raise Violation(f"open files and threads grew from {before} to {count_resources()}")


def _check_loop(trial: Trial) -> None:
    with trial.report.rule("it does not block the event loop"):
        holds = [seconds for seconds in trial.observer.holds if seconds > MAX_HOLD_S]
        if len(holds) >= MIN_HOLDS:
            raise Violation(f"{len(holds)} times, for up to {max(holds):.1f} s; use context.thread, or blocking=True")
        if trial.resources is None:
            raise NotTried("it was not opened")


def _check_secrets(trial: Trial) -> None:
    with trial.report.rule("it shows no secret") as seen:
        for place, text in trial.observer.texts:
            if any(secret in text for secret in trial.secrets):
                raise Violation(f"in {place}: {trial.report.mask(text)[:200]}")
        if not trial.secrets:
            seen.append("it has read none")
