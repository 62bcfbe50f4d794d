"""Lets each lookup share the login to its database with the sources and targets that have the same login."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager

from esb.config.lint.remotes import remotes_of
from esb.config.policies.retry import AuthPolicy
from esb.config.sections.tables.lookups import LookupQuery
from esb.config.tools.hot_reload_rules import locate_secrets
from esb.engine.logins.account import Account
from esb.engine.routing.component_services import BusServices
from esb.errors import EsbError, Unauthorized


class LookupLogin:
    """Ties one lookup to the shared login of its database, so that a refused login is not tried again too soon.
    `make_due` gets the lookup's query when its login may work again. Closing `joined` ends the tie.
    """

    def __init__(self, query: LookupQuery, services: BusServices, make_due: Callable[[LookupQuery], None]) -> None:
        self.component = f"lookup.{query.name}"
        self.query = query
        self.secret_locations = locate_secrets(services.config, query.options)
        self._make_due = make_due
        self._has_failed = False
        self._login = services.logins.find(_find_account(query, services), services.secrets)
        self.joined = ExitStack()
        self.joined.enter_context(services.logins.joined(self, self._login))

    def hold(self) -> None:
        """Ignores that the shared database login was paused, because the lookup's rows stay in use.

        Only a reading that is due reports the refusal.
        """

    def proceed(self, *, is_renewed: bool) -> None:
        """Has a lookup whose last read failed be read again, because its database login may work now."""
        if self._has_failed:
            self._make_due(self.query)

    @asynccontextmanager
    async def attempt(self) -> AsyncIterator[None]:
        """Wraps one reading of the lookup, and records whether its login has worked. Raises Unauthorized while the
        login must not be tried.
        """
        probe_s = float(AuthPolicy().probe)
        try:
            async with self._login.guard(self, probe_s=probe_s):
                with _translate_refusal():
                    yield
                self._has_failed = False
        except EsbError as error:
            self._has_failed = True
            if _is_refused_login(error):
                self._login.record_refusal(self, f"login refused: {Unauthorized.code} at {self.component}", probe_s)
            raise
        self._login.record_success(self)


class LookupLogins:
    """Keeps a `LookupLogin` for each SQL lookup, which stops the lookup from trying a refused database password too
    often.
    """

    def __init__(self, make_due: Callable[[LookupQuery], None]) -> None:
        self._make_due = make_due
        self._uses: dict[tuple[str, str], LookupLogin] = {}

    def find(self, query: LookupQuery, services: BusServices) -> LookupLogin:
        key = query.name, query.result_id
        if key not in self._uses:
            self._uses[key] = LookupLogin(query, services, self._make_due)
        return self._uses[key]

    def keep_only(self, queries: Sequence[LookupQuery], services: BusServices) -> None:
        """Ends the logins of the lookups that a new configuration has changed or removed."""
        for key, use in list(self._uses.items()):
            if use.query not in queries or use.secret_locations != locate_secrets(services.config, use.query.options):
                self._uses.pop(key).joined.close()


def _find_account(query: LookupQuery, services: BusServices) -> Account | None:
    account = Account.of(query.options.url, remotes_of(query.database, services.context), query.options)
    return account if account.secrets else None


@contextmanager
def _translate_refusal() -> Iterator[None]:
    try:
        yield
    except EsbError as error:
        if _is_refused_login(error):
            raise Unauthorized(str(error)) from error
        raise


def _is_refused_login(error: BaseException) -> bool:
    """Whether an error, or one of its causes, is a refused login."""
    if isinstance(error, Unauthorized):
        return error.is_about_login
    return error.__cause__ is not None and _is_refused_login(error.__cause__)
