"""The stamp that gives a backup its position in a repository. `backup_order.py` has the rules."""

from swarmpy.model.base import Model


class BackupStamp(Model, frozen=True):
    """The position of a backup among the others, which does not depend on any clock's date.

    A volume's status holds the stamp that was given out last, and each backup has its own in a tag.

    Attributes:
        history: a random id, which the swarm chooses again whenever its state is booted or restored. In a status it is
            empty until the swarm has read the repository since then.
        parent: the history of the last backup that the swarm knew of when this history began.
        owner: the `identity` of the swarm.
        base: the highest number that was in use when this history began.
        number: counts the attempts to make a backup.
        after: the date of the newest earlier backup without a stamp, as a Unix time.
        elapsed_s: how long the swarm has run since the repository's first stamp, by a monotonic clock.
    """

    history: str = ""
    parent: str = ""
    owner: str = ""
    base: int = 0
    number: int = 0
    after: float = 0.0
    elapsed_s: float = 0.0
