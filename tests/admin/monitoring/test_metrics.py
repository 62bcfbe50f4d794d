"""The metrics that the bus updates keep their names, labels and values."""

from prometheus_client import disable_created_metrics, enable_created_metrics

from esb.admin.monitoring.metrics import Metrics, write_metrics
from esb.admin.monitoring.status_gauges import gauge


def scrape(metrics: Metrics) -> list[str]:
    return write_metrics(metrics.registry.collect()).decode().splitlines()


def test_each_event_is_counted_under_its_name_and_labels() -> None:
    metrics = Metrics()
    metrics.accepted('a "b"', 0.1)
    metrics.duplicate("r")
    metrics.refused("r", "M230")
    metrics.delivered("r", "t", 0.5, 4000)
    metrics.delivered_all("r", "t", 0.25, [1, 2])
    metrics.failed("r", "t", "transient")
    metrics.ended("r", "t", "dead")
    metrics.stalled("step", 2)
    assert set(scrape(metrics)) >= {
        r'esb_accepted_total{route="a \"b\""} 1.0',
        r'esb_accept_seconds_bucket{le="0.05",route="a \"b\""} 0.0',
        r'esb_accept_seconds_bucket{le="0.1",route="a \"b\""} 1.0',
        'esb_duplicates_total{route="r"} 1.0',
        'esb_refused_total{code="M230",route="r"} 1.0',
        'esb_delivered_total{route="r",target="t"} 3.0',
        'esb_deliver_seconds_count{route="r",target="t"} 3.0',
        'esb_deliver_seconds_sum{route="r",target="t"} 1.0',
        'esb_waited_seconds_bucket{le="3600.0",route="r",target="t"} 2.0',
        'esb_waited_seconds_sum{route="r",target="t"} 4003.0',
        'esb_failed_total{class="transient",route="r",target="t"} 1.0',
        'esb_retries_total{route="r",target="t"} 1.0',
        'esb_ended_total{route="r",state="dead",target="t"} 1.0',
        'esb_loop_stall_seconds_sum{what="step"} 2.0',
        "esb_failed_logins_total 0.0",
    }
    assert not [line for line in scrape(Metrics()) if "route=" in line]


def test_the_series_of_creation_times_can_be_disabled() -> None:
    metrics = Metrics()
    metrics.accepted("r", 0.1)
    created = {line.partition("{")[0] for line in scrape(metrics) if "_created{" in line}
    assert created == {"esb_accepted_created", "esb_accept_seconds_created"}
    disable_created_metrics()
    try:
        assert not [line for line in scrape(metrics) if "_created" in line]
    finally:
        enable_created_metrics()


def test_a_gauge_has_one_sample_for_equal_labels() -> None:
    text = write_metrics([gauge("g", "about", ["name"], [(("a",), 1), (("a",), 2)])]).decode()
    assert [line.rpartition(" ")[2] for line in text.splitlines() if line.startswith("g{")] == ["2.0"]
