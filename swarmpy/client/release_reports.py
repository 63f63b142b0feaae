"""Public names kept for compatibility; see `swarmpy.client.rollout_reports`."""

from swarmpy.client.rollout_reports import hook_output, rollback_message, rollout_lines
from swarmpy.model.rollout_progress import awaits_verdict

__all__ = ["awaits_verdict", "hook_output", "release_lines", "rollback_message"]

release_lines = rollout_lines
