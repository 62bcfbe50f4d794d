"""Finds new kinds of values and unusual volumes in the newest messages of each route. It reads from the store, beside
the processing of messages."""

import asyncio
import random
from collections.abc import Callable, Mapping, Sequence
from itertools import zip_longest
from typing import Any, Final

from esb.config.model import Config
from esb.config.pseudonyms import load_key
from esb.engine.routing.planner import Planner
from esb.engine.staged.part_reader import PartReader
from esb.engine.staged.resume import read_step, stored_message
from esb.engine.staged.stage_context import StageContext
from esb.engine.store.outbox.accounting import hour_of
from esb.engine.store.staged import step_requests
from esb.engine.store.staged.open_messages import read_newest, stored_messages
from esb.engine.store.staged.stages import OpenMessage
from esb.features.quality import field_profile
from esb.features.quality.used_fields import UsedFields
from esb.groups import group_pairs
from esb.message.trees.tree_rules import TreeRules

MAX_MESSAGES: Final = 1000
"""The newest messages, among which one check chooses."""
MAX_PER_ROUTE: Final = 50
"""Messages of one route that one check reads, beside those that complete its baseline."""
MAX_CHECK_BYTES: Final = 500_000
"""After so many bytes a check leaves the other messages to the next one."""
PAGE_MESSAGES: Final = 5
"""Messages that are read from the store at a time."""
REST_FACTOR: Final = 20
"""While the store is busy, a check rests so many times as long as it has worked: messages come first."""
MAX_REST_S: Final = 1.0
"""After resting so long a check leaves the other messages to the next one."""
MAX_BODY_BYTES: Final = 64_000
"""Larger bodies are not read, unless they are split."""
MAX_SAMPLE_BYTES: Final = 250_000
"""The beginning of a body from which its parts are read."""
MAX_SAMPLE_PARTS: Final = 1000
"""After so many parts, of one body or several, a check leaves the other bodies with parts to the next one."""


class DriftDetector:
    """Samples the newest messages of each route, and records how their fields and volume differ from the usual ones.

    `planner` returns the planner of a route, which reads its messages. Values are stored as hashes made with the key of
    the pseudonyms.
    """

    def __init__(
        self, context: StageContext, planner: Callable[[str], Planner | None], config: Callable[[], Config]
    ) -> None:
        self._config = config
        self._sorted_for: Config | None = None
        self._context = context
        self._store = context.store
        self._clock = context.clock
        self._planner = planner
        self._key = load_key(context.store.folder) or b""
        self._checked_row = 0
        self._parts_of_check = 0

    async def check(self) -> None:
        """Updates the baselines, and records the deviations."""
        known = await self._store.query(field_profile.read_baselines)
        before = {route: set(item.news) for route, item in known.items()}
        now = self._clock.now()
        hour = hour_of(self._clock.now()) - 1
        changed = await self._learn(known, now)
        config = self._config()
        for route, baseline in known.items():
            if baseline.hour < hour:
                baseline.compare_volume(await self._store.query(field_profile.read_volumes, route, hour), hour, now)
                changed[route] = baseline
            is_sorted = config is self._sorted_for and baseline.news.keys() == before.get(route)
            if baseline.news and not is_sorted and route in config.routes:
                baseline.sort_news(UsedFields(config, self._planner, route).has)
                changed[route] = baseline
        if changed:
            await self._store.write(lambda transaction: field_profile.save_baselines(transaction, changed, before))
        self._sorted_for = config

    async def _learn(self, known: dict[str, field_profile.Baseline], now: float) -> dict[str, field_profile.Baseline]:
        """Samples new messages into each route's statistics of usual fields (its baseline).

        Returns the changed baselines.
        """
        last_row = await self._store.query(step_requests.last_message_row)
        newest = await self._store.query(read_newest, MAX_MESSAGES, self._checked_row)
        rows = _choose_rows(newest, known)
        planners = ((row, self._planner(route)) for row, route, _ in newest)
        with_parts = {row for row, planner in planners if planner and planner.route.streaming}
        changed = {}
        size = 0
        self._parts_of_check = 0
        loop = asyncio.get_running_loop()
        rested_s = 0.0
        while rows and size < MAX_CHECK_BYTES and rested_s < MAX_REST_S:
            page, rows = rows[:PAGE_MESSAGES], rows[PAGE_MESSAGES:]
            messages = await self._store.query(stored_messages, page, self._store.bodies.file)
            for message in reversed(messages):
                if self._parts_of_check >= MAX_SAMPLE_PARTS and message.row in with_parts:
                    continue
                baseline = changed[message.route] = known.setdefault(message.route, field_profile.Baseline())
                baseline.row = max(baseline.row, message.row)
                began = loop.time()
                size += await self._add(baseline, message, now)
                rest_s = 0.0 if self._store.is_idle else (loop.time() - began) * REST_FACTOR
                rested_s += rest_s
                await asyncio.sleep(min(rest_s, MAX_REST_S / PAGE_MESSAGES))
            if self._parts_of_check >= MAX_SAMPLE_PARTS:
                rows = [row for row in rows if row not in with_parts]
        if not changed:
            self._checked_row = last_row  # a large file leaves millions of parts, which need not be skipped again
        return changed

    async def _add(self, baseline: field_profile.Baseline, message: OpenMessage, now: float) -> int:
        """Adds a message, or its parts when they are read piece by piece. Returns the bytes that count as read."""
        planner = self._planner(message.route)
        if planner is not None and planner.route.streaming and (message.body is not None or message.body_file):
            await asyncio.to_thread(self._add_parts, baseline, planner, message, now)
            return min(message.size, MAX_SAMPLE_BYTES)
        if planner is not None and message.body is not None and message.size <= MAX_BODY_BYTES:
            tree, contract = _read(planner, message)
            baseline.use_contract(contract)
            if not isinstance(tree, bytes):
                baseline.learn(tree, self._key, now)
        return min(message.size, MAX_BODY_BYTES)

    def _add_parts(self, baseline: field_profile.Baseline, planner: Planner, message: OpenMessage, now: float) -> None:
        reader = PartReader(planner, message, self._context.json, self._context.watchdog)
        try:
            trees = reader.read_sample(MAX_SAMPLE_BYTES)
        except Exception:  # the split has reported the codec's error, or the body is deleted by now
            return
        random.Random(message.row).shuffle(trees)  # the rows of a sorted file are no sample in their order
        contract = next((step.step.contract.name for step in planner.route.steps if step.kind == "check"), "")
        baseline.use_contract(f"parts {contract}")
        is_typed = TreeRules.of(read_step(planner).format).typed
        baseline.learn_parts(trees[:MAX_SAMPLE_PARTS], self._key, now, is_typed=is_typed)
        self._parts_of_check += len(trees)


def _choose_rows(newest: Sequence[tuple[int, str, float]], known: Mapping[str, field_profile.Baseline]) -> list[int]:
    """Chooses the row ids of the stored messages to sample, alternating between the routes.

    For each route these are the oldest ones that complete its baseline, then the newest.
    """
    unread = group_pairs(
        (route, row) for row, route, _ in reversed(newest) if route not in known or row > known[route].row
    )
    chosen = []
    for route, rows in unread.items():
        baseline = known.get(route, field_profile.Baseline())
        reads_no_fields = baseline.row and not baseline.count
        lacking = 0 if reads_no_fields else max(0, field_profile.LEARNING_MESSAGES - baseline.count)
        chosen.append(rows[:lacking] + rows[lacking:][-MAX_PER_ROUTE:])
    return [row for turn in zip_longest(*chosen) for row in turn if row is not None]


def _read(planner: Planner, stored: OpenMessage) -> tuple[Any, str]:
    """Parses a stored message with its route's read steps. Returns the body and the name of its contract."""
    message = stored_message(stored, stored.body or b"")
    for step in planner.route.steps:
        if step.kind == "check":
            return message.body, step.step.contract.name
        if step.kind != "read" or step.condition is not None:
            break
        try:
            [message] = step.step.apply(message)
        except Exception:  # the codec's error was reported when the message came
            return b"", ""
    return message.body, ""
