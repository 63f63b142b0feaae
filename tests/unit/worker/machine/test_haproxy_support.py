"""Only an HAProxy that can load the configuration makes a node serve routes."""

import pytest

from swarmpy.worker.machine.haproxy_support import find_defect, haproxy_problem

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
        ("", "does not report its version with -vv"),
    ],
)
def test_version_and_features(output, defect):
    assert find_defect(output) == defect


def test_a_program_that_cannot_be_run_is_a_problem_with_a_fix(tmp_path):
    problem = haproxy_problem(str(tmp_path / "haproxy"))
    assert "cannot be run" in problem
    assert "install HAProxy 2.6 or later" in problem
