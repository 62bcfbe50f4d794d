"""The services of docker-compose.yml deliver, and the commands of the deployment page work on them.

The checks share one set of containers, so each leaves them running."""

import shlex
import time

import pytest
from shipping.compose import Compose
from shipping.shell import read_commands, replace_in
from shipping.tables import edit_table

PLUGIN = """
def stamp(message):
    return message.with_body({**message.body, "stamped": "by the plugin"})
"""


def test_orders_arrive_by_http_and_from_the_queue(compose: Compose) -> None:
    compose.order("by-http")
    compose.queue_order("by-queue")
    compose.wait_for_order("by-http")
    compose.wait_for_order("by-queue")
    compose.esb("status --fail-if-any")


def test_an_edited_table_is_exported_into_the_checkout(compose: Compose) -> None:
    edit_table(compose.esb, "orders.csv --row 1 to=ledger")
    compose.shell.run(read_commands("deployment", "tables export /tmp/edits"))
    assert "big,>= 10000,ledger" in (compose.project / "lookups/orders.csv").read_text()


def test_a_plugin_of_the_checkouts_owner_runs(compose: Compose) -> None:
    compose.shell.run(f"""
        mkdir deploy/compose/plugins
        echo {shlex.quote(PLUGIN)} > deploy/compose/plugins/stamps.py
        chmod -R go-w deploy/compose/plugins
    """)
    replace_in(compose.routes, "[bus]\n", '[bus]\nplugins = "plugins"\n')
    replace_in(compose.routes, '"reply 422" }', '"reply 422" }, { python = "stamps:stamp" }, { write = "json" }')
    compose.shell.run("docker compose restart esb; docker compose up --wait")
    compose.order("with-plugin")
    compose.wait_for_order("with-plugin")
    assert "by the plugin" in compose.read_orders("shop")


def test_down_waits_for_no_timeout_and_a_waiting_order_survives_it(compose: Compose) -> None:
    compose.esb("pause target shop --why test")
    compose.order("waiting")
    began = time.time()
    compose.shell.run("docker compose down")
    ended = time.time()
    print(f"down took {ended - began:.1f} s")
    kills = f"docker events --since {began:.3f} --until {ended:.3f} --filter event=kill"
    signals = compose.shell.run(kills + " --format '{{.Actor.Attributes.signal}}'")
    assert signals.split() == ["15"] * 4, "a container has ignored SIGTERM, so Docker has waited and killed it"

    compose.shell.run("docker compose up --wait")
    compose.esb("resume target shop")
    compose.wait_for_order("waiting")
    compose.esb("account")


def test_a_backup_is_restored_with_its_waiting_order(compose: Compose) -> None:
    compose.esb("pause target shop --why test")
    compose.order("in-the-backup")
    compose.shell.run(read_commands("deployment", "cp esb:/bus/var/monday"))
    compose.esb("resume target shop")
    compose.wait_for_order("in-the-backup")
    compose.shell.run("docker compose restart shop")

    compose.shell.run(read_commands("deployment", "esb restore monday"))
    assert "restored from a copy" in compose.shell.fail("docker compose exec esb esb status --fail-if-any")
    assert "in-the-backup" not in compose.read_orders("shop")
    compose.esb("resume bus")
    compose.esb("resume target shop")
    compose.wait_for_order("in-the-backup")
    compose.order("after-the-restore")
    compose.wait_for_order("after-the-restore")
    compose.esb("account")


@pytest.mark.parametrize("ending", ["kill", "stop"])
def test_a_lost_rabbitmq_is_logged_without_tracebacks(compose: Compose, ending: str) -> None:
    compose.shell.repeat("docker compose exec esb esb status --fail-if-any")
    since = f"{time.time():.3f}"
    compose.shell.run(f"docker compose {ending} rabbitmq")
    compose.order(f"after-{ending}")
    compose.shell.run("docker compose up --wait")
    compose.wait_for_order(f"after-{ending}")
    compose.shell.repeat("docker compose exec esb esb status --fail-if-any")
    log = compose.shell.run(f"docker logs --since {since} $(docker compose ps --quiet esb)")
    assert "Traceback" not in log
    lines = [line.partition(" ")[2] for line in log.splitlines()]
    assert [line for line in lines if "aiormq" in line or lines.count(line) > 1] == []
