"""The rules for a real server: the source of a plugin must read what its target of the same name has sent."""

import re
import secrets
import tomllib
from typing import Any, Final

import tomlkit
from msgspec.structs import fields, replace

from esb.errors import Busy, ConfigError, MessageError, describe
from esb.message.message import Headers
from esb.plugin.component import Component
from esb.plugin.sources import Incoming
from esb.testing.plugin_checks import source_session, targets
from esb.testing.plugin_checks.contents import HEADER, MARK, with_letter
from esb.testing.plugin_checks.examples import READ_BACK, Example
from esb.testing.plugin_checks.findings import NotTried, Violation
from esb.testing.plugin_checks.trial import ComponentTrial
from esb.testing.plugin_checks.waiting import END_S, wait_until

RULE: Final = "its source reads back the body, media type, headers and key"
KEY: Final = "key-5Tq2"
MEDIA_TYPE: Final = "text/x-check"
"""No source can guess this type from the body."""
ROUNDS: Final = 4
"""A source may need some time to subscribe, and a topic keeps nothing until then."""
_TAG: Final = re.compile(rb"esbcheck[0-9a-f]{12}")


class Inbox(source_session.ScriptedAccept):
    """A test double for `accept` that takes only the messages which the plugin check has sent.

    It refuses all others, so that they stay at the real server.
    """

    def __init__(self, trial: ComponentTrial) -> None:
        super().__init__()
        self.by_tag: dict[bytes, Incoming] = {}
        self.screen = self._take
        self._samples = (trial.body(0), trial.body(1))

    def _take(self, message: Incoming, body: bytes) -> Busy | None:
        if tag := _TAG.search(body):
            self.by_tag[tag[0]] = replace(message, body=body)
        return None if tag or body in self._samples else Busy("check", retry_after=1)


async def check_read_back(trial: ComponentTrial) -> None:
    """Checks on a real server that a plugin's source receives unchanged what its target of the same name has sent."""
    if (source := trial.registry.components.get(("source", trial.component.name))) is None:
        return
    with trial.report.rule(RULE) as seen:
        reader = _reader(trial, source)
        target = trial.component
        spec = trial.spec(trial.configure(trial.new_folder()).config)
        sent: dict[str, Any] = {"media type": MEDIA_TYPE}
        options: dict[str, Any] = {}
        if "pass_headers" in _option_names(target):
            options["pass_headers"] = [HEADER]
            sent["header"] = MARK
        if key_option := target.key_option and target.key_option(spec.options):
            options[key_option] = KEY
            sent["key"] = KEY
        async with targets.open_target_session(trial, options=options) as sender:
            sent["body"], message = await _relay(sender, reader, is_queue=bool(spec.option("queue")))
        arrived = _parts_of(message, reader)
        if altered := [name for name in sent if arrived[name] != sent[name]]:
            changes = (f"the {name} {sent[name]!r:.60} became {arrived[name]!r:.60}" for name in altered)
            raise Violation(f"{'; '.join(changes)} (if the protocol cannot carry that, write {READ_BACK} = false)")
        seen += [f"the target has no option to send a {name}" for name in arrived if name not in sent]


def _option_names(component: Component[Any]) -> set[str]:
    return {component.name, *(field.encode_name for field in fields(component.options))}


def _reader(trial: ComponentTrial, source: Component[Any]) -> ComponentTrial:
    """Prepares the check of the source that reads back what the target under check sends.

    The source gets those options of the target that it has too. Raises NotTried.
    """
    target = Example(trial.component)
    names = _option_names(source)
    own = tomllib.loads(trial.request.server).get(READ_BACK, {})
    if own is False:
        raise NotTried(f"{READ_BACK} is false")
    has_files_or_rows = trial.component.overwrites and "pass_headers" not in _option_names(trial.component)
    if has_files_or_rows or names & {"listener", "dial"}:
        raise NotTried("its source reads no queue or topic")
    options = {name: value for name, value in target.options.items() if name in {*names, "auth"}}
    sections = {name: target.document.get(name, {}) for name in ("secrets", "auth")}
    example = tomlkit.dumps({"from": options | own, **sections})
    source = replace(source, example=example, sample=replace(trial.sample, source_peer=None))
    try:
        Example(source).load(trial.new_folder(), trial.registry)
    except ConfigError as error:
        raise (Violation if own else NotTried)(f"give the source's options in [{READ_BACK}]: {error}") from error
    reader = ComponentTrial(source, trial.registry, trial.request, trial.report)
    reader.secrets = trial.secrets
    return reader


async def _relay(sender: targets.TargetSession, reader: ComponentTrial, *, is_queue: bool) -> tuple[bytes, Incoming]:
    """Sends a body through the target, and waits until the source receives it. Returns the body and the received
    message.

    A queue must keep the message until the source connects.
    """
    inbox = Inbox(reader)
    bodies = await _send(sender, reader.sample.body)
    async with source_session.open_session(reader, accept=inbox) as session:
        for _ in range(ROUNDS):
            await wait_until(lambda: bodies.keys() & inbox.by_tag, END_S)
            for tag in bodies.keys() & inbox.by_tag:
                return bodies[tag], inbox.by_tag[tag]
            if inbox.refused:
                raise Violation("another body came, and stays at the server: it is altered, or the queue was not empty")
            if not is_queue:
                bodies.update(await _send(sender, reader.sample.body))
        troubles = [health.reason for health in session.healths.values() if health.state != "up"]
    if trouble := describe(session.failure) if session.failure else "; ".join(troubles):
        raise Violation(f"the source cannot read: {trouble}. Give its options in [{READ_BACK}], or {READ_BACK} = false")
    raise Violation("lost: the server has confirmed the message, and the source does not get it")


async def _send(sender: targets.TargetSession, sample: bytes) -> dict[bytes, bytes]:
    """Delivers the sample body through the target, with a random tag in it by which it is recognised.

    Returns `{tag: body}`.
    """
    tag = f"esbcheck{secrets.token_hex(6)}".encode()
    body = with_letter(sample, tag)
    delivery = replace(sender.new_delivery(), content=body, size=len(body))
    if error := await sender.deliver(replace(delivery, media_type=MEDIA_TYPE, headers={HEADER: MARK})):
        raise NotTried(f"the delivery ends as {type(error).__name__}")
    return {tag: body}


def _parts_of(message: Incoming, reader: ComponentTrial) -> dict[str, Any]:
    """Returns the body, the media type, the test header and the key of a message, as a route would read them."""
    services = reader.configure(reader.new_folder())
    source = reader.component
    headers = Headers({name.lower(): value for name, value in message.headers.items()})
    expression = source.key and source.key(reader.spec(services.config).options)
    try:
        key = expression and services.template(f"{{{expression}}}").fill({"source": message.about, "header": headers})
    except MessageError as error:
        raise Violation(f"the key of the source cannot be read: {describe(error)}") from error
    media_type = message.media_type.partition(";")[0]
    return {"body": message.body, "media type": media_type, "header": headers.get(HEADER), "key": key}
