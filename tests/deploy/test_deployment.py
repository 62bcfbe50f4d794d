"""The image, compose file, unit, alerts and wheelhouse agree with each other, the command line and the metrics.

Everything that can run without a container engine is run.
"""

import asyncio
import ctypes
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
import venv
from importlib.metadata import distributions
from pathlib import Path
from typing import Any

import aio_pika
import aiohttp
import click
import pytest
import setuptools
import yaml
from support import amqp_bus, forked
from support.bus_process import ESB, BusProcess, Peer
from support.paths import ROOT
from support.ports import free_port
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.admin.monitoring.metrics import Metrics
from esb.cli import esb
from esb.config.file_paths import SYSTEM_WIDE
from esb.config.loader import load
from esb.features.alerts.gauges import Details, alarm_gauges
from esb.plugin.extras import EXTRAS
from esb.plugin.option_types import Duration
from esb.plugin.registry import load_plugins

COMPOSE = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
SERVICES: dict[str, Any] = COMPOSE["services"]
BUSES = [name for name, service in SERVICES.items() if service.get("command", [""])[0] == "esb"]
OURS = [name for name, service in SERVICES.items() if service["image"] == "esb:local"]
RABBITS = [name for name, service in SERVICES.items() if service["image"].startswith("rabbitmq:")]
COMPOSE_CONFIG = load(ROOT / "deploy" / "compose" / "routes.toml", load_plugins())
EXTRAS_LOCK = ".ci/requirements-extras.lock"
TOOLS = ("pip", "setuptools", "_distutils_hack", "distutils-precedence")
LOCKED = f"/opt/esb/bin/pip install --no-cache-dir --disable-pip-version-check --require-hashes -r {EXTRAS_LOCK}"


def instructions() -> list[tuple[str, str]]:
    """The Dockerfile, an instruction each."""
    text = re.sub(r"\\\n", " ", (ROOT / "Dockerfile").read_text())
    return [(word, rest) for word, _, rest in (line.partition(" ") for line in text.splitlines()) if word.isupper()]


def last(word: str) -> str:
    return [rest for found, rest in instructions() if found == word][-1]


def parsed(words: list[str]) -> click.Context:
    """A command as click's own parser takes it; what it does not know raises."""
    assert words[0] == "esb"
    context, command, rest = click.Context(esb), esb, words[1:]
    while isinstance(command, click.Group):
        found = command.get_command(context, rest.pop(0))
        assert found is not None, words
        command = found  # type: ignore[assignment]
    return command.make_context(command.name, rest)


def secs(text: str) -> float:
    return float(Duration.parse(text))


# The image


def test_the_image_runs_as_an_unprivileged_user_and_has_no_build_tools() -> None:
    """Two stages: of the first only /opt/esb is kept, without pip and setuptools."""
    assert [rest.split()[0] for word, rest in instructions() if word == "FROM"] == ["python:3.15-slim"] * 2
    assert re.search(r"useradd .*--uid 10001\b", (ROOT / "Dockerfile").read_text())
    assert last("USER") == "10001:10001"
    copied = [rest for word, rest in instructions() if word == "COPY" and "--from=" in rest]
    assert copied == ["--from=build /opt/esb /opt/esb"]
    steps = [rest for word, rest in instructions() if word == "RUN"]
    assert LOCKED in steps
    assert "/opt/esb/bin/pip uninstall --yes setuptools pip" in steps
    assert [step for step in steps if "http" in step or "index-url" in step] == []


def pins(lock: str) -> set[tuple[str, str]]:
    return set(re.findall(r"^([\w-]+)==(\S+)", (ROOT / lock).read_text(), re.MULTILINE))


def test_the_image_and_the_wheelhouse_have_every_extra_in_the_tested_version() -> None:
    libraries = {item.partition(">")[0] for items in EXTRAS.values() for item in items}
    needed = libraries | dict(pins(".ci/requirements.lock")).keys()
    assert needed <= dict(pins(EXTRAS_LOCK)).keys()
    assert pins(EXTRAS_LOCK) <= pins(".ci/requirements-dev.lock")


def test_the_final_stage_of_the_image_has_the_system_library_of_pyodbc() -> None:
    final_stage = (ROOT / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    assert re.search(r"^RUN .*apt-get install [^&]*\bunixodbc\b", final_stage.partition("\nUSER ")[0], re.MULTILINE)


def test_the_files_that_the_image_copies_exist_and_are_in_the_build_context() -> None:
    kept = [line[1:] for line in (ROOT / ".dockerignore").read_text().splitlines() if line.startswith("!")]
    copied = [
        word for found, rest in instructions() if found == "COPY" and "--from" not in rest for word in rest.split()[:-1]
    ]
    assert sorted(copied) == sorted(kept)
    assert [name for name in copied if not (ROOT / name).exists()] == []


@pytest.mark.slow
def test_every_step_of_the_image_runs(tmp_path: Path) -> None:
    """In a copy of what COPY takes, in a venv with links to the packages of the tests instead of installing the locked ones;
    and what is left is a bus that runs."""
    room = tmp_path / "opt" / "esb"
    venv.create(room)
    packages = room / "lib" / f"python3.{sys.version_info.minor}" / "site-packages"
    _locked(packages)
    source = tmp_path / "src"
    source.mkdir()
    ran = 0
    for word, rest in instructions()[1:]:
        if word == "FROM":
            break
        if word == "COPY":
            *names, target = rest.split()
            for name in names:
                _copied(ROOT / name, source / target / (Path(name).name if target == "./" else ""))
        if word == "RUN" and not rest.startswith((LOCKED, "python -m venv")):
            step = rest.replace("/opt/esb", str(room)).replace("/wheels", str(tmp_path / "wheels"))
            done = subprocess.run(
                step, shell=True, cwd=source, capture_output=True, text=True, check=False, env=_bare()
            )
            assert done.returncode == 0, f"{step}\n{done.stdout}{done.stderr}"
            ran += 1
    assert ran == 4
    (wheel,) = (tmp_path / "wheels").iterdir()
    assert wheel.name.startswith("esb-")
    assert [name for name in ("pip", "setuptools") if (packages / name).exists()] == []
    done = subprocess.run(
        [str(room / "bin" / "python"), "-I", "-c", "import esb; print(esb.__file__)"],
        cwd=tmp_path, capture_output=True, text=True, check=True,
    )  # fmt: skip
    assert done.stdout.startswith(str(room)), "the wheel, not the source tree"
    for words in (["init", "shop"], ["check", "-f", "shop/routes.toml"], ["check", "--explain", "E203"]):
        subprocess.run([str(room / "bin" / "esb"), *words], cwd=tmp_path, check=True, capture_output=True)


def _locked(place: Path) -> None:
    """The packages of the tests stand in for the locked ones: each is linked; pip and setuptools, which a later step takes
    away, are copied with their bytecode."""
    here = Path(setuptools.__file__).parents[1]
    for item in here.iterdir():
        if item.name.startswith(TOOLS):
            copy = shutil.copytree if item.is_dir() else shutil.copyfile
            copy(item, place / item.name)
        elif not item.name.startswith(("esb", "__editable__")):
            (place / item.name).symlink_to(item)
    script = (Path(sys.executable).parent / "pip").read_text().splitlines(keepends=True)
    pip = place.parents[2] / "bin" / "pip"
    pip.write_text("".join([f"#!{pip.with_name('python')}\n", *script[1:]]))
    pip.chmod(0o755)


def _copied(given: Path, place: Path) -> None:
    place.parent.mkdir(parents=True, exist_ok=True)
    if given.is_dir():
        shutil.copytree(given, place, ignore=shutil.ignore_patterns("__pycache__"))
    else:
        shutil.copyfile(given, place)


def _bare() -> dict[str, str]:
    """Only the modules that the test imports are compiled."""
    return {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")} | {"PIP_COMPILE": "0"}


def test_the_commands_of_the_image_exist() -> None:
    assert parsed(json.loads(last("CMD"))).params["file"] == Path("/bus/routes.toml")
    check = parsed(json.loads(last("HEALTHCHECK").partition("CMD ")[2]))
    assert check.params["running"] is True


# The compose file


def test_one_service_builds_the_image_and_every_documented_start_includes_it() -> None:
    """Compose builds services at the same time, and fails when two write one name."""
    (builder,) = [name for name in SERVICES if "build" in SERVICES[name]]
    assert "profiles" not in SERVICES[builder]
    assert {SERVICES[name]["pull_policy"] for name in OURS} == {"never"}
    starts = re.findall(r"^docker compose up --build(.*)", (ROOT / "docs/tasks/deployment.md").read_text(), re.M)
    assert starts and all(builder in names.split() for names in starts if names)


def test_no_service_builds_from_anything_but_the_dockerfile() -> None:
    assert {SERVICES[name]["build"] for name in OURS if "build" in SERVICES[name]} == {"."}
    assert "dockerfile_inline" not in (ROOT / "docker-compose.yml").read_text()
    assert [name for name in SERVICES if name not in OURS and "build" in SERVICES[name]] == []


@pytest.mark.parametrize("name", SERVICES)
def test_a_services_image_is_pinned_its_ports_are_of_this_machine_and_its_folders_are_there(name: str) -> None:
    service = SERVICES[name]
    tag = service["image"].partition(":")[2]
    assert tag and tag != "latest"
    for port in service.get("ports", []):
        assert re.fullmatch(r"127\.0\.0\.1:\d+:\d+", port), port
    for volume in service.get("volumes", []):
        given = volume.split(":")[0]
        assert (ROOT / given).exists() if given.startswith(".") else given in COMPOSE["volumes"], volume
    assert service["healthcheck"]["test"][0] == "CMD"
    assert set(service.get("secrets", [])) <= COMPOSE["secrets"].keys()
    for other in service.get("depends_on", {}):
        assert set(SERVICES[other].get("profiles", [])) <= set(service.get("profiles", []))


def test_no_two_services_take_one_port_and_every_volume_has_one_user() -> None:
    ports = [port.rpartition(":")[0] for service in SERVICES.values() for port in service.get("ports", [])]
    assert len(ports) == len(set(ports))
    used = [
        item.split(":")[0] for service in SERVICES.values() for item in service.get("volumes", []) if item[0] != "."
    ]
    assert sorted(used) == sorted(COMPOSE["volumes"])


@pytest.mark.parametrize("name", OURS)
def test_services_of_the_image_have_no_unneeded_privileges(name: str) -> None:
    service = SERVICES[name]
    assert service["read_only"] is True
    assert service["cap_drop"] == ["ALL"]
    assert service["security_opt"] == ["no-new-privileges:true"]
    assert "privileged" not in service and "user" not in service


@pytest.mark.parametrize("name", BUSES)
def test_a_bus_of_the_compose_file_fits_the_command_line_its_configuration_and_the_image(name: str) -> None:
    service = SERVICES[name]
    file = parsed(service["command"]).params["file"]
    check = parsed(service["healthcheck"]["test"][1:])
    assert (check.params["file"], check.params["running"]) == (file, True)
    mounted = {item.split(":")[1]: item.split(":")[0] for item in service["volumes"]}
    assert (file, mounted[str(file.parent)]) == (SYSTEM_WIDE, "./deploy/compose"), "git replaces single files"
    assert mounted["/tmp"] in COMPOSE["volumes"], "a download may be larger than the memory"
    table = COMPOSE_CONFIG
    assert f"{file.parent / table.bus.data}" in mounted
    assert f"{file.parent / table.bus.data}" == last("VOLUME")
    inside = {port.rpartition(":")[2] for port in service["ports"]}
    assert (table.bus.http, inside) == ("0.0.0.0:8080", {"8080", "9090"})
    assert f"{settings_of(name)['page_url'].removeprefix('http://')}:9090" in service["ports"]
    assert settings_of(name)["admin"] == f"{service['hostname']}:9090"
    used = {table.bus.admin_key} | ({table.bus.broker_password} if broker_of(name) != "embedded" else set())
    read = {table.secrets[str(reference).removeprefix("secret:")] for reference in used}
    assert read == {f"file:/run/secrets/{secret}" for secret in service["secrets"]}
    assert secs(service["stop_grace_period"]) > float(table.bus.drain)


def test_no_two_services_share_a_host_name() -> None:
    assert [service.get("hostname", name) for name, service in SERVICES.items()] == list(SERVICES)


@pytest.mark.parametrize("name", BUSES)
def test_a_bus_keeps_the_volume_and_the_node_name_of_earlier_releases(name: str) -> None:
    service = SERVICES[name]
    assert f"data{name.removeprefix('esb')}:/bus/var" in service["volumes"]
    assert service.get("environment", {}).get("ESB_NODE", service["hostname"]) == "esb"


def test_the_targets_of_the_configuration_are_services_of_the_file() -> None:
    table = COMPOSE_CONFIG
    for spec in table.targets.values():
        host, port = re.search(r"http://([\w-]+):(\d+)/", str(spec.options)).groups()  # type: ignore[union-attr]
        assert port in SERVICES[host]["command"]
        assert f"127.0.0.1:{port}/" in SERVICES[host]["healthcheck"]["test"][-1]
        assert "./examples/demo/targets.py:/bus/targets.py:ro" in SERVICES[host]["volumes"]


def settings_of(name: str) -> dict[str, Any]:
    """The `[bus]` of a service, from the mounted file of its environment if it has one."""
    environment = SERVICES[name].get("environment", {}).get("ESB_ENV")
    file = f"routes.{environment}.toml" if environment else "routes.toml"
    return tomllib.loads((ROOT / "deploy" / "compose" / file).read_text())["bus"]


def broker_of(name: str) -> str:
    return str(settings_of(name)["broker"])


@pytest.mark.parametrize("name", RABBITS)
def test_the_health_check_of_rabbitmq_does_not_run_as_root(name: str) -> None:
    assert SERVICES[name]["healthcheck"]["test"][1:4] == ["gosu", "rabbitmq", "rabbitmq-diagnostics"]


def test_up_brings_a_bus_on_rabbitmq_and_the_demos_targets() -> None:
    assert [name for name, service in SERVICES.items() if "profiles" not in service] == [
        "esb", "shop", "ledger", "rabbitmq",
    ]  # fmt: skip
    assert broker_of("esb") == "amqp://rabbitmq:5672/"


def test_every_rabbitmq_has_a_bus_that_knows_all_nodes_and_waits_for_them() -> None:
    used = []
    for name in BUSES:
        hosts = re.findall(r"([\w-]+):5672\b", broker_of(name))
        assert hosts == list(SERVICES[name].get("depends_on", {}))
        assert all(SERVICES[host].get("profiles") == SERVICES[name].get("profiles") for host in hosts)
        used += hosts
    assert sorted(used) == sorted(RABBITS)


def test_the_nodes_of_the_cluster_know_each_other() -> None:
    nodes = re.findall(r"= rabbit@([\w-]+)", (ROOT / "deploy" / "rabbitmq" / "cluster.conf").read_text())
    assert nodes == [name for name in RABBITS if SERVICES[name].get("profiles") == ["rabbit-cluster"]]
    assert nodes == [SERVICES[name]["hostname"] for name in nodes]
    assert len({SERVICES[name]["environment"]["RABBITMQ_ERLANG_COOKIE"] for name in nodes}) == 1


def test_one_bus_needs_neither_a_broker_nor_its_password() -> None:
    (alone,) = [name for name in BUSES if broker_of(name) == "embedded"]
    assert SERVICES[alone]["secrets"] == ["esb_admin_key"]
    assert "depends_on" not in SERVICES[alone]
    assert f"docker compose up --build {alone} shop ledger\n" in (ROOT / "docs" / "tasks" / "deployment.md").read_text()


def test_no_secret_stands_in_the_file_in_a_command_or_in_the_environment_of_a_bus() -> None:
    """A variable that must be set (`:?`) would be asked for by every service, also by those that do without."""
    for name, service in SERVICES.items():
        assert "${" not in str(service.get("command")).replace("$${", ""), name
        assert name not in BUSES or service.get("environment", {}).keys() <= {"ESB_ENV", "ESB_NODE"}
        for variable, value in service.get("environment", {}).items():
            if re.search("PASS|COOKIE|KEY", variable):
                assert re.fullmatch(r"\$\{\w+:-\}", value), variable


def test_the_page_makes_every_secret_of_the_file_before_it_starts() -> None:
    page = (ROOT / "docs" / "tasks" / "deployment.md").read_text()
    made = page[: page.index("docker compose up")]
    for secret in COMPOSE["secrets"].values():
        assert f"openssl rand -hex 32 > {secret['file'].removeprefix('./')}\n" in made
    output = set(re.findall(r"^\| `([\w-]+)` \|", page, re.MULTILINE))
    assert output == {profile for service in SERVICES.values() for profile in service.get("profiles", [])}


@pytest.mark.parametrize("name", RABBITS)
@pytest.mark.parametrize(("given", "taken"), [("a/b c$%41'\n", "a/b c$%41'"), ("\n", None), (None, None)])
def test_rabbitmq_starts_with_the_password_of_the_file_or_not_at_all(
    name: str, given: str | None, taken: str | None, tmp_path: Path
) -> None:
    """Its command is run with a program in place of the image's own. Without a password RabbitMQ would take "guest"."""
    secret = tmp_path / "rabbitmq_password"
    if given is not None:
        secret.write_text(given)
    program = tmp_path / "docker-entrypoint.sh"
    program.write_text('#!/bin/sh\nprintf "%s\\n%s" "$*" "$RABBITMQ_DEFAULT_PASS"\n')
    program.chmod(0o755)
    words = [
        word.replace("$$", "$").replace("/run/secrets/rabbitmq_password", str(secret))
        for word in SERVICES[name]["command"]
    ]
    assert SERVICES[name]["secrets"] == ["rabbitmq_password"]
    done = subprocess.run(
        words, env={"PATH": f"{tmp_path}:{os.environ['PATH']}"}, capture_output=True, text=True, check=False
    )
    assert (done.returncode == 0, done.stdout) == (taken is not None, f"rabbitmq-server\n{taken}" if taken else "")
    assert taken or "rabbitmq_password" in done.stderr


def moved(folder: Path, addresses: dict[str, str]) -> None:
    """The configuration of the compose file, at this machine's addresses, with its secrets in a folder of the test."""
    for file in (ROOT / "deploy" / "compose").glob("*.toml"):
        text = file.read_text().replace("/run/secrets/", f"{folder}/secrets/").replace("/bus/", f"{folder}/")
        for pattern, address in addresses.items():
            text = re.sub(pattern, address, text)
        (folder / file.name).write_text(text)
    _copied(ROOT / "deploy" / "compose" / "lookups", folder / "lookups")
    (folder / "secrets").mkdir()


@pytest.mark.parametrize("name", BUSES)
async def test_a_bus_of_the_compose_file_routes_orders_and_has_its_page_behind_the_login(
    name: str, broker: Rabbit, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """It has only the command, the variables and the secrets of its service."""
    service, port, page, peer = SERVICES[name], free_port(), f"127.0.0.1:{free_port()}", Peer()
    own = {'"compose"': f'"{name}"', "0.0.0.0:8080": f"127.0.0.1:{port}", r"(esb[\w-]*|127\.0\.0\.1):909\d\b": page}
    moved(tmp_path, {**own, r"http://\w+:900\d": peer.address, r"rabbit(mq|-\d):5672": f"127.0.0.1:{broker.port}"})
    secrets = {"esb_admin_key": "k" * 64, "rabbitmq_password": "a/b c$%41"}
    for secret in service["secrets"]:
        (tmp_path / "secrets" / secret).write_text(f"{secrets[secret]}\n")
    broker.add_user("esb", secrets["rabbitmq_password"])
    request.addfinalizer(lambda: broker.evaluate('rabbit_auth_backend_internal:delete_user(<<"esb">>, <<"tests">>)'))
    request.addfinalizer(broker.delete_queues)
    broker.set_permissions("esb", ".*", ".*", ".*")
    run, check = (
        [word.replace("/etc/esb/", f"{tmp_path}/") for word in words]
        for words in (service["command"][1:], service["healthcheck"]["test"][2:])
    )
    variables = service.get("environment", {})
    bus = BusProcess(tmp_path, [*ESB, *run], variables)
    async with peer.serving(), bus.running(port), aiohttp.ClientSession() as client:
        async with client.post(f"http://127.0.0.1:{port}/orders", json={"id": "7", "total": 12}) as answer:
            assert answer.status == 202, await answer.text()
        await until(lambda: peer.taken)
        if broker_of(name) != "embedded":
            await until(lambda: _is_queued(broker, b'{"id": "8", "total": 20000}'))
            await until(lambda: len(peer.taken) == 3)
            assert await amqp_bus.waiting(broker, f"{name}.target.shop") == 0
        for headers in ({}, {"Authorization": f"Bearer {secrets['esb_admin_key']}"}):
            async with client.get(f"http://{page}/", headers={"Accept": "text/html", **headers}) as answer:
                text = await answer.text()
            assert ("queued" in text, 'type="password"' in text) == (bool(headers), not headers), text
        health = await asyncio.to_thread(_typed, [*forked.esb(), *check, "--fail-if-any"], tmp_path, variables)
        assert health.returncode == 0, health.stdout + health.stderr


async def _is_queued(broker: Rabbit, order: bytes) -> bool:
    """False until esb has declared the queue."""
    async with amqp_bus.channel(broker) as channel:
        try:
            await channel.default_exchange.publish(aio_pika.Message(order), "orders")
        except aio_pika.exceptions.DeliveryError:
            return False
    return True


@pytest.mark.slow
def test_the_demos_targets_take_orders_at_the_host_that_is_named() -> None:
    port = free_port()
    script = ROOT / "examples" / "demo" / "targets.py"
    with subprocess.Popen([sys.executable, str(script), str(port), "0", "127.0.0.1"]) as process:
        try:
            probe = SERVICES["shop"]["healthcheck"]["test"][-1].replace("9001", str(port))
            for _ in range(100):
                if subprocess.run([sys.executable, "-c", probe], capture_output=True, check=False).returncode == 0:
                    return
            raise AssertionError("the health check never passed")
        finally:
            process.kill()


# Prometheus


def test_prometheus_asks_the_control_api_by_the_name_and_key_that_it_answers_to() -> None:
    config = yaml.safe_load((ROOT / "deploy" / "prometheus" / "prometheus.yml").read_text())
    assert [name for name in config["rule_files"] if not (ROOT / "deploy" / "prometheus" / name).exists()] == []
    (job,) = config["scrape_configs"]
    table = COMPOSE_CONFIG
    assert job["static_configs"] == [{"targets": [table.bus.admin]}]
    secret = Path(job["authorization"]["credentials_file"]).name
    assert secret in SERVICES["prometheus"]["secrets"]
    assert table.secrets[str(table.bus.admin_key).removeprefix("secret:")] == f"file:/run/secrets/{secret}"


WELL: dict[str, Any] = {
    "targets": [], "routes": [], "problems": [], "nodes": [], "probes": [], "compared": [], "queues_gone": 0,
    "log_lines_lost": 0, "disk_free": 1,
}  # fmt: skip
"""The status of a bus that has nothing to do."""


def exported() -> dict[str, set[str]]:
    """Every series of /metrics with its labels."""
    metrics = Metrics()
    metrics.accepted("r", 1.0)
    metrics.failed("r", "t", "transient")
    metrics.delivered("r", "t", 1.0, 1.0)
    target = {"name": "t", "waiting": 1, "dead": 1, "parked": 1, "oldest": None}
    problem = {"component": "store", "state": "down", "reason": "full"}
    status = {
        **WELL,
        "routes": [{"name": "r", "to": ["t"], "open": 0, "last": "2020-01-01T00:00:00+00:00"}],
        "targets": [target],
        "problems": [problem],
        "nodes": [{"name": "b", "silent": True}],
    }
    details = Details(certificates=[{"file": "f", "ends": "2020-01-01T00:00:00+00:00"}])
    text = metrics.render(status, alarm_gauges(status, details))
    found = re.findall(r"^(esb_\w+)(?:\{(.*)\})? ", text.decode(), re.MULTILINE)
    return {name: set(re.findall(r'(\w+)="', labels)) for name, labels in found}


def test_alerts_use_figures_and_labels_that_exist() -> None:
    known = exported()
    rules = yaml.safe_load((ROOT / "deploy" / "prometheus" / "esb.rules.yml").read_text())["groups"][0]["rules"]
    assert len({rule["alert"] for rule in rules}) == len(rules) >= 7
    for rule in rules:
        used = re.findall(r"\besb_\w+", rule["expr"])
        assert used or "up{" in rule["expr"], rule["alert"]
        assert set(used) <= known.keys(), rule["alert"]
        labels = set().union(*(known[name] for name in used)) | {"job", "instance"}
        for output in re.findall(r"\{(\w+)=", rule["expr"]) + re.findall(r"by \((\w+)\)", rule["expr"]):
            assert output in labels, rule["alert"]
        assert set(re.findall(r"\$labels\.(\w+)", rule["annotations"]["summary"])) <= labels
        assert rule["labels"]["severity"] in ("page", "warn")
        for command in re.findall(r"esb (\w+)", rule["annotations"]["do"]):
            assert esb.get_command(click.Context(esb), command), rule["alert"]


def test_a_problem_that_is_over_leaves_the_metrics() -> None:
    metrics = Metrics()
    status = {**WELL, "problems": [{"component": "store"}]}
    assert b'esb_problem{component="store"} 1.0' in metrics.render(status)
    assert b"esb_problem{" not in metrics.render({**status, "problems": []})


# systemd


def unit(file: str = "esb.service") -> dict[str, list[str]]:
    """The directives of the unit, each with what it is set to."""
    found: dict[str, list[str]] = {}
    for line in (ROOT / "deploy" / file).read_text().splitlines():
        if "=" in line and not line.startswith("#"):
            name, _, value = line.partition("=")
            found.setdefault(name, []).append(value)
    return found


def test_the_page_copies_the_whole_project_without_its_store_and_secrets(tmp_path: Path) -> None:
    wanted = {"routes.toml", "routes.prod.toml", "lookups/plants.csv", "contracts/var/order.xsd", "adapters/fax.py"}
    for name in (*wanted, "var/esb.db", "secrets/admin", ".git/config"):
        (tmp_path / "shop" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "shop" / name).touch(mode=0o600)
    copy = tmp_path / "etc"
    copy.mkdir()
    (line,) = re.findall(r"(?m)^tar .* /etc/esb$", (ROOT / "docs/tasks/deployment.md").read_text())
    subprocess.run(line.replace("/etc/esb", "etc"), shell=True, cwd=tmp_path, check=True, umask=0o022)
    modes = {str(path.relative_to(copy)): path.stat().st_mode & 0o777 for path in copy.rglob("*") if path.is_file()}
    assert modes == dict.fromkeys(wanted, 0o640)


def test_devices_are_hidden_until_the_drop_in_allows_serial_lines() -> None:
    serial = unit("esb-serial.conf")
    assert (unit()["PrivateDevices"], serial["PrivateDevices"]) == (["yes"], ["no"])
    assert serial["DeviceAllow"] == ["char-ttyS rw", "char-ttyUSB rw", "char-ttyACM rw"]
    assert serial["SupplementaryGroups"] == ["dialout"]


def test_the_nightly_unit_runs_commands_that_exist() -> None:
    lines = (ROOT / "deploy" / "esb-nightly.service").read_text().splitlines()
    backup, account = [parsed(["esb", *line.split()[1:]]) for line in lines if line.startswith("ExecStart=")]
    assert (backup.params["keep"], account.params["file"]) == (14, Path("/etc/esb/routes.toml"))


def test_the_nightly_unit_has_the_credentials_of_the_bus() -> None:
    lines = (ROOT / "deploy" / "esb-nightly.service").read_text().splitlines()
    loaded = [line.partition("=")[2] for line in lines if line.startswith("LoadCredential=")]
    assert loaded == unit()["LoadCredential"]


def test_the_unit_starts_what_the_command_line_knows_and_waits_longer_than_the_bus() -> None:
    reported = unit()
    (start,) = reported["ExecStart"]
    path, *words = shlex.split(start)
    assert path == "/opt/esb/bin/esb"
    assert parsed(["esb", *words]).params["file"] == Path("/etc/esb/routes.toml")
    drain = load(ROOT / "routes.toml", load_plugins()).bus.drain
    assert float(reported["TimeoutStopSec"][0]) > float(drain)
    assert (reported["Type"], reported["Restart"], reported["StateDirectory"]) == (["notify"], ["always"], ["esb"])
    for name in ("NoNewPrivileges", "PrivateTmp", "MemoryDenyWriteExecute", "ProtectHome"):
        assert reported[name] == ["yes"]
    assert reported["ProtectSystem"] == ["strict"]
    assert reported["RestrictAddressFamilies"] == ["AF_INET AF_INET6 AF_UNIX"]
    assert reported["SystemCallFilter"][0] == "@system-service"


@pytest.mark.systemd
@pytest.mark.parametrize("has_serial", [False, True])
def test_the_unit_has_no_fault_that_systemd_sees(tmp_path: Path, has_serial: bool) -> None:
    """Its program is put where this machine has one."""
    text = (
        (ROOT / "deploy" / "esb.service")
        .read_text()
        .replace("/opt/esb/bin/esb", str(Path(sys.executable).parent / "esb"))
    )
    (tmp_path / "esb.service").write_text(text)
    if has_serial:
        _copied(ROOT / "deploy" / "esb-serial.conf", tmp_path / "esb.service.d" / "serial.conf")
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(tmp_path / "esb.service")],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, [line for line in done.stderr.splitlines() if "esb.service" in line]) == (0, [])


PR_SET_MDWE = 65


@pytest.mark.slow
async def test_the_bus_runs_where_memory_is_never_both_written_and_executed_with_a_credential(tmp_path: Path) -> None:
    """As MemoryDenyWriteExecute and LoadCredential have it: the kernel's own switch, which children inherit."""
    port = free_port()
    (tmp_path / "credentials").mkdir()
    (tmp_path / "credentials" / "admin").write_text("k" * 32)
    (tmp_path / "routes.toml").write_text(
        f'esb = 2\n[bus]\nadmin = "127.0.0.1:{port}"\nadmin_key = "secret:admin"\n[secrets]\nadmin = "credential:admin"\n'
        '[defaults]\nowner = "tests@example.org"\n[target.out]\nfile = "out"\nname = "{message.id}"\n'
        '[route.orders]\nfrom = { memory = "in" }\ndo = [{ read = "xml" }, { write = "json" }]\nto = ["out"]\n'
    )
    if ctypes.CDLL(None).prctl(PR_SET_MDWE + 1, 0, 0, 0, 0) < 0:
        pytest.skip("this kernel has no such switch")
    script = (
        f"import ctypes, sys; assert ctypes.CDLL(None).prctl({PR_SET_MDWE}, 1, 0, 0, 0) == 0\n"
        "from esb.cli import main; sys.argv = ['esb', 'run', '-f', 'routes.toml']; main()"
    )
    env = {"CREDENTIALS_DIRECTORY": str(tmp_path / "credentials")}
    running_bus = BusProcess(tmp_path, [sys.executable, "-c", script], env=env, fork=False)
    running_bus.start()
    try:
        await running_bus.ready(port)
        typed = forked.esb()
        done = await asyncio.to_thread(_typed, [*typed, "status", "--running"], tmp_path, env)
        assert done.returncode == 0, running_bus.tail()
        (tmp_path / "order.xml").write_text("<a>1</a>")
        sent = await asyncio.to_thread(_typed, [*typed, "send", "orders", "order.xml"], tmp_path, env)
        assert sent.returncode == 0, sent.stderr
    finally:
        assert running_bus.stop() == 0
    stopped = await asyncio.to_thread(_typed, [*typed, "status", "--running"], tmp_path, env)
    assert stopped.returncode == 3, "a health check does not take the store's word for the bus"


def _typed(words: list[str], folder: Path, env: dict[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, cwd=folder, env={**os.environ, **env}, capture_output=True, text=True, check=False)


# Without a network


@pytest.mark.slow
def test_the_wheelhouse_is_made_and_installed_as_the_page_says(tmp_path: Path) -> None:
    """`make wheelhouse` gets what the lock has, hashes checked, and esb's wheel; the page's lines install just that."""
    done = subprocess.run(
        ["make", "-n", "--no-print-directory", "-o", ".venv/.run", "wheelhouse"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    clean, download, wheel, lock, papers = done.stdout.splitlines()
    assert clean == "rm -rf dist/wheelhouse"
    assert {"download", "--require-hashes", ":all:", EXTRAS_LOCK, "dist/wheelhouse"} <= set(download.split())
    assert max(map(int, re.findall(r"--platform manylinux_2_(\d+)", download))) == 28
    assert {"wheel", "--no-deps", "dist/wheelhouse"} <= set(wheel.split())
    assert lock == f"cp {EXTRAS_LOCK} dist/wheelhouse/requirements.lock"
    for name in ("deploy", "docs", "examples/demo"):
        shutil.copytree(ROOT / name, tmp_path / name, ignore=shutil.ignore_patterns("secrets"))
    for name in ("README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE", "docker-compose.yml"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "deploy" / "secrets").mkdir()
    (tmp_path / "deploy" / "secrets" / "admin_key").write_text("secret")
    (tmp_path / "dist" / "wheelhouse").mkdir(parents=True)
    subprocess.run(papers, shell=True, cwd=tmp_path, check=True)
    carried = {str(path.relative_to(tmp_path / "dist" / "wheelhouse")) for path in tmp_path.glob("dist/**/*")}
    assert {
        "deploy/esb.service",
        "deploy/prometheus/esb.rules.yml",
        "docs/tasks/troubleshooting.md",
        "docs/reference/errors/S567.md",
    } <= carried
    mounted = re.findall(r"\./([\w./-]+):/", (ROOT / "docker-compose.yml").read_text())
    assert mounted
    assert set(mounted) <= carried
    assert not any("secrets" in Path(name).parts for name in carried), "keys of this machine stay here"
    made, typed = re.findall(
        r"```text\n(.*?)```", (ROOT / "docs" / "tasks" / "install-offline.md").read_text(), re.DOTALL
    )
    assert made.split() == ["make", "wheelhouse"]
    _, locked, own = typed.splitlines()
    assert "--no-index --find-links wheelhouse --require-hashes -r wheelhouse/requirements.lock" in locked
    assert "--no-index --no-deps wheelhouse/esb-*.whl" in own


@pytest.mark.slow
def test_the_page_names_each_library_that_offers_no_permissive_licence() -> None:
    shipped = dict(pins(EXTRAS_LOCK))
    copyleft = set()
    for metadata in (item.metadata for item in distributions()):
        name = metadata["Name"].lower().replace("_", "-")
        licence = str([metadata.get_all(key) for key in ("License-Expression", "License", "Classifier")])
        if name in shipped and not re.search(r"\b(MIT|BSD|Apache|PSF)\b", licence):
            copyleft.add(name)
    section = (ROOT / "docs/tasks/install-offline.md").read_text().partition("## Licences")[2]
    assert {"asyncssh", "ldap3"} <= copyleft <= set(re.findall(r"`([\w-]+)`", section))


def test_no_file_that_deploys_names_a_package_index() -> None:
    names = ["Dockerfile", "docker-compose.yml", "Makefile", ".ci/venv", ".ci/install", "docs/tasks/install-offline.md"]
    names += [f".ci/{lock.name}" for lock in ROOT.glob(".ci/*.lock")]
    output = "".join((ROOT / name).read_text() for name in names)
    assert re.findall(r"index-url|https:", output) == []
