"""The process: reads jobs from standard input, and writes their results to standard output."""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.config.contracts.contract import KEPT_SCHEMAS, KeptSchemas
from esb.config.file_paths import plugins_folder
from esb.config.with_plugins import load_config_plugins
from esb.errors import EsbError
from esb.features.workbench.trial.job import DataLacking, DocumentCache, Job
from esb.features.workbench.trial.route_tests import run_route_tests
from esb.features.workbench.trial.run import try_work
from esb.features.workbench.trial.sample_tests import make_tests, read_test_samples
from esb.features.workbench.trial.suggesting import suggest_text
from esb.features.workbench.trial.variants import vary_samples
from esb.message.values.typed_values import plain_tree
from esb.plugin.child_process import LENGTH_BYTES, frame
from esb.plugin.registry import Registry, is_unchanged

NICENESS: Final = 5
"""The bus goes first when they share a processor."""
_ACTIONS: Final = {
    "try": try_work,
    "suggest": suggest_text,
    "keep": make_tests,
    "tests": read_test_samples,
    "test": run_route_tests,
    "vary": vary_samples,
}


class JobRunner:
    """Runs the jobs of the trial process. It caches the plugins, the XML Schemas and the samples between jobs."""

    def __init__(self) -> None:
        self._documents = DocumentCache()
        self._schemas = KeptSchemas()
        self._registry: Registry | None = None

    async def run(self, content: bytes) -> Mapping[str, object]:
        """The result of a job, or the reason for its refusal."""
        token = KEPT_SCHEMAS.set(self._schemas)
        try:
            job = msgspec.json.decode(content, type=Job)
            job = replace(job, work=self._documents.complete(job.work))
            return {"result": plain_tree(await _ACTIONS[job.action](job, self._load_plugins(Path(job.main_file))))}
        except DataLacking:
            if job.action == "try":
                return {"result": {"lacks_data": True}}
            return {"refusal": "a sample has no data"}
        except (EsbError, msgspec.ValidationError) as error:
            return {"refusal": str(error)}
        except RecursionError:
            return {"refusal": "the sample is nested too deeply"}
        finally:
            KEPT_SCHEMAS.reset(token)

    def _load_plugins(self, file: Path) -> Registry:
        if self._registry is None or not is_unchanged(self._registry, plugins_folder(file)):
            self._registry = load_config_plugins(file)
        return self._registry


def main() -> None:
    """Runs jobs from standard input until that is closed. The output of plugins goes to standard error."""
    logging.disable(logging.CRITICAL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the whole group, and the parent ends this process
    os.nice(NICENESS)
    runner = JobRunner()
    with os.fdopen(os.dup(1), "wb") as output, asyncio.Runner() as loop:
        os.dup2(2, 1)
        while length := sys.stdin.buffer.read(LENGTH_BYTES):
            result = loop.run(runner.run(sys.stdin.buffer.read(int.from_bytes(length))))
            output.write(frame(msgspec.json.encode(result)))
            output.flush()


if __name__ == "__main__":
    main()
