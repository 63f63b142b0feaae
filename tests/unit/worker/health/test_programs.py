"""The search for a check's missing program, with the machine's own shell in place of a container's."""

import asyncio
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.workload.check_context import CheckContext
from swarmpy.worker.health.check_runner import CheckRunner
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import ProbeResult, not_run_result
from swarmpy.worker.health.programs import find_alternatives, lookup_command

CONTEXT = CheckContext()


class FailingTask:
    """Its check fails without any output. Every other command really runs."""

    def __init__(self, *argv, context=CONTEXT):
        self.check, self.result, self.lookups = (
            HealthCheckConfig(HealthCheckKind.COMMAND, argv),
            ProbeResult(False, code=1),
            0,
        )
        self.runner = CheckRunner(self.check, self._probe, lambda: context)

    async def _probe(self, check):
        if check == self.check:
            return self.result
        self.lookups += 1
        done = await asyncio.to_thread(subprocess.run, check.argv, capture_output=True, text=True, check=False)
        return ProbeResult(not done.returncode, done.stdout, code=done.returncode)

    async def missing(self):
        return (await self.runner.run()).missing_program


@pytest.mark.parametrize(
    "line",
    [
        "absent -f http://localhost/",
        "absent -f 'http://localhost/?a=1&b=2' || exit 1",
        "absent -s localhost >/dev/null 2>&1 || kill 1",
        "absent -s localhost | grep -q 'ok|fine' || (echo down; exit 1)",
        "cat /etc/passwd && absent",
        "absent || absent2 || exit 1",
        'PASSWORD=\'a b\' exec "absent" -p "$PASSWORD"',
        "cd /tmp && timeout 5 absent",
        "sh -c 'absent || exit 1'",
        "if absent localhost; then exit 0; else exit 1; fi",
        "code=$(absent -w '%{http_code}' localhost); test $code = 200",
        "[ \"$(absent -w '%{http_code}' localhost)\" = 200 ]",
        "set -e\nabsent localhost\n",
    ],
)
async def test_a_missing_program_is_found(line):
    assert await FailingTask("/bin/sh", "-c", line).missing() == "absent"


@pytest.mark.parametrize(
    "line",
    [
        "cat /absent || exit 1",
        "echo 'absent: not found'; exit 127",
        "absent || cat /absent",
        "cat /absent || absent",
        "absent; cat /absent",
        "cat > absent",
        "cat $(echo a) absent",
        "grep 'a|absent' x | grep \"b;absent\" | grep a\\|absent | sed '$(absent)'",
        'test "$(cat x | grep "a|absent|b")" = a',
        "test $((absent + 1)) = 2",
        "PATH=/opt/bin absent",
        ". /venv/bin/activate && absent",
        "cd /app && ./absent",
        "absent() { cat x; }; absent",
        "[[ $a =~ (b|absent) ]]",
        "$PROGRAM localhost",
        "test -e x # || absent",
        "umask 0 && absent 'unterminated",
    ],
)
async def test_a_check_that_may_have_run_is_an_ordinary_failure(line):
    assert await FailingTask("/bin/sh", "-c", line).missing() == ""


async def test_a_file_that_is_not_executable_cannot_run_either():
    assert await FailingTask("/bin/sh", "-c", "/etc/passwd || exit 1").missing() == "/etc/passwd"


async def test_a_program_behind_timeout_is_found_without_a_shell_line():
    assert await FailingTask("timeout", "5", "absent").missing() == "absent"


@pytest.mark.parametrize(("program", "missing"), [("absent", "absent"), ("cat", "")])
async def test_the_program_of_a_command_that_did_not_start_is_looked_up(program, missing):
    task = FailingTask(program)
    task.result = not_run_result("no more processes", is_nodes_fault=False)
    assert await task.missing() == missing


async def test_existing_programs_are_looked_up_once_for_each_streak_of_failures():
    task = FailingTask("/bin/sh", "-c", "cat /absent")
    for passed in (True, False, False, False, True, False):
        task.result = ProbeResult(passed, code=int(not passed))
        await task.runner.run()
    assert task.lookups == 2


async def test_a_standalone_containers_result_stays_as_in_docker():
    task = FailingTask("/bin/sh", "-c", "absent", context=None)
    assert (await task.runner.run(), task.lookups) == (task.result, 0)


@given(st.lists(st.sampled_from([*"'\"\\$()|&;<>`# \n\r\0=a", "sh -c ", "timeout 1 "])).map("".join))
def test_any_line_is_accepted_and_its_words_are_only_arguments_of_the_lookup(line):
    argv = ("/bin/sh", "-c", line)
    command = lookup_command(argv, find_alternatives(argv))
    assert command[:4] in ((), lookup_command(argv, [["a"]])[:4])
