"""The limits of cgroups, read from folders that look like the kernel's."""

import os
from math import inf

import pytest

from esb.engine.planner_pool.limits import RESERVED_BYTES, RESERVED_TASKS, Limits, Room
from esb.engine.planner_pool.processes import ProcessPool

V2 = {"self/cgroup": "0::/a/b", "self/mountinfo": "30 2 0:9 / HERE/v2 rw shared:4 - cgroup2 cgroup2 rw,nsdelegate"}
NAMESPACE = V2 | {"self/cgroup": "0::/"}
V1 = {
    "self/cgroup": "5:cpuset:/\n4:memory:/docker/x\\y:z/b\n3:cpu,cpuacct:/docker/x\n2:pids:/elsewhere\n0::/",
    "self/mountinfo": r"""
1 0 0:1 / HERE/cpuset rw - cgroup cgroup rw,cpuset
2 0 0:2 /docker/x\134y:z HERE/the\040memory rw - cgroup cgroup rw,memory
3 0 0:3 /docker/x HERE/cpu rw master:1 - cgroup cgroup rw,cpu,cpuacct
4 0 0:4 /docker/x HERE/pids rw - cgroup cgroup rw,pids
5 0 0:5 / HERE/v2 rw - cgroup2 cgroup2 rw""",
}
V1_UNLIMITED = V1 | {"the memory/memory.limit_in_bytes": 9223372036854771712}
V1_FULL = V1 | {"the memory/b/memory.limit_in_bytes": 900, "the memory/b/memory.usage_in_bytes": 900}
V2_FULL = NAMESPACE | {"v2/memory.max": 900, "v2/memory.current": 900}


def limits_of(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{text}\n".replace("HERE", str(folder)))
    return Limits(folder)


@pytest.mark.parametrize(
    ("affinity", "files", "size"),
    [
        (64, {}, 4),
        (1, {}, 0),
        (2, V2 | {"v2/a/b/cpu.max": "800000 100000"}, 2),
        (64, V2 | {"v2/a/b/cpu.max": "max 100000", "v2/a/cpu.max": "150000 50000"}, 3),
        (64, NAMESPACE | {"v2/cpu.max": "150000 100000"}, 0),
        (64, NAMESPACE | {"v2/cpu.max": "50000 100000"}, 0),
        (64, NAMESPACE | {"v2/cpu.max": "1 0"}, 4),
        (64, V1 | {"cpu/cpu.cfs_quota_us": 200000, "cpu/cpu.cfs_period_us": 100000}, 2),
        (64, V1 | {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100000}, 4),
    ],
)
def test_the_default_size_follows_the_affinity_and_the_smallest_quota(tmp_path, monkeypatch, affinity, files, size):
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(affinity)))
    assert ProcessPool(lambda: None, limits_of(tmp_path, files)).size == size


@pytest.mark.parametrize(
    ("files", "free"),
    [
        ({"self/cgroup": "?", "self/mountinfo": "? - cgroup"}, inf),
        (V2 | {"v2/a/b/memory.max": "max", "meminfo": "MemFree: 1 kB\nMemAvailable:   2 kB"}, 2048),
        ({"meminfo": "MemAvailable: 9 kB", "self/status": "VmHWM:\t 10 kB\nVmRSS:\t 2 kB"}, 1024),
        (V2 | {"v2/a/b/memory.max": 900, "v2/a/b/memory.high": 500, "v2/a/b/memory.current": 100}, 400),
        (V2 | {"v2/a/b/memory.max": 500, "v2/a/memory.max": 900, "v2/a/memory.current": 800}, 100),
        (V2_FULL | {"v2/memory.stat": "file 700\nshmem 400\nactive_file 100\ninactive_file 200"}, 300),
        (V1_FULL | {"the memory/b/memory.stat": "inactive_file 1\ntotal_inactive_file 200"}, 200),
        (V1_UNLIMITED | {"the memory/memory.stat": "hierarchical_memory_limit 700"}, 700),
    ],
)
def test_the_free_memory_is_that_of_the_tightest_limit(tmp_path, files, free):
    assert limits_of(tmp_path, files).read_room().spare_bytes == free - RESERVED_BYTES


@pytest.mark.parametrize(
    "files",
    [
        V2 | {"v2/a/b/pids.max": "max", "v2/a/pids.max": 100, "v2/a/pids.current": 30},
        V1 | {"pids/pids.max": 100, "pids/pids.current": 30},
    ],
)
def test_the_limit_of_tasks_leaves_threads_for_the_bus(tmp_path, files):
    room = limits_of(tmp_path, files).read_room()
    assert room == Room(spare_tasks=70 - RESERVED_TASKS)
    assert not room.find_lack(1)
    assert room.find_lack(2)
