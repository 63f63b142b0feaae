"""The container stats document of the Engine API."""

from __future__ import annotations

from swarmpy.docker_json.stats import StatsSample, stats_document
from swarmpy.model.reports.usage import ContainerFigures


def test_page_cache_is_reported_for_clients_to_subtract() -> None:
    figures = ContainerFigures(running=True, memory_bytes=60, memory_cache_bytes=40, memory_limit_bytes=500)
    told = stats_document("web", StatsSample(figures, 1.0, 0), None, 2)["memory_stats"]
    assert (told["usage"], told["limit"]) == (100, 500)
    assert told["usage"] - told["stats"]["inactive_file"] == told["usage"] - told["stats"]["cache"] == 60


def test_sample_and_empty_sample_have_the_same_keys() -> None:
    figures = ContainerFigures(
        cpu_ns=7, cpu_kernel_ns=2, cpu_user_ns=5, cpu_periods=9, throttled_periods=8, throttled_ns=6, sent_packets=3
    )
    told = stats_document("web", StatsSample(figures, 1.0, 0), None, 2)
    now, before = told["cpu_stats"], told["precpu_stats"]
    assert now["cpu_usage"] == {"total_usage": 7, "usage_in_kernelmode": 2, "usage_in_usermode": 5}
    assert now["throttling_data"] == {"periods": 9, "throttled_periods": 8, "throttled_time": 6}
    assert all(before[part] == dict.fromkeys(now[part], 0) for part in ("cpu_usage", "throttling_data"))
    assert (told["networks"]["eth0"]["tx_packets"], told["networks"]["eth0"]["rx_dropped"]) == (3, 0)
