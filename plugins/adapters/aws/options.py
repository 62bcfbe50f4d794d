"""The options that all adapters for AWS have: the place of the service, and the login."""

import re
from typing import Final, Literal
from urllib.parse import urlsplit

from msgspec import Struct
from msgspec.structs import replace

from esb import Duration, OptionError, Remote, Secret, Tls

OTHER_MAKERS_REGION: Final = "us-east-1"
"""The region that servers without regions expect in a signature."""
_REGION: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
_REGION_IN_HOST: Final = re.compile(r"(?:^|\.)([a-z]{2,4}(?:-[a-z]+)+-\d+)\.(?:[\w-]+\.)*amazonaws\.")
_USUAL_REGION: Final = re.compile(r"(?!cn-)[a-z]{2}-(?!iso)[a-z]+-\d+")
_KEYS_HINT: Final = 'write access_key = "secret:NAME" and secret_key = "secret:NAME"'


class AwsOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options that all adapters for AWS have: region or endpoint, login, and connection.

    `connect` limits connecting, `answer_timeout` each later wait for the server.
    """

    region: str | None = None
    endpoint: str | None = None
    access_key: Secret | None = None
    secret_key: Secret | None = None
    session_token: Secret | None = None
    metadata_service: Literal["instance", "container"] | None = None
    tls: Tls | None = None
    proxy: str | None = None
    connect: Duration = Duration(20)
    answer_timeout: Duration = Duration(60)


class Place(Struct, frozen=True):
    """The address of an AWS service: its name, region and endpoint. Without an `endpoint` it is that of AWS itself."""

    service: Literal["sqs", "events", "s3"]
    region: str
    endpoint: str | None

    def __str__(self) -> str:
        return urlsplit(self.endpoint).netloc if self.endpoint else f"{self.service} in {self.region}"


def place_of(service: Literal["sqs", "events", "s3"], options: AwsOptions, endpoint: str | None = None) -> Place:
    """Returns the region and the endpoint at which the options reach a service.

    `endpoint` is used when the options have none. Raises OptionError.
    """
    endpoint = options.endpoint or endpoint
    if options.region is not None:
        return Place(service, options.region, endpoint)
    if endpoint is None:
        hint = 'write region = "eu-central-1", or endpoint = "https://HOST" for the server of another maker'
        raise OptionError("", "the region is missing", hint)
    named = _REGION_IN_HOST.search(urlsplit(endpoint).hostname or "")
    return Place(service, named[1] if named else OTHER_MAKERS_REGION, endpoint)


def remotes_of(place: Place, options: AwsOptions) -> list[Remote]:
    """Returns the hosts that a client connects to: that of the service, and the proxy.

    The host is "" where the library chooses it: for a bucket, and for a separate cloud such as that in China.
    """
    if place.endpoint is not None:
        server = Remote.of_url(place.endpoint, "endpoint" if options.endpoint else "")
    else:
        is_known = place.service != "s3" and _USUAL_REGION.fullmatch(place.region)
        server = Remote(f"{place.service}.{place.region}.amazonaws.com" if is_known else "", 443, is_encrypted=True)
    if options.metadata_service is not None:  # it gives a session token
        server = replace(server, login="always")
    elif options.session_token is None:  # the keys only sign a request
        server = replace(server, login="proof")
    return [server, *Remote.of_proxy(options.proxy)]


def check_url(option: str, url: str, hint: str) -> None:
    """Raises OptionError unless this is an HTTP or HTTPS URL without a login and a query.

    The error never repeats the URL, because it could contain a password.
    """
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid or not re.fullmatch(r"[!-~]+", url) or re.search("[@?#]", url):
        raise OptionError(option, "this is not an HTTP or HTTPS URL without a login and a query", hint)


def check_access(options: AwsOptions) -> None:
    """Raises OptionError for an invalid endpoint, proxy, region, login or `tls`."""
    if options.endpoint is not None:
        check_url("endpoint", options.endpoint, 'write endpoint = "https://HOST:PORT"')
    if options.proxy is not None:
        check_url("proxy", options.proxy, 'write proxy = "http://HOST:PORT"')
    if options.region is not None and not _REGION.fullmatch(options.region):
        raise OptionError("region", "this is not the name of a region", 'write for example "eu-central-1"')
    _check_login(options)
    if options.tls is not None:
        options.tls.check(listens=False)
        if options.tls.server_name is not None:
            raise OptionError("tls", "server_name is not possible here", "write that name in endpoint")
        if (options.endpoint or "").lower().startswith("http:"):
            raise OptionError("tls", "http:// is not encrypted, so tls has no effect", "write https://")


def _check_login(options: AwsOptions) -> None:
    if options.metadata_service is not None:
        if options.access_key or options.secret_key or options.session_token:
            raise OptionError(
                "metadata_service",
                "the keys have no effect if metadata_service is set",
                "leave out the keys or metadata_service",
            )
    elif options.access_key is None or options.secret_key is None:
        hint = f'{_KEYS_HINT}. For the role of this machine write metadata_service = "instance" or "container"'
        raise OptionError("", "the login is missing", hint)
