"""Sends one notification to one `[notify.NAME]`. Errors never repeat an address, because it may be a secret."""

import asyncio
import logging
import os
import smtplib
import ssl
from collections.abc import Mapping
from contextlib import closing, suppress
from email.message import EmailMessage
from email.utils import formatdate
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import msgspec

from esb.config.policies.alerts import PAGERDUTY_URL, Channel, mail_addresses
from esb.errors import EsbError, describe
from esb.features.alerts.notification import Notification, compose_mail, pagerduty_bodies, slack_body
from esb.network.addresses import is_loopback
from esb.network.egress import check_url_egress
from esb.network.tls import Tls
from esb.redaction import Secrets

log = logging.getLogger("esb.alerts")


class NotSent(EsbError):
    """The channel has not accepted the notification."""

    code = "S720"


async def send_notification(item: Notification, channel: Channel, secrets: Secrets, folder: Path, now: float) -> None:
    """Sends a notification by mail, webhook, Slack or PagerDuty. Returns when the channel has accepted it. Raises
    NotSent.
    """

    def resolve(text: str) -> str:
        return secrets.read(text).strip() if text.startswith("secret:") else text

    try:
        tls = await asyncio.to_thread(Tls(ca=channel.ca).client, folder)
        if channel.smtp is not None:
            check_url_egress(channel.smtp)
            password = None if channel.password is None else secrets.read(channel.password)
            await asyncio.to_thread(_send_mail, _mail_of(item, channel, now), channel, password, tls)
            return
        url = resolve(channel.webhook or channel.slack or channel.url or PAGERDUTY_URL)
        headers = {name: resolve(value) for name, value in channel.headers.items()}
        proxy = None if channel.proxy is None else resolve(channel.proxy)
        check_url_egress(url, proxy)
        bodies: list[Any] = [item] if channel.slack is None else [slack_body(item)]
        if channel.pagerduty is not None:
            bodies = pagerduty_bodies(item, resolve(channel.pagerduty))
        for body in bodies:
            async with asyncio.timeout(channel.timeout):
                await _post(url, body, headers, proxy, tls)
    except (EsbError, OSError, ValueError, aiohttp.ClientError) as error:
        raise NotSent(_describe_failure(error, channel)) from None


async def _post(url: str, body: Any, headers: Mapping[str, str], proxy: str | None, tls: ssl.SSLContext) -> None:
    data, headers = msgspec.json.encode(body), {"Content-Type": "application/json", "User-Agent": "esb", **headers}
    async with (
        aiohttp.ClientSession() as session,
        session.post(url, data=data, headers=headers, proxy=proxy, ssl=tls, allow_redirects=False) as response,
    ):
        if not 200 <= response.status < 300:
            raise NotSent(f"it answered with status {response.status}")


def _mail_of(item: Notification, channel: Channel, now: float) -> EmailMessage:
    owners = [owner for owner in item.owners if not channel.owners or owner in channel.owners]
    recipients = mail_addresses(channel.to or owners)
    if not recipients:
        raise NotSent("no owner has a mail address. Write to = [...] in the section of this channel")
    return compose_mail(item, channel.from_ or "", recipients, formatdate(now))


def _send_mail(mail: EmailMessage, channel: Channel, password: str | None, tls: ssl.SSLContext) -> None:
    """Sends a mail by SMTP, and blocks.

    Uses the standard library, so that alerts need no extra. It is enough that one recipient is accepted: a second
    attempt would repeat the mail for the others.
    """
    server = urlsplit(channel.smtp or "")
    host = server.hostname or ""
    is_implicit = server.scheme == "smtps"
    if is_implicit:
        client: smtplib.SMTP = smtplib.SMTP_SSL(host, server.port or 465, timeout=channel.timeout, context=tls)
    else:
        client = smtplib.SMTP(host, server.port or 25, timeout=channel.timeout)
    with closing(client):
        is_local = is_loopback(host) and channel.ca is None
        if not is_implicit and (not is_local if channel.starttls is None else channel.starttls):
            client.starttls(context=tls)
        if channel.user is not None and password is not None:
            client.login(channel.user, password)
        refused = client.send_message(mail)
        with suppress(OSError):
            client.quit()
    if refused:
        log.warning("the mail server refused a notification for %s", ", ".join(refused))


def _describe_failure(error: Exception, channel: Channel) -> str:
    match error:
        case EsbError(code="D680"):
            return "its host or its proxy is not in [bus] egress"
        case EsbError():
            return describe(error)
        case TimeoutError():
            return f"no response within {channel.timeout}"
        case ssl.SSLError() | aiohttp.ClientSSLError():
            return "TLS failed. Check the certificate of the server, and the channel's key ca"
        case smtplib.SMTPRecipientsRefused():
            return f"the mail server refused {', '.join(error.recipients)}"
        case smtplib.SMTPAuthenticationError():
            return f"the mail server refused the login with {error.smtp_code}"
        case smtplib.SMTPResponseException():
            return f"the mail server answered with {error.smtp_code}"
        case smtplib.SMTPNotSupportedError():
            return "the mail server offers no STARTTLS or no login. To send without TLS, write starttls = false"
        case OSError(errno=int(number)):
            return os.strerror(number).lower() if number > 0 else "the host name is not known"
        case ValueError():
            return "its URL, a header or the password is not valid"
        case _:
            return f"the connection failed ({type(error).__name__})"
