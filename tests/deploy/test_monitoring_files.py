"""The Prometheus rules pass their tests, and they and the dashboard name only what a running bus exports."""

import json
import re
import subprocess
from pathlib import Path

import aiohttp
import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families
from support.certificates import Authority
from support.paths import ROOT

from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.metrics import Metrics
from esb.clock import VirtualClock
from esb.features.alerts.watcher import AlertWatcher, group_reader
from esb.network.pem import not_after
from esb.testing.harness import open_harness

PROMETHEUS = ROOT / "deploy" / "prometheus"
RULES = yaml.safe_load((PROMETHEUS / "esb.rules.yml").read_text())["groups"][0]["rules"]
DASHBOARD = json.loads((ROOT / "deploy" / "grafana" / "esb.json").read_text())
QUERIES = [(item["expr"], item["legendFormat"]) for panel in DASHBOARD["panels"] for item in panel.get("targets", ())]
CONFIG = """
esb = 2
[defaults]
owner = "ops@example.org"
[listener.partners]
bind = "127.0.0.1:1"
tls = { cert = "esb.pem", key = "esb.key" }
[alert.all]
dead = 1
for = "0"
notify = []
[target.erp]
memory = "erp"
[target.shop]
memory = "shop"
[target.idle]
memory = "idle"
paused = "moving"
[route.orders]
contact = 'the "desk"'
review_by = 2020-01-01
from = { memory = "orders" }
to = ["erp", "shop"]
[route.prices]
from = { memory = "prices" }
to = ["erp", "idle"]
"""

Samples = dict[str, list[tuple[dict[str, str], float]]]


def promtool(*words: str) -> None:
    done = subprocess.run(["promtool", *words], cwd=PROMETHEUS, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


async def scrape(folder: Path) -> Samples:
    """`/metrics` of a bus with a dead letter and a target that is down."""
    Authority(folder).issue("esb")
    metrics = Metrics()
    metrics.accepted("orders", 1.0)
    metrics.refused("orders", "M210")
    metrics.failed("orders", "erp", "transient")
    metrics.delivered("orders", "erp", 1.0, 1.0)
    async with open_harness(CONFIG, folder=folder, clock=VirtualClock(1.7e9)) as harness:
        bus = harness.bus
        harness.targets["erp"].answer(422)
        harness.targets["shop"].answer("down")
        await harness.send("orders", "{}")
        await harness.settled()
        await AlertWatcher(bus, group_reader(bus)).check()
        connector = aiohttp.UnixConnector(path=str(bus.config.data_folder / "admin.sock"))
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            serve_api(bus, metrics),
            session.get("http://esb/metrics") as response,
        ):
            text = await response.text()
    found: Samples = {}
    for sample in (sample for family in text_string_to_metric_families(text) for sample in family.samples):
        found.setdefault(sample.name, []).append((sample.labels, sample.value))
    return found


@pytest.mark.prometheus
def test_every_rule_fires_and_stays_quiet_in_its_tests() -> None:
    files = sorted(PROMETHEUS.glob("*.test.yml"))
    promtool("test", "rules", *(file.name for file in files))
    tests = [test for file in files for test in yaml.safe_load(file.read_text())["tests"]]
    tried = {(item["alertname"], bool(item["exp_alerts"])) for test in tests for item in test["alert_rule_test"]}
    assert tried == {(rule["alert"], fires) for rule in RULES for fires in (True, False)}


@pytest.mark.prometheus
def test_the_queries_of_the_dashboard_are_valid(tmp_path: Path) -> None:
    variables = {item["name"] for item in DASHBOARD["templating"]["list"]}
    assert set(re.findall(r"\$\{?(\w+)", json.dumps(DASHBOARD))) == {*variables, "__rate_interval", "__all"}
    rules = [
        {"record": f"q{n}", "expr": query.replace("$__rate_interval", "5m")} for n, (query, _) in enumerate(QUERIES)
    ]
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", str(tmp_path / "rules.yml"))


@pytest.mark.slow
async def test_rules_and_dashboard_name_only_metrics_and_labels_that_exist(tmp_path: Path) -> None:
    known = {name: set(samples[0][0]) for name, samples in (await scrape(tmp_path)).items()}
    known["esb_node_silent"] = {"node"}  # only in a group; test_deployment.py has it
    variables = [(item["query"], "") for item in DASHBOARD["templating"]["list"]]
    for query, text in (*QUERIES, *variables, *((rule["expr"], rule["annotations"]["summary"]) for rule in RULES)):
        used = re.findall(r"\besb_\w+", query)
        assert set(used) <= known.keys(), query
        for name, matchers in re.findall(r"\b(esb_\w+)\{(.*?)\}", query):
            assert set(re.findall(r"(\w+)=", matchers)) <= {*known[name], "job"}, query
        grouped = {label for labels in re.findall(r"by \((.*?)\)", query) for label in labels.split(", ")}
        assert grouped <= {"instance"}.union(*(known[name] for name in used)), query
        assert set(re.findall(r"\{\{ ?(?:\$labels\.)?(\w+)", text)) <= grouped, query
    documented = (ROOT / "docs" / "reference" / "admin-api.md").read_text()
    names = {re.sub(r"_(bucket|count|sum)$", "", name) for name in known if not name.endswith("_created")}
    assert [name for name in sorted(names) if f"`{name}`" not in documented] == []


@pytest.mark.slow
async def test_the_gauges_say_what_is_wrong_by_route_and_target(tmp_path: Path) -> None:
    found = await scrape(tmp_path)

    def nonzero(name: str) -> dict[str, float]:
        return {" ".join(labels[key] for key in sorted(labels)): value for labels, value in found[name] if value}

    assert nonzero("esb_held_deliveries") == {"orders dead erp": 1}
    assert len(found["esb_held_deliveries"]) == 8, "each pair has its series before the first dead letter"
    assert (nonzero("esb_target_down"), nonzero("esb_target_paused")) == ({"shop": 1}, {"idle": 1})
    assert nonzero("esb_last_message_timestamp_seconds") == {"orders": pytest.approx(1.7e9, abs=1)}
    assert list(nonzero("esb_route_oldest_seconds")) == ["orders"]
    assert nonzero("esb_review_overdue") == {"orders": 1}
    assert nonzero("esb_incident") == {"dead target.erp": 1}
    assert 'the "desk" ops@example.org orders ' in nonzero("esb_route_info")
    assert nonzero("esb_certificate_end_timestamp_seconds") == {
        "esb.pem": not_after((tmp_path / "esb.pem").read_text())
    }
