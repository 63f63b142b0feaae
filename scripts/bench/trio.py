"""Three Raft members with stores, configured like managers: one in this process and two in subprocesses."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import random
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import grpc.aio

from scripts.bench.machine import make_state_machine
from swarmpy.manager.api.authorization import peer_name
from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.raft.config import RaftCoreConfig
from swarmpy.manager.raft.driver import RaftThread, RaftThreadConfig
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import AesGcmCipher
from swarmpy.manager.raft.log.disk import OsDisk
from swarmpy.manager.raft.log.key_file import key_file_path, load_or_create_key
from swarmpy.manager.raft.node import RaftNodeConfig
from swarmpy.manager.raft.transport.outbound import TransportConfig
from swarmpy.manager.raft.transport.servicer import RaftServicer
from swarmpy.manager.raft.types import ConfState, LogMetadata
from swarmpy.manager.store.store import Store
from swarmpy.model.states import NodeRole
from swarmpy.rpc.dial import SERVER
from swarmpy.rpc.server import AuthAndErrorInterceptor
from swarmpy.rpc.tls import live_server_credentials
from swarmpy.security import identity as identities
from swarmpy.security.identity import Identity
from swarmpy.security.names import CertificateSubject
from swarmpy.security.x509 import issue, new_csr_pem, new_key_pem, new_root
from swarmpy.util import log as logging
from swarmpy.util.clock import SystemClock

CLUSTER: Final = "bench"
VOTERS: Final = (1, 2, 3)
LEADER: Final = 1
DAY_S: Final = 86_400.0
FOLLOWER_CONFIG: Final = RaftThreadConfig(node=RaftNodeConfig(core=RaftCoreConfig(election_ticks=40)))
"""A longer election timeout, so that these members stay followers."""


def read_address(root: Path, member_id: int) -> str:
    return (root / f"{member_id}.addr").read_text()


def prepare(root: Path) -> None:
    """Write certificates, addresses and empty logs of three voters below `root`."""
    now_s = SystemClock().now()
    authority = new_root(CLUSTER, now_s=now_s)
    for member_id in VOTERS:
        key = new_key_pem()
        name = CertificateSubject(CLUSTER, f"node{member_id}", NodeRole.MANAGER)
        certificate = issue(authority, new_csr_pem(key), name, now_s=now_s, lifetime_s=DAY_S)
        here = root / str(member_id)
        here.mkdir()
        identities.save(here, Identity(CLUSTER, name.node_id, NodeRole.MANAGER, key, certificate, authority.cert_pem))
        sealer = make_sealer(here / "raft")
        metadata, conf = LogMetadata(CLUSTER, member_id), ConfState(voters=VOTERS)
        storage.create(OsDisk(), here / "raft", metadata, conf, salt=member_id, sealer=sealer)
        with socket.create_server(("127.0.0.1", 0)) as free:
            (root / f"{member_id}.addr").write_text(f"127.0.0.1:{free.getsockname()[1]}")


def make_sealer(directory: Path) -> AesGcmCipher:
    """Return the sealer that encrypts the log in `directory` as on a manager, creating its key if needed."""
    path = key_file_path(directory)
    return AesGcmCipher((load_or_create_key(path, os.urandom),), os.urandom, path)


@asynccontextmanager
async def run_member(root: Path, member_id: int, config: RaftThreadConfig) -> AsyncIterator[tuple[Store, RaftThread]]:
    """Run one member like a manager. For `LEADER`, wait until it has been elected."""
    logging.configure(f"member {member_id}", level="error")
    here, leading = root / str(member_id), asyncio.Event()
    identity = identities.load(here)
    assert identity is not None, "prepare() was called"

    machine = make_state_machine(lambda: store, leading)
    network, metadata = TransportConfig(lambda: identity), LogMetadata(CLUSTER, member_id)
    raft = RaftThread(
        here / "raft",
        metadata,
        machine,
        config=config,
        network=network,
        rng=random.Random(),
        sealer=make_sealer(here / "raft"),
    )
    store = Store(raft)
    await raft.start()
    server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(),), options=SERVER)
    try:
        RaftServicer(raft.inbound, peer_name).add_to(server)
        server.add_secure_port(read_address(root, member_id), live_server_credentials(lambda: identity))
        await server.start()
        raft.set_peers({n: RaftPeer(f"node{n}", read_address(root, n)) for n in VOTERS if n != member_id})
        async with asyncio.TaskGroup() as group:
            running = group.create_task(store.run())
            if member_id == LEADER:
                await leading.wait()
            yield store, raft
            running.cancel()
    finally:
        await server.stop(None)
        await raft.stop()


@contextlib.contextmanager
def run_followers(root: Path) -> Iterator[list[int]]:
    """Run the followers in subprocesses, and yield their pids."""
    started: list[subprocess.Popen[bytes]] = []
    try:
        for member_id in VOTERS:
            if member_id != LEADER:
                command = [sys.executable, "-m", "scripts.bench.trio", str(root), str(member_id)]
                started.append(subprocess.Popen(command, stdin=subprocess.PIPE))
        yield [process.pid for process in started]
    finally:
        for process in started:
            assert process.stdin is not None, "it is a pipe"
            process.stdin.close()  # the signal to exit
            process.wait()


@asynccontextmanager
async def run_three_members(root: Path) -> AsyncIterator[tuple[Store, RaftThread, list[int]]]:
    """Run all three; yields the leader's store and log, and the pids of the others."""
    prepare(root)
    with run_followers(root) as pids:
        async with run_member(root, LEADER, RaftThreadConfig()) as (store, raft):
            yield store, raft, pids


async def _follow(root: Path, member_id: int) -> None:
    async with run_member(root, member_id, FOLLOWER_CONFIG):
        await asyncio.to_thread(sys.stdin.read)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("root", type=Path)
    parser.add_argument("member", type=int)
    args = parser.parse_args()
    asyncio.run(_follow(args.root, args.member))
    return 0


if __name__ == "__main__":
    sys.exit(main())
