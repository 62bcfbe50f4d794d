"""Finds the canary that belongs to the plan of a configuration change.

Each apply starts the canary again from its file, so its results are part of the effect.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from esb.admin.changes.new_routes import RouteNote
from esb.admin.changes.plan_basis import open_stored_config
from esb.admin.store import config_history, message_queries
from esb.config.loader import load
from esb.config.locations import read_companion_files
from esb.config.model import Config
from esb.config.specs.bus import Canary
from esb.config.tools.affected_routes import affected_routes
from esb.config.tools.diff import compare_files
from esb.dry_run.canary_impact import CanaryShare
from esb.engine.register.naming import bind_offline
from esb.engine.store.config_changes import read_history
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import ConfigError, Problem
from esb.plugin.registry import Registry


def load_candidate_file(config: Config, spec: Canary, registry: Registry) -> tuple[Config, Config]:
    """Loads a canary's candidate configuration twice: under its own path, for the places of errors, and under the path
    of the running configuration.
    """
    file = config.folder / spec.config
    own = load(file, registry)
    texts = {config.file.name if name == file.name else name: text for name, text in own.file_texts.items()}
    return own, load(config.file, registry, text_overrides=texts)


@contextmanager
def open_canary_share(
    before: Config, after: Config, registry: Registry
) -> Iterator[tuple[CanaryShare | None, list[RouteNote]]]:
    """Yields the canary that will send messages once `after` is applied, if any, and the notes of the plan about it."""
    spec = after.bus.canary
    if spec is None or before.hash == after.hash:
        has_ended = spec is None and before.bus.canary is not None
        yield None, _note("the canary ends, and this configuration gets all messages") if has_ended else []
        return
    name = f"the canary {spec.config}"
    with _open_candidate(after, spec, registry) as tried:
        if isinstance(tried, Problem):
            yield None, _note(f"{name} cannot start: {tried.message}", is_serious=True)
        elif _is_undone(after, tried):
            yield None, _note(f"{name} was undone, and gets no messages until it is started again")
        elif not spec.share:
            yield None, _note(f"{name} only compares its results, and sends nothing")
        else:
            files = [file.name for file in compare_files(read_companion_files(after), read_companion_files(tried))]
            routes = affected_routes(after, tried, files_changed=bool(files))
            share = CanaryShare(config=tried, share=str(spec.share), routes=routes, files=files)
            yield share, _note(f"{name} gets {spec.share} of the messages, and starts from zero", is_serious=True)


def _note(text: str, *, is_serious: bool = False) -> list[RouteNote]:
    return [{"route": "", "text": text, "is_serious": is_serious}]


@contextmanager
def _open_candidate(config: Config, spec: Canary, registry: Registry) -> Iterator[Config | Problem]:
    """Yields the candidate configuration from its file or from the history, or the reason why it cannot be loaded."""
    if not spec.is_config_hash:
        yield _load_file(config, spec, registry)
        return
    stores = find_stores(config.data_folder).values()
    history = [change for store in stores for change in query_store(store, read_history, 10_000)]
    wanted = config_history.find_config(history, spec.config) or spec.config
    with open_stored_config(wanted, config, registry) as stored:
        yield Problem("E330", "no such configuration has run here") if stored is None else stored[0]


def _load_file(config: Config, spec: Canary, registry: Registry) -> Config | Problem:
    try:
        return bind_offline(load_candidate_file(config, spec, registry)[1])
    except ConfigError as error:
        return error.problems[0]


def _is_undone(config: Config, tried: Config) -> bool:
    stores = find_stores(config.data_folder).values()
    return any(query_store(store, message_queries.read_canary_undo, tried.hash) for store in stores)
