"""`swarmpy swarm status`: Raft status as seen by the local manager."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from swarmpy.cli.output.formats import show_list, show_objects
from swarmpy.cli.session import Session
from swarmpy.util import units

if TYPE_CHECKING:
    from swarmpy.client import Client, Consensus, ConsensusMember

COLUMNS: Final = {
    "MEMBER": "Member",
    "HOSTNAME": "Hostname",
    "ADDRESS": "Addr",
    "PART": "Part",
    "STATE": "State",
    "MATCH": "Match",
    "LAG": "Lag",
    "LAST CONTACT": "LastContact",
}


@click.command()
@click.option(
    "--format",
    "format_",
    default="",
    metavar="FORMAT",
    help="Output format: `json`, or a Go template such as '{{.LeaderAddr}}'.",
)
@click.pass_obj
def status(session: Session, format_: str) -> None:
    """Show the Raft status: term, leader, log, and each member's replication progress.

    The local manager responds on its own, so this also works without a quorum.
    """

    async def work(client: Client) -> Consensus:
        return await client.cluster.consensus()

    found = session.run(work)
    if format_:
        show_objects(session, [_document(found)], format_=format_)
        return
    for name, value in _summary_fields(found):
        session.echo(f"{name + ':':<17}{value}")
    session.echo()
    show_list(session, COLUMNS, [_row(member) for member in found.members], format_="table", quiet=False)


def _summary_fields(found: Consensus) -> list[tuple[str, str]]:
    leader = next((m for m in found.members if m.member_id == found.leader_id), None)
    leader_text = (
        f"{leader.hostname or leader.node_id} ({found.leader_addr})" if leader is not None else found.leader_addr
    )
    lines = [
        ("Member", f"{found.member_id} ({found.role})"),
        ("Term", str(found.term)),
        ("Leader", leader_text or "none"),
        ("Commit index", str(found.commit_index)),
        ("Applied index", str(found.applied_index)),
        ("Log", f"entries {found.first_index} to {found.last_index}, {units.human_bytes(found.log_bytes)}"),
        ("Snapshot", f"at entry {found.snapshot_index}" if found.snapshot_index else "none yet"),
        ("Feature level", str(found.feature_level)),
    ]
    if found.upgrade:
        lines.append(("Upgrade", found.upgrade))
    if found.reboots:
        lines.append(("Reboots", found.reboots))
    if found.log_full:
        lines.append(("Writes refused", found.log_full))
    if found.snapshot_problem:
        lines.append(("Snapshot failed", found.snapshot_problem))
    if found.failing_loops:
        lines.append(("Failing loops", f"{found.failing_loops}; see `swarmpy alert issues`"))
    if found.problem:
        lines.append(("Problem", found.problem))
    return lines


def _row(member: ConsensusMember) -> dict[str, Any]:
    role = "leader" if member.leader else "voter" if member.voter else "learner"
    known = bool(member.state)
    return {
        "Member": member.member_id,
        "Hostname": member.hostname,
        "Addr": member.addr,
        "Part": role,
        "State": ("active" if member.active else "silent") if known else "",
        "Match": member.match if known else "",
        "Lag": member.lag if known else "",
        "LastContact": "" if member.last_contact_s is None else f"{member.last_contact_s:.1f} s ago",
    }


def _document(found: Consensus) -> dict[str, Any]:
    document = {
        _to_pascal_case(name): value for name, value in msgspec.structs.asdict(found).items() if name != "members"
    }
    members = [{_to_pascal_case(k): v for k, v in msgspec.structs.asdict(member).items()} for member in found.members]
    return {**document, "Members": members}


def _to_pascal_case(name: str) -> str:
    return "".join(role.title() for role in name.split("_")).replace("Id", "ID")
