"""The options of the connection, which the source and the target share."""

import re
from typing import Final, Literal

from esb_plugins.adapters.mqtt.topics import text_fault, topic_fault
from msgspec import Struct

from esb import Context, Duration, OptionError, Remote, Secret, Tls

NEEDS: Final = {"paho": "mqtt"}
_URL: Final = re.compile(r"mqtt(s?)://(?:\[([0-9A-Fa-f:.]+)\]|([\w-]{1,63}(?:\.[\w-]{1,63})*\.?))(?::([0-9]{1,5}))?/?")


class Will(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The last will: the broker publishes `body` when the connection breaks. With `online`, esb publishes that text
    after it has connected, and `body` before it disconnects."""

    topic: str
    body: str
    online: str | None = None
    retain: bool = False


class BrokerOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options for the connection to an MQTT broker."""

    url: str
    version: Literal["5", "3.1.1"] = "5"
    user: str | None = None
    password: Secret | None = None
    tls: Tls | None = None
    keep_alive: Duration = Duration(30)
    will: Will | None = None

    def calls(self, context: Context) -> list[Remote]:
        return [Remote(*split_url(self.url), self.url.startswith("mqtts:"))]


def split_url(url: str) -> tuple[str, int]:
    """The host and the port. Raises OptionError."""
    found = _URL.fullmatch(url)
    port = 0 if found is None else int(found[4] or (8883 if found[1] else 1883))
    if found is None or not 0 < port <= 65_535:
        problem = "the address takes no login" if "@" in url else f'"{url}" is not the address of an MQTT broker'
        hint = 'write "mqtt://HOST:1883" or "mqtts://HOST:8883", with user and password beside it'
        raise OptionError("url", problem, hint)
    return found[2] or found[3], port


def check_broker(options: BrokerOptions, client_id: str) -> None:
    """Raises OptionError for invalid options, without connecting."""
    split_url(options.url)
    if options.tls is not None:
        options.tls.check(listens=False)
        if not options.url.startswith("mqtts:"):
            raise OptionError("tls", "tls needs an mqtts:// address", 'write "mqtts://..."')
    if options.password is not None and options.user is None:
        raise OptionError("password", "a password needs a user", 'write user = "NAME" beside it')
    if not 1 <= options.keep_alive <= 65_535:
        raise OptionError("keep_alive", f"keep_alive is {options.keep_alive}", 'write "1s" to "18h"')
    for option, text in (("client_id", client_id), ("user", options.user)):
        if text is None:
            continue
        fault = text_fault(text) if text else "is empty"
        if fault:
            raise OptionError(option, f"{option} {fault}", 'write a name such as "esb"')
    if (will := options.will) is not None:
        if fault := topic_fault(will.topic):
            raise OptionError("will", f"the topic of the will {fault}", 'write a topic such as "esb/status"')
        if len(will.body.encode()) > 65_535:
            raise OptionError("will", "the body of the will has more than 65535 bytes", "make it shorter")
