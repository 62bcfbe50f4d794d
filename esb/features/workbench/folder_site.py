"""The workbench without a bus: a site on the loopback whose saving writes the files."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC
from functools import partial
from pathlib import Path
from time import time
from typing import Any, Final

from aiohttp import web
from aiohttp.typedefs import Handler
from msgspec.structs import asdict, replace

from esb.admin.access.logins import LoginCheck
from esb.admin.access.providers import Accounts
from esb.admin.access.rights import Principal
from esb.admin.access.sessions import LINKS, SignInLinks
from esb.admin.access.sign_in import RENDER_FORM, SignIn
from esb.admin.api.addresses import LOCAL_HOST
from esb.admin.api.http_api import MAX_BODY_BYTES, Site, add_security_headers, json_response, parse_request
from esb.admin.api.problem_responses import error_response
from esb.admin.api.runner import create_runner
from esb.admin.changes.new_routes import list_folders_to_make
from esb.admin.changes.trial_components import open_components
from esb.admin.endpoints import Endpoint, list_declared
from esb.admin.request_parsing import DraftOutdated
from esb.cli.authoring.init import machine_zone
from esb.clock import SystemClock
from esb.config.file_paths import current_environment
from esb.config.loader import load
from esb.config.locations import read_disk_texts
from esb.config.model import Config
from esb.config.rules import require_rules
from esb.config.stored_tables import version_of
from esb.config.toml import syntax
from esb.config.with_plugins import load_config_plugins
from esb.errors import ConfigError, EsbError
from esb.features.drafts.new_files import make_folders, replace_text, select_lookups, write_with_files
from esb.features.new_map.project import NEW_PROJECT
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.rendering import STATIC_PATH, render, url
from esb.features.page.site import serve_static
from esb.features.workbench import endpoints
from esb.features.workbench.desk import Desk, FileEdit, FileText
from esb.features.workbench.excerpt import split_sections
from esb.features.workbench.pages import HOME, show_workbench
from esb.features.workbench.process import TrialProcess
from esb.features.workbench.requests import Saved, SaveRequest
from esb.plugin.registry import Registry

FRAME: Final = "workbench/alone.html"
_HOSTS: Final = (LOCAL_HOST, "localhost")


class FolderWork:
    """Answers the endpoints of the workbench from the files of a folder."""

    def __init__(self, file: Path, process: TrialProcess) -> None:
        self._file = file
        self._saving = asyncio.Lock()
        self._desk = desk = Desk(file, process, partial(asyncio.to_thread, self._read_texts), is_in_bus=False)
        self._handlers: Mapping[str, Callable[[Any], Awaitable[object]]] = {
            "open": desk.open,
            "try": desk.try_work,
            "suggest": desk.suggest,
            "save": self._save,
            "vary": desk.vary,
        }

    async def call(self, caller: Principal | None, endpoint: Endpoint, fields: Mapping[str, Any]) -> tuple[int, Any]:
        """Handles a request to an endpoint of the workbench, and returns status and response. Raises EsbError."""
        return 200, await self._handlers[endpoint.path.rpartition("/")[2]](fields)

    def _read_texts(self) -> dict[str, FileText]:
        try:
            texts = read_disk_texts(self._file) if self._file.exists() else {self._file.name: ""}
        except OSError as error:
            raise DraftOutdated(f"{error.filename} cannot be read: {error.strerror}") from error
        begun = {name: text if text.strip() or name != self._file.name else _begin() for name, text in texts.items()}
        return {name: FileText(texts[name], text, text) for name, text in begun.items()}

    async def _save(self, request: SaveRequest) -> Saved:
        """Checks the editor's text, runs its tests, and writes the files.

        Raises ConfigError for a text with errors, and DraftOutdated.
        """
        async with self._saving:
            change = await self._desk.prepare_change(request)
            texts = {**{name: item.shown for name, item in self._read_texts().items()}, change.file: change.text}
            registry = load_config_plugins(self._file, texts[self._file.name])
            tables = select_lookups(change.files)
            config = load(self._file, registry, text_overrides=texts, new_lookups=tables)
            before = _load_if_valid(self._file, registry)
            require_rules(config, before, time())
            if errors := [item for item in await open_components(config, registry) if item.severity == "error"]:
                raise ConfigError(errors)
            tests = await self._desk.run_tests(request)
            self._write(change)
            make_folders(list_folders_to_make(before or replace(config, routes={}), config))
        written = {change.file: change.text.encode(), **{Path(name).name: rows for name, rows in tables.items()}}
        return {
            "route": change.route,
            "files": [change.file, *change.files],
            "tests": tests,
            "sections": list(dict.fromkeys(item.key for item in split_sections(request["text"]) if item.key)),
            "versions": {name: version_of(content) for name, content in written.items()},
        }

    def _write(self, change: FileEdit) -> None:
        folder = self._file.parent
        edited = {name: rows for name, rows in select_lookups(change.files).items() if (folder / name).is_file()}
        new = {name: content for name, content in change.files.items() if name not in edited}
        write_with_files(folder, change.file, change.base, change.text, new)
        for name, rows in edited.items():
            replace_text(folder / name, syntax.decode((folder / name).read_bytes(), name), rows.decode())


def _load_if_valid(file: Path, registry: Registry) -> Config | None:
    try:
        return load(file, registry)
    except ConfigError:
        return None


def _begin() -> str:
    return NEW_PROJECT.format(time_zone=machine_zone())


@web.middleware
async def _guard_request(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuses a request for another host name, to prevent DNS rebinding. Turns an EsbError into a response."""
    if re.sub(r":\d*$", "", request.host).lower() not in _HOSTS:
        raise web.HTTPMisdirectedRequest
    try:
        return await handler(request)
    except EsbError as error:
        return json_response(*error_response(error))


def _build_application(file: Path, route: str, process: TrialProcess) -> web.Application:
    work = FolderWork(file, process)
    clock = SystemClock()
    site = Site(
        name=file.absolute().parent.name, call=work.call, now=time, zone=lambda: UTC, environment=current_environment()
    )

    async def begin(request: web.Request) -> web.Response:
        return web.Response(status=303, headers={"Location": url(HOME, route=route)})

    async def show(request: web.Request) -> web.Response:
        page_request = PageRequest(site, request, (), {})
        try:
            return await show_workbench(page_request, FRAME)
        except Refused as error:
            notice = ActionNotice("failing", str(error), detail=error.detail)
            return page_request.render(
                "workbench/start.html", http_status=error.status, frame=FRAME, work=None, notice=notice
            )

    async def answer(endpoint: Endpoint, request: web.Request) -> web.Response:
        return json_response(*await work.call(None, endpoint, await parse_request(endpoint, request)))

    app = web.Application(client_max_size=MAX_BODY_BYTES, middlewares=[_guard_request])
    SignIn(LoginCheck(None, Accounts, clock, lambda: None), clock, may_unmask=False).add_to(app)
    app[LINKS] = SignInLinks(clock)
    app[RENDER_FORM] = lambda form: render("workbench/no_session.html", now=0, zone=UTC, **asdict(form))
    app.router.add_get("/", begin)
    app.router.add_get(HOME, show)
    app.router.add_get(STATIC_PATH + "{name}", serve_static)
    for endpoint in list_declared(endpoints):
        app.router.add_post(endpoint.path, partial(answer, endpoint))
    app.on_response_prepare.append(add_security_headers)
    return app


@asynccontextmanager
async def serve_folder(file: Path, route: str = "", port: int = 0) -> AsyncIterator[SignInLinks]:
    """Serves the workbench, and yields the maker of its links. Raises OSError when the port is taken."""
    async with AsyncExitStack() as stack:
        process = TrialProcess()
        stack.push_async_callback(process.close)
        app = _build_application(file, route, process)
        runner = create_runner(app)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, LOCAL_HOST, port).start()
        app[LINKS].page_url = f"http://{LOCAL_HOST}:{runner.addresses[0][1]}"
        yield app[LINKS]
