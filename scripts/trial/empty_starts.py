"""Recognition of the tasks that started on an empty volume, by what their programs log. Pure.

The logs are independent of the swarm's records of where the data is, and the trial tests those records.
"""

from __future__ import annotations

import re
from typing import Final

MESSAGES: Final = {
    "shop_db": "The files belonging to this database system will be owned",
    "shop_redis": "Creating AOF base file",
    "pg_db": "no member has a database",
}
"""What each service with a volume logs when it finds no data. Of the cluster, only one member does."""


def find_empty_starts(service: str, log: str) -> set[str]:
    """Return the names of the tasks, such as `shop_db.1.ID`, that found no data, given the output of `service logs`."""
    return set(re.findall(rf"^({service}\.\d+\.\w+)@.*{re.escape(MESSAGES[service])}", log, re.MULTILINE))
