"""The results of a check, and the lines by which its process reports them."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from msgspec import Struct

from esb.errors import Problem


class Finding(Struct, frozen=True, tag=True):
    """The result of checking one rule for one component. A rule that was not `tried` counts as `passed`, and `detail`
    has the reason.
    """

    component: str
    rule: str
    passed: bool
    detail: str = ""
    tried: bool = True


class Request(Struct, frozen=True, kw_only=True):
    """The task of one checking process: the `component` ("target fax") of the plugin at `path`, or a shipped one when
    there is no path. Without a component it checks the first one. `connect` lets it reach the system in its example.
    `rule` is a part of the names of the rules to try. `server` is the TOML of a target at a real server."""

    path: str = ""
    component: str = ""
    connect: bool = False
    rule: str = ""
    server: str = ""


class Loaded(Struct, frozen=True, tag=True):
    """The event that the plugin is loaded, with the names of its components and functions."""

    components: tuple[str, ...]


class Refused(Struct, frozen=True, tag=True):
    """The event that the plugin cannot be loaded."""

    problems: tuple[Problem, ...]


class Begun(Struct, frozen=True, tag=True):
    """The event that the check of a rule has begun."""

    component: str
    rule: str


class Alive(Struct, frozen=True, tag=True):
    """The heartbeat of the checking process, which shows that its event loop runs."""


class Finished(Struct, frozen=True, tag=True):
    """The event that all rules are reported."""


Event = Finding | Loaded | Refused | Begun | Alive | Finished


class Violation(Exception):
    """Raised when a component breaks a rule of `esb plugin check`: the one that is being tried, unless `rule` names
    another.
    """

    def __init__(self, detail: str, rule: str = "") -> None:
        super().__init__(detail)
        self.rule = rule


class Stuck(Violation):
    """A broken rule after which the check of a plugin cannot go on, such as code that does not stop."""


class NotTried(Exception):
    """A rule cannot be tried, for this reason."""


class Abandoned(Exception):
    """The check of a component ends early, for this reason."""


class Report:
    """Collects the results of `esb plugin check` for one component, and reports each rule once.

    Only rules whose name has the text `chosen` are reported. `mask` hides secrets in details. With `tries_all` the
    other rules are tried too.
    """

    def __init__(self, component: str, emit: Callable[[Event], None], chosen: str = "") -> None:
        self.mask: Callable[[str], str] = str
        self.tries_all = False
        self.current = ""
        self._component = component
        self._emit = emit
        self._chosen = chosen.casefold()
        self._is_basic = False
        self._reported: dict[str, bool] = {}

    def is_chosen(self, rule: str) -> bool:
        return self._chosen in rule.casefold()

    def require_chosen(self) -> None:
        """Skips the current rule, by raising NotTried, unless the user has selected it or it is needed anyway.

        Slow work begins with this call.
        """
        if not (self.tries_all or self._is_basic or self.is_chosen(self.current)):
            raise NotTried("another rule was chosen")

    def record(self, rule: str, passed: bool, detail: str = "", *, tried: bool = True) -> None:
        """Reports the result of a rule that the user has selected, or that breaks while a selected one is tried.

        A second result is reported only when it is the first violation.
        """
        if not (self.is_chosen(rule) or (not passed and self.is_chosen(self.current))):
            return
        if rule not in self._reported or (self._reported[rule] and not passed):
            self._reported[rule] = passed
            self._emit(Finding(self._component, rule, passed, self.mask(detail), tried))

    def skip(self, rule: str, reason: str) -> None:
        """Reports that a rule is not tried."""
        self.record(rule, True, reason, tried=False)

    def abandon(self, reason: str) -> None:
        """Reports that the check ends early."""
        self._chosen = ""
        self.skip("the other rules", reason)

    @contextmanager
    def rule(self, rule: str, *, is_basic: bool = False) -> Iterator[list[str]]:
        """Reports the block as the check of one rule: passed, broken (Violation), or skipped (NotTried).

        The block may append its observations to the list. Raises Abandoned after Stuck. Later rules build on one that
        `is_basic`, so it is always tried.
        """
        self.current = rule
        self._is_basic = is_basic
        self._emit(Begun(self._component, rule))
        seen: list[str] = []
        try:
            yield seen
        except NotTried as reason:
            self.skip(rule, str(reason))
        except Violation as violation:
            if isinstance(violation, Stuck):
                self._chosen = ""  # it is the reason why the chosen rule is not tried
            self.record(violation.rule or rule, False, str(violation))
            self.skip(rule, f'"{violation.rule}" is broken')
            if isinstance(violation, Stuck):
                raise Abandoned("mend the broken rule first") from violation
        else:
            self.record(rule, True, "; ".join(seen))
