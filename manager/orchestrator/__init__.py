"""The orchestrator: reconciles services into tasks, restarts tasks and performs rolling updates.

It creates tasks, writes their desired state and restart fields and `Service.update_status`, and deletes task and
service version rows. It reads services, versions, nodes and the task status that workers report. Decisions are pure
(`modes`, `restart`, `slot`, `updater`, `history`, `violations`); `loop`, `enforcer` and `reaper` carry them out.

A `SlotId` identifies one replica: a slot number or, for a global service, a node, plus the run number for a job. This
package calls all of them slots. A task is *wanted* while it is meant to run and has not stopped.
"""
