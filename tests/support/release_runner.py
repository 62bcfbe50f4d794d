"""Runs commands and buses of the esb that PYTHONPATH names, one after the other in this process. The clients:
old_programs.py, release_trials.py and test_documents_of_the_last_release.py.

A request is a marshalled (name of a function, arguments). The script imports only names that every release since 0.3 has.
"""

import asyncio
import gc
import logging
import marshal
import os
import re
import sqlite3
import sys
import time
import traceback
from contextlib import chdir, nullcontext, suppress
from functools import cache
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any, get_args
from unittest.mock import patch

import msgspec
from click.testing import CliRunner

from esb.cli import esb
from esb.clock import VirtualClock
from esb.errors import ConfigError, MessageError
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double, Harness, open_harness
from esb.testing.no_connections import refuse_connections
from esb.testing.plugin_checks.examples import Example

TIME_OF_DRY_RUNS = 1_790_000_000.0
RETRY_ROUNDS, RETRY_ROUND_S = 8, 600.0


def run_command(folder: str, words: list[str]) -> tuple[int, bytes, str, list[tuple[str, bytes, str, dict[str, str]]]]:
    """The exit code, the standard output, all that was printed, and the deliveries that targets got. Repeats are left
    out: the delays between attempts are random, and so is their number."""
    sent, deliver = {}, Double.deliver

    async def record(double: Double, delivery: Any) -> Any:
        body = bytes(await delivery.body())
        sent[double.name, delivery.id, body] = (double.name, body, delivery.media_type, dict(delivery.headers))
        return await deliver(double, delivery)

    clock = patch.object(time, "time", lambda: TIME_OF_DRY_RUNS) if "--dry" in words else nullcontext()
    with chdir(folder), refuse_connections(), patch.object(Double, "deliver", record), clock:
        result = CliRunner().invoke(esb, words, prog_name="esb")
    if not isinstance(result.exception, SystemExit | None):
        return -1, b"", "".join(traceback.format_exception(result.exception)), list(sent.values())
    return result.exit_code, result.stdout_bytes, result.output, list(sent.values())


def write_examples(folder: str, text: str, name: str) -> list[str]:
    """Writes the example of a component once for each option that accepts this text, and gives the folders. The name
    "" stands for all components."""
    registry, written = load_plugins(), []
    for component in (item for item in registry.components.values() if item.example and name in ("", item.name)):
        for field in msgspec.structs.fields(component.options):
            if str in (field.type, *get_args(field.type)) and field.name != component.main:
                place = Path(folder) / f"{component.kind} {component.name} {field.encode_name}"
                with suppress(ConfigError), refuse_connections():
                    Example(component).change({field.encode_name: text}).load(place, registry)
                    written.append(place.name)
    return written


def run_bus(
    file: str, bodies: dict[str, list[bytes]], real: list[str]
) -> tuple[dict[str, list[tuple[str, str]]], list[tuple[int, str]]]:
    """Sends each route its bodies. Gives the outcome and the reason of each, and the line and text of each notice."""
    logging.disable()
    try:
        return asyncio.run(_run_bus(Path(file), bodies, real))
    finally:
        logging.disable(logging.NOTSET)


async def _run_bus(file: Path, bodies: dict[str, list[bytes]], real: list[str]) -> Any:
    """With real targets a message waits for the one before it, so that no race decides an outcome. The states before
    the retries count too: they show who has waited for whom."""
    async with open_harness(file, real=real, clock=VirtualClock(TIME_OF_DRY_RUNS)) as harness:
        ids: dict[str, list[str]] = {route: [] for route in bodies}
        for turn in range(max(map(len, bodies.values()))):
            routes = [route for route in bodies if turn < len(bodies[route])]
            sent = await asyncio.gather(*(_send(harness, route, bodies[route][turn], turn) for route in routes))
            for route, uid in zip(routes, sent, strict=True):
                ids[route].append(uid)
            if real:
                await harness.settled()
        first = last = await _read_outcomes(harness, ids)
        if real:
            for _ in range(RETRY_ROUNDS):
                harness.clock.advance(RETRY_ROUND_S)
                await harness.settled()
            last = await _read_outcomes(harness, ids)
        outcomes = {
            uid: (outcome if first[uid][0] == outcome else f"{first[uid][0]}, then {outcome}", reason)
            for uid, (outcome, reason) in last.items()
        }
        notices = getattr(harness.bus, "notices", None) or harness.bus.format_notes  # its name until 0.5
        return (
            {route: [outcomes[uid] for uid in ids[route]] for route in ids},
            [(problem.line or 0, f"{problem.code} {problem.message}") for _, problem in notices.list_open()],
        )


async def _send(harness: Harness, route: str, body: bytes, turn: int) -> str:
    """The id of the message, or "" if its sender is refused. With `once` both releases give it the same id."""
    try:
        return (await harness.send(route, body, once=str(turn))).id
    except MessageError:
        return ""


async def _read_outcomes(harness: Harness, ids: dict[str, list[str]]) -> dict[str, tuple[str, str]]:
    """For each message: its state and those of its deliveries, with all that the doubles got of it; and the reason."""
    # Version 0.3 lacks these modules, and runs only commands.
    from esb.engine.store.journeys import list_deliveries
    from esb.engine.store.outbox.engine_queries import message_state

    await harness.settled()
    store, uids = harness.bus.store, [uid for sent in ids.values() for uid in sent if uid]
    states = await store.read(lambda db: {uid: message_state(db, uid) for uid in uids})
    words = {uid: [state.state] for uid, state in states.items()}
    for row in await store.query(list_deliveries, limit=sys.maxsize):
        if row.uid in words and row.state != "delivered":
            words[row.uid].append(row.state)
    for double in harness.targets.values():
        for item in double.received:
            values = [value for name, value in sorted(item.values.items())]
            words[item.id[:36]] += [item.body.decode(errors="backslashreplace"), *values]
    return {"": ("refused", "")} | {uid: (" ".join(words[uid]), states[uid].reason) for uid in uids}


def trace_bus(file: str, bodies: dict[str, list[bytes]]) -> dict[str, str]:
    """Sends one message after the other. Gives the whole result of each under `ROUTE-NUMBER`, and the errors of the
    configuration under `load`."""
    logging.disable()
    try:
        return asyncio.run(_trace_bus(Path(file), bodies))
    except ConfigError as error:
        return {"load": f"not loaded: {_facts_of(error)}"}
    finally:
        logging.disable(logging.NOTSET)


def _facts_of(text: object) -> list[str]:
    """The codes, lines and fields that a text names. Its other words may change between releases."""
    return sorted(set(re.findall(r"\b[A-Z]\d{3}\b|\bline \d+|\bbody(?:\.\w+|\[\d+\])+", str(text))))


async def _trace_bus(file: Path, bodies: dict[str, list[bytes]]) -> dict[str, str]:
    results = {"load": "loaded"}
    async with open_harness(file, clock=VirtualClock(TIME_OF_DRY_RUNS)) as harness:
        for route, messages in bodies.items():
            for number, body in enumerate(messages):
                states = await _trace_states(harness, route, body, number)
                results[f"{route}-{number}"] = " | ".join([*states, *_take_sent(harness), *_take_notices(harness)])
    return results


async def _trace_states(harness: Harness, route: str, body: bytes, number: int) -> list[str]:
    """Sends a message. Gives the state and the reason of it, of its parts, and of their deliveries."""
    try:
        accepted = await harness.send(route, body, once=str(number), about={"name": "input"})
    except MessageError as error:
        return [f"refused {error.code} {_facts_of(error)}"]
    finally:
        await harness.settled()
    return await harness.bus.store.read(_read_states_since, accepted.id)


def _read_states_since(db: sqlite3.Connection, uid: str) -> list[str]:
    from esb.engine.store.journeys import list_deliveries

    query = "SELECT id, state, reason FROM message WHERE id >= (SELECT id FROM message WHERE uid = ?) ORDER BY id"
    states = []
    for row, state, reason in db.execute(query, [uid]).fetchall():
        states.append(f"{state} {_facts_of(reason)}")
        states += [f"{item.state} {_facts_of(item.reason)}" for item in list_deliveries(db, message=row)]
    return states


def _take_sent(harness: Harness) -> list[str]:
    """Sorted, because the parts of a split may overtake each other."""
    sent = []
    for name, double in harness.targets.items():
        sent += [repr((name, item.body, item.media, dict(item.headers), dict(item.values))) for item in double.received]
        double.received.clear()
    return sorted(sent)


def _take_notices(harness: Harness) -> list[str]:
    """A bus gives each notice once, so it must forget them for the next message."""
    notices = harness.bus.notices
    texts = [
        f"{problem.place} {problem.code} {made.guess.meaning}"
        for made, problem in notices.list_open()
        if not getattr(made.guess, "is_information", False)  # the last release has such notices
    ]
    notices.clear()
    return sorted(texts)


def find_source() -> str:
    return str(Path(sys.modules["esb"].__file__).parents[1])


def serve(functions: dict[str, Any]) -> None:
    # The metadata of all packages and the garbage collector would take a fifth of each command.
    patch("esb.plugin.registry.entry_points", cache(entry_points)).start()
    gc.freeze()
    gc.set_threshold(30_000, 5, 10)
    with os.fdopen(os.dup(1), "wb") as answers, suppress(EOFError):
        os.dup2(2, 1)  # a plugin may print
        while True:
            name, arguments = marshal.load(sys.stdin.buffer)
            answers.write(marshal.dumps(functions[name](*arguments)))
            answers.flush()


if __name__ == "__main__":
    serve(globals())
