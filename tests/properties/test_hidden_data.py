"""No sequence of edits to a stack file separates a replica from its data, unless the user removes the service."""

import asyncio
import contextlib
import io
import os
import shlex
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from swarmpy.cli.main import run
from swarmpy.cli.session import Session
from tests.support.builders import commit_all
from tests.support.projects import write_files
from tests.support.users import access_api
from tests.unit.swarmpy.cli.stack.test_project_volumes import VOLUMES, SafeShop, printed_edit

LASTING = ("one:/d", "two:/d", "ROOT/data:/d", "ROOT/data/inner:/d", "ROOT/other:/d")
ENTRIES = (*LASTING, "/srv/empty:/d", "bare:/d", "ROOT/src:/d", "{type: tmpfs, target: /d}")
CHOICES = {"service": ("db", "store"), "entry": ENTRIES, "replicas": (0, 1, 2), "directory": (".", "deploy")}
EDITS = st.fixed_dictionaries({}, optional={key: st.sampled_from(values) for key, values in CHOICES.items()})


@dataclass(frozen=True)
class StackFile:
    entry: str
    service: str = "db"
    replicas: int = 1
    directory: str = "."
    declarations: str = VOLUMES

    async def deploy(self, shop):
        """Return the error, or an empty string."""
        entry, name = (
            self.entry.replace("ROOT", "." if self.directory == "." else ".."),
            f"{self.directory}/compose.yaml",
        )
        keys = f"    image: db\n    deploy: {{replicas: {self.replicas}}}\n    volumes:\n      - {entry}\n"
        write_files(shop.root, {name: f"services:\n  {self.service}:\n{keys}{self.declarations}"})
        out = io.StringIO()
        session = Session(out=out, err=out, environ={"PATH": os.environ["PATH"]}, state_dir=shop.api.state_dir)
        words = shlex.split(f"stack deploy -d --prune --resolve-image never -c {name} shop")
        return out.getvalue() if await asyncio.to_thread(run, words, session) else ""


async def apply_edits(root, file, edits):
    async with access_api() as api:
        shop = await SafeShop(api, root).set_up()
        assert not await file.deploy(shop)
        await shop.store_data()
        data = shop.mounts("shop_db")
        for edit in edits:
            file = replace(file, **edit)
            if error := await file.deploy(shop):
                entry, declarations = printed_edit(error)
                assert not await replace(file, entry=entry, declarations=declarations).deploy(shop)
            assert shop.mounts(f"shop_{file.service}") == data
            await shop.store_data()
        await shop.run(f"service rm shop_{file.service}")
        assert not await StackFile("new:/d", file.service, declarations="volumes: {new: }").deploy(shop)


@pytest.mark.slow
@settings(max_examples=20, deadline=None, phases=[Phase.generate])  # shrinking would take minutes
@given(st.sampled_from((*LASTING, "/srv/db:/d", "full:/d")), st.lists(EDITS, min_size=2, max_size=6))
def test_a_replica_keeps_its_data_or_the_edit_is_refused_with_one_that_works(entry, edits):
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        root = write_files(Path(directory), {"src/app.py": "code"})
        commit_all(root)
        asyncio.run(apply_edits(root, StackFile(entry), edits))
