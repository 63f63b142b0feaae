"""The result of verifying a volume's copy on the new node, before a volume move deletes the source."""

from swarmpy.model.base import Model


class CopyCheck(Model, frozen=True):
    """The result of comparing the copy of a volume that is being moved with the original.

    Attributes:
        checkpoint: the new node's Unix time before the check. The next check reads only files changed since.
        mismatches: how many files differ in content.
        first_mismatch: the path of one of them, within the volume.
    """

    checkpoint: float = 0.0
    mismatches: int = 0
    first_mismatch: str = ""
