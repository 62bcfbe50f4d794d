"""A pytest plugin that collects the tests once, and runs their files in forks of that process: `--processes 3`.

With pytest-xdist each process collects all tests again, and any process may get a file that needs a broker. Two private
names of pytest are used, as in its other plugins that fork: `runtestprotocol` and `_tmp_path_factory`.
"""

import os
import signal
import sys
import traceback
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from multiprocessing.connection import Connection, Pipe, wait
from pathlib import Path
from typing import NoReturn

import pytest
from _pytest.runner import runtestprotocol
from support.servers.catalog import SERVERS
from support.tiers import servers_of


@dataclass
class Job:
    """The tests of one file that have not ended, as indexes of `session.items`, and the shared servers they need."""

    folder: Path
    tests: deque[int] = field(default_factory=deque)
    servers: set[str] = field(default_factory=set)


@dataclass
class Worker:
    """A fork, with the shared servers that it has started. It has no job while it ends."""

    pid: int
    pipe: Connection
    job: Job | None = None
    servers: set[str] = field(default_factory=set)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--processes", type=int, default=0, help="run the test files in this many forks")


def pytest_runtestloop(session: pytest.Session) -> bool | None:
    """Leaves errors of the collection to the loop of pytest, which reports them. A single process is a fork too,
    because a timeout ends its process without naming the test."""
    options = session.config.option
    is_stopped = session.testsfailed and not options.continue_on_collection_errors
    if not options.processes or options.collectonly or is_stopped:
        return None
    session.config._tmp_path_factory.getbasetemp()  # else each fork would make the folder anew
    Dispatcher(session).run(options.processes)
    if session.shouldfail:
        raise session.Failed(session.shouldfail)
    return True


def plan_jobs(items: Sequence[pytest.Item]) -> list[Job]:
    jobs: dict[Path, Job] = {}
    for index, item in enumerate(items):
        job = jobs.setdefault(item.path, Job(item.path.parent))
        job.tests.append(index)
        job.servers.update(name for name in servers_of(item) if SERVERS[name].is_shared)
    return list(jobs.values())


def choose_job(jobs: Iterable[Job], own: set[str], running: set[str], busy: set[Path]) -> Job:
    """The next job of a worker that has started the servers `own`. Jobs with its servers come first, then those with
    servers that are not `running` often enough. A further one is started only when no other job is left. The `busy`
    folders of other workers are avoided, because the files of a folder share their late imports and their caches."""

    def rank(job: Job) -> tuple[bool, ...]:
        return bool(job.servers & (running - own)), not job.servers & own, not job.servers, job.folder in busy

    return min(jobs, key=rank)


class Dispatcher:
    """Hands out the jobs, and passes the reports of the workers to pytest."""

    def __init__(self, session: pytest.Session) -> None:
        self._session = session
        self._jobs = plan_jobs(session.items)
        self._workers: dict[Connection, Worker] = {}

    def run(self, processes: int) -> None:
        try:
            while self._jobs or self._workers:
                while self._jobs and len(self._workers) < processes:
                    self._assign_job(self._fork())
                for pipe in wait(list(self._workers)):
                    self._receive(self._workers[pipe])
                if self._session.shouldfail:
                    self._jobs.clear()
        finally:
            # A worker stops its servers when its pipe is closed.
            for pipe in self._workers:
                pipe.close()
            for worker in self._workers.values():
                os.waitpid(worker.pid, 0)

    def _fork(self) -> Worker:
        ours, theirs = Pipe()
        sys.stdout.flush()
        if (pid := os.fork()) == 0:
            for pipe in (ours, *self._workers):
                pipe.close()
            Runner(self._session, theirs).run()
        theirs.close()
        self._workers[ours] = Worker(pid, ours)
        return self._workers[ours]

    def _assign_job(self, worker: Worker) -> None:
        """A worker ends when its next job needs none of its servers, because idle servers cost processor time."""
        others = [other for other in self._workers.values() if other.job and other is not worker]
        instances = Counter(name for other in others for name in other.servers)
        running = {name for name, count in instances.items() if count >= SERVERS[name].processes}
        busy = {other.job.folder for other in others}
        job = choose_job(self._jobs, worker.servers, running, busy) if self._jobs else None
        worker.job = job if job and (job.servers & worker.servers or not worker.servers) else None
        if worker.job:
            self._jobs.remove(worker.job)
            worker.servers |= worker.job.servers
        with suppress(ConnectionError):  # the next read finds the end of the worker
            worker.pipe.send(list(worker.job.tests) if worker.job else [])

    def _receive(self, worker: Worker) -> None:
        config = self._session.config
        try:
            reports = worker.pipe.recv()
        except EOFError, ConnectionError:
            self._remove(worker)
            return
        self._report([config.hook.pytest_report_from_serializable(config=config, data=item) for item in reports])
        if worker.job:
            worker.job.tests.popleft()
            if not worker.job.tests:
                self._assign_job(worker)

    def _remove(self, worker: Worker) -> None:
        """Fails the test in which a worker has died, as after a timeout. Another worker gets the rest of the file."""
        self._workers.pop(worker.pipe).pipe.close()
        code = os.waitstatus_to_exitcode(os.waitpid(worker.pid, 0)[1])
        if worker.job or code:
            item = self._session.items[worker.job.tests.popleft()] if worker.job else SessionEnd.of(self._session)
            reason = f"the process of this test ended with {code}"
            self._report([pytest.TestReport(item.nodeid, item.location, {}, "failed", reason, "call")])
        if worker.job and worker.job.tests:
            self._jobs.insert(0, worker.job)

    def _report(self, reports: Sequence[pytest.TestReport]) -> None:
        hook, first = self._session.config.hook, reports[0]
        hook.pytest_runtest_logstart(nodeid=first.nodeid, location=first.location)
        for report in reports:
            hook.pytest_runtest_logreport(report=report)
        hook.pytest_runtest_logfinish(nodeid=first.nodeid, location=first.location)


class SessionEnd(pytest.Item):
    """Follows the last test of each file, so that the fixtures of the session stay. Running it tears them down."""

    @classmethod
    def of(cls, session: pytest.Session) -> SessionEnd:
        return cls.from_parent(session, name="fixtures of the session")

    def runtest(self) -> None:
        pass


class Runner:
    """Runs jobs in a fork, and sends the reports of each test."""

    def __init__(self, session: pytest.Session, pipe: Connection) -> None:
        self._session = session
        self._config = session.config
        self._pipe = pipe
        self._end = SessionEnd.of(session)

    def run(self) -> NoReturn:
        try:
            self._config.pluginmanager.register(self)
            self._capture_into_own_files()
            self._run_jobs()
        except KeyboardInterrupt, EOFError, ConnectionError:
            os._exit(128 + signal.SIGINT)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)

    def _capture_into_own_files(self) -> None:
        capture = self._config.pluginmanager.getplugin("capturemanager")
        capture.stop_global_capturing()
        capture.start_global_capturing()
        capture.suspend_global_capture()

    def _run_jobs(self) -> None:
        run_test = self._config.hook.pytest_runtest_protocol
        try:
            while items := [self._session.items[index] for index in self._pipe.recv()]:
                for item, following in zip(items, [*items[1:], self._end], strict=True):
                    run_test(item=item, nextitem=following)
        except BaseException:
            self._pipe.close()
            raise
        finally:
            run_test(item=self._end, nextitem=None)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool:
        reports = runtestprotocol(item, log=False, nextitem=nextitem)
        if item is self._end:
            reports = [report for report in reports if report.failed]
        if reports and not self._pipe.closed:
            serialize = self._config.hook.pytest_report_to_serializable
            self._pipe.send([serialize(config=self._config, report=report) for report in reports])
        return True
