"""Shared test configuration: plugins, environment variables and Hypothesis profiles."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import importlib
import os
import signal
import sys
import tempfile
from collections.abc import Callable, Generator, Mapping
from pathlib import Path
from typing import Any, Final

import pytest
import structlog
from hypothesis import HealthCheck, is_hypothesis_test, settings

from scripts.cluster.fork_server import import_project
from scripts.cluster.forks import shared_server
from scripts.cluster.sandbox import isolated_run
from tests.support.clock import IdleAwareLoop
from tests.support.needs_plugin import NeedsPlugin
from tests.support.parts_plugin import PartsPlugin, add_part_option, is_in_other_part

ROOT: Final = Path(__file__).parent.parent

# Properties that gain coverage from more examples raise this limit (tests/support/sampling.py).
settings.register_profile(
    "default", deadline=None, max_examples=25, suppress_health_check=[HealthCheck.too_slow], derandomize=True
)
settings.register_profile("soak", deadline=None, max_examples=2000, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "default"))

# These would send the tests' commands to the developer's own cluster.
for _variable in ("SWARMPY_HOST", "SWARMPY_CONTEXT"):
    os.environ.pop(_variable, None)

MAX_REPORTED_LOGS = 5
REPORTED_LOG_LINES = 40

# Most nodes need no containerd. Tests that run containers enable it (tests/support/container_node.py).
os.environ.setdefault("SWARMPY_CONTAINERD", "off")

# Imports dominate a node's start-up time, so nodes start from the fork server unless a test opts out.
os.environ.setdefault("SWARMPY_PRELOADED", "1")

# If rich is installed, structlog renders tracebacks with all local variables, which is not useful here.
structlog.configure(
    processors=[
        *structlog.get_config()["processors"][:-1],
        structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback),
    ]
)

# Many images set this variable, which would make every process in every test recompile the project.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# A script's background jobs ignore SIGINT. The programs that tests interrupt would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    add_part_option(parser)


def pytest_configure(config: pytest.Config) -> None:
    """Run the tests in one sandbox that is cleaned up afterwards. pytest's own directories are kept for debugging."""
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", tempfile.gettempdir())
    trust_checkout()
    stack = contextlib.ExitStack()
    config.add_cleanup(stack.close)
    stack.enter_context(isolated_run(in_memory=not os.environ.get("SWARMPY_ON_DISK")))
    programs = Path(tempfile.mkdtemp(prefix="path-"))
    programs.chmod(0o755)  # for tasks that run as other users
    config.pluginmanager.register(NeedsPlugin(programs))
    config.pluginmanager.register(PartsPlugin(config))
    if config.getoption("dist", "no") != "no":
        stack.enter_context(shared_server())


def pytest_asyncio_loop_factories() -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Run coroutine tests on a loop that supports `settle()`."""
    return {"asyncio": IdleAwareLoop}


def trust_checkout() -> None:
    """Let git read this checkout even if another user owns it, as with `sudo make test` or a mounted clone."""
    count = int(os.environ.get("GIT_CONFIG_COUNT") or 0)
    os.environ[f"GIT_CONFIG_KEY_{count}"] = "safe.directory"
    os.environ[f"GIT_CONFIG_VALUE_{count}"] = str(ROOT.resolve())
    os.environ["GIT_CONFIG_COUNT"] = str(count + 1)


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Freeze the objects created during collection, so that the garbage collector does not keep rescanning them."""
    gc.disable()
    try:
        if session.config.args_source is pytest.Config.ArgsSource.TESTPATHS and hasattr(session.config, "workerinput"):
            import_share(session.config, session.config.workerinput)
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)  # the default of 700 spends 3 % of the unit tests' time in collections
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Pause garbage collection while pytest parses the source of a failure, to work around CPython's gh-106905.

    Collecting a failed asyncio task logs its traceback, which calls `ast.parse` inside pytest's own `ast.parse`.
    Before Python 3.11.8 that raises SystemError and aborts the whole run.
    """
    if sys.version_info >= (3, 11, 8) or not gc.isenabled():
        return (yield)
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """Add the end of each running node's log to a failure. A process that has crashed shows nowhere else."""
    try:
        return (yield)
    except Exception:
        for path in sorted(Path(tempfile.gettempdir()).glob("swarmpy-*/*.log"))[:MAX_REPORTED_LOGS]:
            with contextlib.suppress(FileNotFoundError):
                lines = path.read_text(errors="replace").splitlines()
                item.add_report_section("call", path.name, "\n".join(lines[-REPORTED_LOG_LINES:]))
        raise


def import_share(config: pytest.Config, worker: dict[str, Any]) -> None:
    """Import this xdist worker's share of the test modules, so that a fresh clone is compiled only once."""
    modules = sorted(path for path in Path(__file__).parent.rglob("test_*.py") if not is_in_other_part(path, config))
    for path in modules[int(worker["workerid"].removeprefix("gw")) :: worker["workercount"]]:
        # Import errors are reported during collection.
        with contextlib.suppress(Exception, pytest.skip.Exception):
            importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Load the whole project for Hypothesis, which draws examples from the constants of loaded modules.

    A property then gets the same examples whichever tests ran before it.
    """
    if any(isinstance(item, pytest.Function) and is_hypothesis_test(item.obj) for item in items):
        import_project()
