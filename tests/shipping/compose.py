"""The services of docker-compose.yml, in the checkout of an ordinary user."""

import json
import shlex
from pathlib import Path

from shipping.programs import import_stand_ins
from shipping.shell import Shell, read_commands

USER = "developer"
CHECKOUT = Path("/home", USER, "esb")
TARGET_PORTS = {"shop": 9001, "ledger": 9002}


class Compose:
    """The checkout of a user who is in the group `docker`, and the containers that run from it."""

    def __init__(self, source: Path) -> None:
        Shell().run(f"getent passwd {USER} || useradd --create-home --groups docker {USER}")
        Shell(user=USER).run(f"mkdir {CHECKOUT}")
        self.shell = Shell(CHECKOUT, USER)
        self.project = CHECKOUT / "deploy/compose"
        self.routes = self.project / "routes.toml"
        self.check_out(source)

    def check_out(self, source: Path) -> None:
        """Replaces the files, but not the folders of mounts and secrets, as git does."""
        import_stand_ins(source)
        self.shell.run(f"""
            rm -rf docs esb plugins
            tar -c -C {source} --exclude=./tests . | tar -x
        """)

    def set_up(self, services: str = "") -> None:
        """Makes the secrets, builds the image and starts the services, as the page says."""
        commands = read_commands("deployment", "> deploy/secrets/admin_key")
        self.shell.run(commands.replace("up --build", f"--progress quiet up --build --wait {services}"))

    def esb(self, arguments: str) -> str:
        return self.shell.run(f"docker compose exec esb esb {arguments}")

    def order(self, name: str) -> None:
        self.shell.run(f"curl -fsS --data {shlex.quote(_format_order(name))} 127.0.0.1:8080/orders")

    def queue_order(self, name: str) -> None:
        """Publishes an order to the queue `orders`, once esb has declared it."""
        request = {"routing_key": "orders", "properties": {}, "payload_encoding": "string"}
        body = shlex.quote(json.dumps({**request, "payload": _format_order(name)}))
        self.shell.repeat(f"""
            curl -fsS --user "esb:$(cat deploy/secrets/rabbitmq_password)" --json {body} \\
                127.0.0.1:15672/api/exchanges/%2f/amq.default/publish | grep '"routed":true'
        """)

    def read_orders(self, target: str) -> str:
        """The orders that a target has taken since its start, as JSON."""
        return self.shell.run(_taken_command(target))

    def wait_for_order(self, name: str, target: str = "shop") -> None:
        self.shell.repeat(f"{_taken_command(target)} | grep -F '\"{name}\"'")


def _format_order(name: str) -> str:
    return json.dumps({"id": name, "total": 12})


def _taken_command(target: str) -> str:
    return f"docker compose exec {target} curl -fsS 127.0.0.1:{TARGET_PORTS[target]}/taken"
