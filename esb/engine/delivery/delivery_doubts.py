"""Parks a delivery for a doubt that only its lane or its target can see."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from msgspec.structs import replace

from esb.clock import Clock
from esb.config.contracts.waivers import with_waivers
from esb.config.sections.waivers import GUESS_WARNING, suggest_doubt_waiver
from esb.engine.routing.guesses.doubts import Doubt, DoubtWarnings
from esb.engine.routing.relay_notices import note_if_stale
from esb.engine.running_config import RunningConfig
from esb.engine.store.records import StoredDelivery
from esb.errors import Rejected
from esb.message.delivery_marks import INSISTED_KEY
from esb.message.doubt_names import NO_ROW, name_doubt
from esb.message.doubt_readings import find_reading
from esb.message.guesses import WORK, Guess, Listener, call_with, ignore_guess

HeldRows = list[tuple[StoredDelivery, Exception]]
FindStoredDoubts = Callable[[Sequence[StoredDelivery]], Awaitable[Sequence[tuple[StoredDelivery, Doubt]]]]


class DeliveryDoubts:
    """Turns doubts about deliveries into errors that park them, by the running configuration. A doubt is a guess of esb
    whose result is probably wrong.
    """

    def __init__(self, running: RunningConfig, clock: Clock) -> None:
        self._running = running
        self._clock = clock
        self._warnings = DoubtWarnings(running.config, running.services.zone)
        self._holds: dict[str, Listener] = {}
        """One for each route, so that equal attempts have equal exchanges, and their outcomes are recorded together."""
        self.find_stored: FindStoredDoubts | None = None
        """Finds the doubts that come from earlier deliveries."""
        self.find_overtaken: Callable[[Sequence[StoredDelivery]], Awaitable[HeldRows]] | None = None
        """Finds the deliveries for which another worker has a newer value."""

    def hold_of(self, delivery: StoredDelivery) -> Listener:
        """Returns the callback that parks a delivery when its adapter reports a doubtful guess before sending
        (`Exchange.hold`).

        The callback raises the error that parks the delivery, unless an operator has accepted that doubt.
        """
        if INSISTED_KEY in delivery.values:
            return partial(self._hold, delivery.route, insisted=delivery.values[INSISTED_KEY])
        hold = self._holds.get(delivery.route)
        if hold is None:
            hold = self._holds[delivery.route] = partial(self._hold, delivery.route)
        return hold

    def find_stale(self, delivery: StoredDelivery, now: float) -> Rejected | None:
        """Returns the error that parks a delivery whose sender's expiration has passed, else None."""
        work = replace(WORK.get(), report=ignore_guess, keep_doubt=self.hold_of(delivery))
        try:
            call_with(WORK, work, note_if_stale, delivery, now)
        except Rejected as error:
            return error
        return None

    def note_sent(self, delivery: StoredDelivery, sent_at: float) -> None:
        """Warns the operator if a delivery was sent after the expiration time that its sender had set, unless an
        operator has insisted on sending it.
        """
        if INSISTED_KEY not in delivery.values:
            note_if_stale(delivery, sent_at)

    async def find_held(self, rows: Sequence[StoredDelivery]) -> HeldRows:
        """Returns the deliveries that must be parked instead of sent, each with its error.

        Either another worker has a newer value (`find_overtaken`), or earlier deliveries raise a doubt
        (`find_stored`). A batch that was tried keeps its members.
        """
        held = await self.find_overtaken(rows) if self.find_overtaken else []
        untried = [row for row in rows if not row.batch]
        if not untried or self.find_stored is None:
            return held
        doubts = await self.find_stored(untried)
        overtaken = {row.id for row, _ in held}
        errors = [
            (row, self._find_error(doubt, row.route, row.values.get(INSISTED_KEY)))
            for row, doubt in doubts
            if row.id not in overtaken
        ]
        return held + [(row, error) for row, error in errors if error is not None]

    def _hold(self, route: str, guess: Guess, insisted: str | None = None) -> None:
        error = self._find_error(Doubt.of(guess), route, insisted)
        if error is not None:
            raise error

    def _find_error(self, doubt: Doubt, route: str, insisted: str | None) -> Rejected | None:
        """Builds the error that holds a delivery back for an operator, because a guess of esb (`doubt`) has probably
        made it wrong. Returns None when no warning applies. `insisted` is the delivery's INSISTED_KEY.
        """
        if insisted == "" and name_doubt(doubt.meaning) != NO_ROW:
            return None
        if self._warnings.config is not self._running.config:
            self._warnings = DoubtWarnings(self._running.config, self._running.services.zone)
        waivers = with_waivers({}, (insisted or "").splitlines())
        warning = self._warnings.find(doubt, route, self._clock.now(), waivers)
        if warning is None:
            return None
        once = "send it anyway, or " if find_reading(doubt.meaning) else ""
        advice = f"If the result is right as it is, {once}write {suggest_doubt_waiver(warning)}"
        reason = f"{self._warnings.describe(warning)}. {advice}"
        error = Rejected(reason, code=GUESS_WARNING)
        error.needs_consent = True
        error.is_about_values = True
        return error


def is_doubted(error: BaseException) -> bool:
    """Whether this is the error that parks a delivery for a doubt."""
    return isinstance(error, Rejected) and error.code == GUESS_WARNING
