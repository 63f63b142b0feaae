"""The changes to a node's row when several machines have its identity, and the lookups that go with them.

A machine is known by its boot id. With the boots A and B, in the order in which the managers hear them:

    A, B         a reboot, a new address or a restored disk: B is the node
    A, B, A      A is the node again. B is only suspected, since A may be a restored snapshot of the machine's memory
    A, B, A, B   clones, since each was heard after the other: A is the node, and B is refused
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.errors import invalid, not_found, precondition
from swarmpy.model.cluster.node import CloneState, Node, NodeClone

MAX_FORMER_BOOTS: Final = 4
MAX_CLONES: Final = 32


def find_clone(node: Node, machine_id: str) -> NodeClone | None:
    return next((clone for clone in node.clones if clone.id == machine_id), None)


def is_refused(node: Node, machine_id: str) -> bool:
    return (clone := find_clone(node, machine_id)) is not None and clone.state is not CloneState.KEPT


def is_known_clone(node: Node, machine_id: str) -> bool:
    """Return whether a machine is refused, and has been heard since it was suspected."""
    return any(clone.id == machine_id for clone in _known_clones(node))


def undecided_clones(node: Node) -> list[NodeClone]:
    return [clone for clone in node.clones if clone.state is CloneState.UNDECIDED]


def machine_ref(node: Node, machine_id: str, addr: str) -> str:
    """Return how to refer to one of a node's machines in a command: by its address, unless another has that too."""
    addresses = [addr for _, addr in _machines(node)]
    return addr if addr and addresses.count(addr) == 1 else machine_id


def former_boots(node: Node, boot_id: str) -> tuple[str, ...]:
    """Return the earlier boots of a node that now reports `boot_id`, newest first."""
    boots = dict.fromkeys((node.boot_id, *node.former_boot_ids))
    return tuple(boot for boot in boots if boot not in ("", boot_id))[:MAX_FORMER_BOOTS]


def with_clone(node: Node, clone: NodeClone) -> Node:
    """Return the node with a refused machine. A full list gives up an entry that is no issue, if it has one."""
    others = [other for other in node.clones if other.id != clone.id]
    if len(others) >= MAX_CLONES:
        if not (decided := [other for other in others if other.state is not CloneState.UNDECIDED]):
            return node
        others.remove(decided[0])
    return replace(node, clones=(*others, clone))


def without_current_machine(node: Node, state: CloneState, now: float) -> Node:
    """Return the node with the machine that has been serving as it among the refused ones."""
    refused = with_clone(node, NodeClone(node.boot_id, node.addr, now, state)) if node.boot_id else node
    return replace(refused, boot_id="", former_boot_ids=())


def keep_machine(node: Node, ref: str, now: float) -> Node:
    """Return the node after an admin has chosen one of its machines, by address or id, and rejected the others.

    Raises:
        SwarmError: NOT_FOUND or INVALID_ARGUMENT unless `ref` names one machine; FAILED_PRECONDITION if the node has no
            clone, or the choice would replace a Raft member.
    """
    if all(clone.state is CloneState.SUSPECTED for clone in node.clones):
        raise precondition(f"node {node.name} has no clone, so there is no machine to choose")
    machines = _machines(node)
    choices = ", ".join(machine_ref(node, *machine) for machine in machines)
    chosen = [machine[0] for machine in machines if ref in machine]
    if not chosen:
        raise not_found(f"node {node.name} has no machine {ref}: use one of {choices}")
    if len(chosen) > 1:
        raise invalid(f"node {node.name} has several machines at {ref}: use one of {choices}")
    is_switch = chosen[0] != node.boot_id
    if is_switch and node.manager is not None:
        raise precondition(
            f"node {node.name} is a manager, and the machine at {ref} has an outdated copy of its log: run `swarmpy "
            f"node demote {node.name}` first. If it is the only manager, shut down the machine at {node.addr}, and run "
            "`swarmpy swarm init --force-new-cluster` on the other"
        )
    kept_id = chosen[0] if is_switch else ""
    clones = tuple(
        replace(clone, state=CloneState.KEPT if clone.id == kept_id else CloneState.REJECTED)
        for clone in _known_clones(node)
    )
    node = replace(node, clones=(*(clone for clone in node.clones if clone.state is CloneState.SUSPECTED), *clones))
    return without_current_machine(node, CloneState.REJECTED, now) if is_switch else node


def _machines(node: Node) -> list[tuple[str, str]]:
    """Return the id and the address of each machine that an admin can choose."""
    refused = [(clone.id, clone.addr) for clone in _known_clones(node)]
    return [(node.boot_id, node.addr), *refused] if node.boot_id else refused


def _known_clones(node: Node) -> list[NodeClone]:
    return [clone for clone in node.clones if clone.state in (CloneState.UNDECIDED, CloneState.REJECTED)]
