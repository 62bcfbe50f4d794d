"""The checks of `esb doctor` for the broker and the other nodes."""

import asyncio
from typing import Final

from esb.admin.serializers import NodeJson
from esb.cli.cli_part import DoctorChecks, Finding
from esb.cli.client import call_http
from esb.cli.doctor import make_finding
from esb.config.model import Config
from esb.errors import ConfigError, SecretMissing
from esb.features.cluster.rabbitmq.connect import Server, check_host, parse_server
from esb.redaction import Secrets
lazy from esb.features.cluster.endpoints import list_nodes


def _check_broker(config: Config) -> list[Finding]:
    """Connects to every host of the broker and logs in."""
    if config.bus.broker == "embedded":
        return []
    try:
        server = parse_server(config.bus, Secrets(config.secrets, config.folder), config.folder)
    except (SecretMissing, ConfigError) as error:
        return [make_finding("broker", False, str(error))]
    return asyncio.run(_check_broker_hosts(server))


async def _check_broker_hosts(server: Server) -> list[Finding]:
    errors = await asyncio.gather(*(check_host(server, number) for number in range(len(server.hosts))))
    return [
        make_finding(f"broker {host}:{port}", not trouble, trouble or "reachable, login accepted")
        for (host, port), trouble in zip(server.hosts, errors, strict=True)
    ]


def _check_nodes(config: Config) -> list[Finding]:
    nodes: list[NodeJson] = asyncio.run(call_http(config, list_nodes))["nodes"]
    return [_check_node(item, nodes[0]) for item in nodes[1:]]


def _check_node(item: NodeJson, local: NodeJson) -> Finding:
    """Checks that another node is up and runs the same configuration as the local one."""
    differs = item["state"] == "up" and item["shared"] != local["shared"]
    text = (
        item["why"] or f"{item['state']}{', with another configuration' if differs else ''}; last seen {item['heard']}"
    )
    return make_finding(
        f"node {item['name']}", item["state"] == "up" and not differs, text, warn=item["state"] != "silent"
    )


CHECKS: Final = DoctorChecks(always=_check_broker, while_running=_check_nodes)
