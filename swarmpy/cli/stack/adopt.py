"""The prompts and the messages of `swarmpy stack deploy --adopt`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.cli.confirmation import confirm
from swarmpy.deploy.adopt_compose.runner import AdoptionRunner
from swarmpy.deploy.adopt_compose.start import FirstStep
from swarmpy.deploy.entry import run_deploy

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.cli.session import Session
    from swarmpy.deploy.request import DeployRequest


def adopt_stack(session: Session, board: StatusBoard, request: DeployRequest) -> int:
    """Take over a project that Docker Compose runs, after planning and confirmation, and return the exit status.

    The caller must not have started `board` yet.
    """
    command = AdoptionRunner(board, request)
    start = session.run(command.prepare)
    if request.migration.prepare:
        if start is not FirstStep.DONE:
            session.echo(command.describe())
            with board:
                board.session.run(command.rehearse)
        session.echo(f"Stack {request.name} is {'already' if start is FirstStep.DONE else 'ready to be'} adopted.")
        return 0
    if start is FirstStep.DONE:
        session.warn(f"Note: stack {request.name} has been adopted, so this is an ordinary deploy")
        with board:
            board.session.run(lambda client: run_deploy(board, client, request))
        return 0
    if not confirm(session, command.describe(), yes=request.migration.yes):
        session.echo("Nothing was changed.")
        return 1
    with board, session.if_interrupted(f"To finish the adoption, run `{command.repeat}`."):
        board.session.run(command.run)
    return 0
