"""Reasons and validation problems across a real gRPC connection, and from releases that send neither."""

from __future__ import annotations

import grpc
import pytest

from swarmpy.engine_api.errors import translate_error
from swarmpy.errors import Code, InvalidSpecError, Problem, SwarmError, invalid, precondition
from swarmpy.reasons import Reason
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.rpc.status import CODE_KEY, PROBLEMS_KEY, REASON_KEY, status_to_error, to_error


async def received(error: SwarmError) -> SwarmError:
    """Raise `error` in a server and return the error that its client gets."""

    async def fail(request, context):
        raise error

    handler = grpc.method_handlers_generic_handler("Test", {"Fail": grpc.unary_unary_rpc_method_handler(fail)})
    server = grpc.aio.server(handlers=[handler], interceptors=[AuthAndErrorInterceptor()])
    port = server.add_insecure_port("127.0.0.1:0")
    # Above its soft limit of 8 KiB, gRPC rejects metadata only at random.
    options = [("grpc.enable_http_proxy", 0), ("grpc.absolute_max_metadata_size", 8192)]
    async with serving(server, 0), grpc.aio.insecure_channel(f"127.0.0.1:{port}", options) as channel:
        with pytest.raises(grpc.RpcError) as failure:
            await channel.unary_unary("/Test/Fail")(b"", timeout=10)
    return to_error(failure.value)


async def test_reason_decides_the_http_status_whatever_the_message():
    error = await received(precondition("reworded", Reason.SWARM_LOCKED))
    assert (error.reason, error.message, translate_error(error).status) == (Reason.SWARM_LOCKED, "reworded", 503)


async def test_message_of_a_current_node_is_not_inspected():
    error = await received(precondition('volume "not a swarm manager" is in use'))
    assert (error.reason, translate_error(error).status) == (Reason.NONE, 409)
    assert not isinstance(await received(invalid("name: looks like a field")), InvalidSpecError)


async def test_problems_arrive_as_data():
    sent = InvalidSpecError([Problem("labels['a; b: ü\x7f']", "too long; name: x"), Problem("", "100% wrong\n")])
    error = await received(sent)
    assert (error.problems, error.message) == (sent.problems, sent.message)


@pytest.mark.parametrize("text", ["x" * 40, "ü" * 40, "%" * 40])
async def test_too_many_problems_are_counted_instead_of_sent(text):
    problems = [Problem(f"task.container.env[{index}]", text) for index in range(1000)]
    *first, last = (await received(InvalidSpecError(problems))).problems
    assert first == problems[: len(first)]
    assert last == ("", f"and {1000 - len(first)} more")


async def test_oversized_problem_arrives_as_a_truncated_message():
    error = await received(InvalidSpecError([Problem("name", "ü" * 100_000)]))
    assert (error.code, error.message[:7]) == (Code.INVALID_ARGUMENT, "name: ü")


@pytest.mark.parametrize("problems", ["[]", "[[1]]", "{", "[" * 5000])
def test_unknown_reason_and_malformed_problems_are_ignored(problems):
    error = status_to_error(
        grpc.StatusCode.INVALID_ARGUMENT,
        "text",
        {CODE_KEY: "invalid_argument", REASON_KEY: "from_the_future", PROBLEMS_KEY: problems},
    )
    assert (error.code, error.reason, error.message) == (Code.INVALID_ARGUMENT, Reason.NONE, "text")
