"""An adapter's record of one attempt, from which `esb trace` shows the request and the response."""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager

from msgspec import Struct

from esb.message.built_request import BuiltRequest
from esb.message.guesses import Listener
from esb.message.sent_secrets import SentSecrets


class Exchange(Struct):
    """One request and its response, filled in during the attempt."""

    address: str = ""
    headers: Mapping[str, str] = {}
    logins: Collection[str] = ()
    """The names of headers that carry a login."""
    has_body: bool = True
    status: int | None = None
    answer: bytes | None = None
    batch: str = ""
    """The id of the batch that the request was made for."""
    is_unsent: bool = False
    """Whether the target cannot have the message yet."""
    skipped: str = ""
    """Describes bytes that came and were not the response. The error of a timeout ends with this text."""
    secrets: SentSecrets | None = None
    """The secrets in the request, other than logins. They are hidden in all that is stored of the attempt."""
    is_recorded: bool = True
    """Whether a trace will show the attempt."""
    unexpected: str = ""
    """Why the response is not the expected document."""
    hold: Listener | None = None
    """Set by the bus: parks the delivery for a doubt. See `call_before_sending`."""
    expires: float | None = None
    """Set by the bus: the delivery waits for a client of a pool only until this time."""
    built: BuiltRequest | None = None
    """Set by the bus for a target with `builds_request`."""
    doubtful_miss: str = ""
    """Why a "not found" may come from another server than the partner."""
    has_results: bool = False
    """Set by the bus for a batch: it reads the result of each member from the response."""
    reads_field: Callable[[str], bool] | None = None
    """Set by the bus if a route gets the response: returns whether that route looks at the field of this name."""

    def __repr__(self) -> str:
        """Leaves out the logins and secrets, because the driver of the store logs its arguments for debugging."""
        return f"Exchange(status={self.status})"

    @contextmanager
    def before_sending(self) -> Iterator[None]:
        """Marks the block in which an adapter connects and logs in. When the target's timeout ends the attempt there,
        it counts as `Unavailable`, not as `MaybeSent`."""
        self.is_unsent = True
        yield
        self.is_unsent = False

    def request(
        self, address: str, headers: Mapping[str, str] = {}, *, logins: Collection[str] = (), has_body: bool = True
    ) -> None:
        """Records where the delivery goes. Call it before sending, so that a failed attempt has it too. Logins and
        secrets are removed before anything is stored."""
        self.address = str(address)
        self.logins = tuple(logins)
        self.has_body = has_body
        self.headers = {str(name): str(value) for name, value in headers.items()}
        if self.secrets is not None:
            self.address = self.secrets.hide(self.address)
            self.headers = {name: self.secrets.hide(value) for name, value in self.headers.items()}

    def note_left_out(self, names: Collection[str]) -> None:
        """Records the headers of the response that are not in the reply."""
        if names:
            self.headers = {**self.headers, "(left out of the response)": ", ".join(sorted(names))}

    def sent_secrets(self) -> SentSecrets:
        """The secrets of the request, for an adapter that adds one."""
        if self.secrets is None:
            self.secrets = SentSecrets()
        return self.secrets

    def response(self, status: int, body: bytes = b"") -> None:
        """Records the response. Without this call the reply of the receipt, or the evidence of the error, is kept."""
        self.status = int(status)
        self.answer = bytes(body)
