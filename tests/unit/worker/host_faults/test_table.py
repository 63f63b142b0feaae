"""The table of the host's programs."""

import pytest

from swarmpy.daemon.node_file import NodeConfigFile
from swarmpy.worker.containerd.oci_runtimes import OciRuntimes
from swarmpy.worker.host_faults.table import find_haproxy_defect, node_programs

FEATURES = "Feature list : -51DEGREES +LUA +OPENSSL -OPENSSL_AWSLC +PCRE2\n"


@pytest.mark.parametrize(
    ("output", "defect"),
    [
        (f"HAProxy version 2.6.12-1+deb12u4 2026/10/17\n{FEATURES}", ""),
        (f"HAProxy version 3.0.11\n{FEATURES}", ""),
        (f"HAProxy version 2.10-dev1\n{FEATURES}", ""),
        (f"HAProxy version 2.4.24-0ubuntu0.22.04.1\n{FEATURES}", "is version 2.4"),
        ("HA-Proxy version 1.8.27 2020/11/06\n", "is version 1.8"),
        (f"HAProxy version 2.8.5\n{FEATURES.replace('+LUA', '-LUA')}", "was built without Lua"),
        (f"HAProxy version 2.8.5\n{FEATURES.replace('+PCRE2', '-PCRE2 +PCRE2_JIT')}", "was built without PCRE"),
        ("", "does not report its version with -vv"),
    ],
)
def test_version_and_features(output, defect):
    assert find_haproxy_defect(output) == defect


def test_each_runtime_binary_is_checked_once_for_all_its_names():
    file = NodeConfigFile(runtime="crun", runtimes={"fast": "crun", "kata": "io.containerd.kata.v2"})
    programs = node_programs(OciRuntimes(file, lambda name: None).binaries, has_own_containerd=True)
    runtimes = {program.name: program.uses for program in programs if program.uses[0].startswith("runtime:")}
    assert runtimes == {"crun": ("runtime:crun", "runtime:fast"), "runc": ("runtime:", "runtime:runc")}


def test_another_containerd_may_find_its_programs_elsewhere():
    programs = node_programs({"": "runc", "fast": "crun"}, has_own_containerd=False)
    assert {program.name for program in programs if program.is_required} == {"tini", "crun"}
    assert {program.name for program in programs if program.is_external} == {"containerd-shim-runc-v2", "runc"}
