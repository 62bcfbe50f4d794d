"""`consent`: gets the first refresh token of a login through the browser."""

import asyncio
import os
import sys
import threading
import webbrowser
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import click

from esb.auth.auths import resolver
from esb.auth.consent import Consent
from esb.auth.oauth2 import Tokens
from esb.auth.secret_texts import SecretTexts
from esb.cli.config_files import load_config
from esb.cli.options import config_option
from esb.cli.output import CommandError
from esb.cli.terminal import print_line
from esb.clock import SystemClock
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.sealed_files import TOKENS_FOLDER
from esb.engine.routing.component_services import BusServices
from esb.errors import DeliveryError
from esb.network.egress import check_url_egress
from esb.network.tls import Tls
from esb.network.tokens import post_form
from esb.redaction import one_line

DEFAULT_REDIRECT: Final = "http://localhost:8765/callback"
CONSENT_TIMEOUT_S: Final = 900


@click.command(epilog="Example: esb consent crm")
@click.argument("auth")
@click.option("--redirect", default=DEFAULT_REDIRECT, help=f"The registered redirect URI. Default: {DEFAULT_REDIRECT}.")
@click.option("--no-browser", is_flag=True, help="Only print the address.")
@click.option("--ca", type=click.Path(exists=True, dir_okay=False), help="CA certificates of the token endpoint (PEM).")
@config_option
def consent(auth: str, redirect: str, no_browser: bool, ca: str | None, file: Path | None) -> None:
    """Get the first refresh token of [auth.AUTH]: a user agrees in a browser, and the token is saved in the data
    folder. If the browser runs on another machine, paste the address at which it ends."""
    config, plugins = load_config(file)
    spec = config.auth.get(auth)
    if spec is None or spec.token_request.authorize is None:
        raise CommandError(f'there is no [auth.{auth}] with oauth2 and authorize = "https://..."', 2)
    _check_redirect(redirect)
    _check_owner(config)
    resolve = resolver(BusServices(config, plugins, SystemClock()), spec)
    tokens = Tokens(spec, resolve, SystemClock(), bus_data_folder(config.data_folder) / TOKENS_FOLDER)

    async def run() -> None:
        check_url_egress(spec.value)
        for key, value in (("secret", spec.secret), ("private_key", spec.token_request.private_key)):
            if value is not None:
                resolve(value, key)  # fails before the user has agreed
        request = Consent(spec, redirect)
        address = request.address(resolve(spec.id, "id"), SecretTexts(resolve).text)
        code = await _ask_user(request, address, opens_browser=not no_browser)
        await tokens.redeem(partial(post_form, tls=Tls(ca=ca)), code)

    try:
        asyncio.run(run())
    except DeliveryError as error:
        evidence = f"\n{one_line(error.evidence.decode('utf-8', 'replace'), 600)}" if error.evidence else ""
        raise CommandError(f"{error.code} {error}{evidence}", 1) from error
    print_line(f"the refresh token of [auth.{auth}] is saved. A running bus uses it for its next token")
    print_line("a target that was paused meanwhile waits for its next probe. To end the wait: esb resume target NAME")


def _check_redirect(redirect: str) -> None:
    with suppress(ValueError):
        parts = urlsplit(redirect)
        if parts.scheme and parts.port != 0:
            return
    raise CommandError(f"--redirect is not an address such as {DEFAULT_REDIRECT}", 2)


def _check_owner(config: Config) -> None:
    folder = bus_data_folder(config.data_folder)
    if folder.exists() and folder.stat().st_uid != os.geteuid():
        raise CommandError(f"run this command as the owner of {folder}: only its writer can read the token", 2)


async def _ask_user(request: Consent, address: str, *, opens_browser: bool) -> dict[str, str]:
    """Shows the address, and waits for the browser or for a pasted address. Raises Unauthorized."""
    loop = asyncio.get_running_loop()
    with ExitStack() as stack:
        try:
            server = await request.listen()
        except OSError as error:
            server = None
            print_line(f"esb cannot listen at the redirect address: {error.strerror}", err=True)
        if server is not None:
            stack.callback(server.close)
        print_line("Open this address in a browser, and agree:", err=True)
        print_line(address)
        sys.stdout.flush()
        print_line("If the browser ends at a page that does not load, paste the address of that page here.", err=True)
        if opens_browser and (sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys()):
            threading.Thread(target=webbrowser.open, args=(address,), daemon=True).start()
        threading.Thread(target=_read_pasted, args=(request, loop, server is not None), daemon=True).start()
        timer = loop.call_later(CONSENT_TIMEOUT_S, request.give_up, "nobody has agreed within 15 minutes")
        stack.callback(timer.cancel)
        return await request.code()


def _read_pasted(request: Consent, loop: asyncio.AbstractEventLoop, is_listening: bool) -> None:
    """Reads the redirect addresses that the user pastes, and passes them to the consent request. Blocks.

    It reads without a buffer, because Python cannot end while a thread holds the buffer of standard input.
    """

    def take(line: str) -> None:
        if line.strip() and not request.take(line):
            print_line("This address does not answer this request. Paste all of it, with code and state.", err=True)

    with suppress(RuntimeError):  # the loop has ended
        with suppress(OSError), open(sys.stdin.fileno(), "rb", buffering=0, closefd=False) as pasted:
            for line in pasted:
                loop.call_soon_threadsafe(take, line.decode("utf-8", "replace"))
        if not is_listening:
            loop.call_soon_threadsafe(request.give_up, "no address was pasted")
