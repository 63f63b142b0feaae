from __future__ import annotations

import pytest

from swarmpy.worker.machine.netfilter.attributes import NLM_F_ACK, iter_attributes, messages, number, parse, string
from swarmpy.worker.machine.netfilter.batch import (
    BATCH_BEGIN,
    BATCH_END,
    SUBSYSTEM,
    MessageType,
    NftBatch,
    NftSet,
    NftSetElement,
    NftSetField,
    split,
)
from swarmpy.worker.machine.netfilter.dump import comment, decode_element
from swarmpy.worker.machine.netfilter.expressions import (
    ACCEPT,
    ConntrackKey,
    Counter,
    DestinationNat,
    LoadConntrackField,
    Masquerade,
    NftVerdict,
    NftVerdictCode,
)


def test_batch_is_one_datagram_with_consecutive_sequence_numbers() -> None:
    batch = NftBatch()
    batch.add_table("t", "a comment")
    batch.add_chain("t", "c")
    found = list(messages(batch.encode(41)))
    assert [header.sequence for header, _ in found] == [41, 42, 43, 44]
    kinds = [BATCH_BEGIN, SUBSYSTEM | MessageType.NEW_TABLE, SUBSYSTEM | MessageType.NEW_CHAIN, BATCH_END]
    assert [header.type for header, _ in found] == kinds
    assert [bool(header.flags & NLM_F_ACK) for header, _ in found] == [False, False, True, False]
    # The resource of begin and end is the subsystem, in network order.
    assert found[0][1] == bytes((0, 0, 0, 10))
    row = parse(found[1][1][4:])
    assert string(row[1]) == "t"
    assert comment(row[6]) == "a comment"


def test_a_rule_as_bytes() -> None:
    batch = NftBatch()
    batch.add_rule("t", "c", Masquerade())
    assert batch.requests[0].payload.hex() == (
        "0600010074000000"  # table t
        "0600020063000000"  # chain c
        "18000480"  # expressions
        "14000180"  # one
        "090001006d61737100000000"  # named masq
        "04000280"  # without attributes
    )


def test_unset_attributes_are_omitted() -> None:
    assert parse(DestinationNat().attributes()).keys() == {1, 2, 3}
    assert parse(DestinationNat(1, 9).attributes()).keys() == {1, 2, 3, 5}
    assert parse(LoadConntrackField(ConntrackKey.STATE).attributes()).keys() == {1, 2}
    assert [
        number(parse(LoadConntrackField(ConntrackKey.STATE, original=way).attributes())[3]) for way in (True, False)
    ] == [0, 1]


def test_rule_position_flags() -> None:
    batch = NftBatch()
    for after in (None, 0, 7):
        batch.add_rule("t", "c", Counter(), ACCEPT, after=after)
    appended, first, behind = batch.requests
    assert (appended.flags & 0x800, first.flags & 0x800, behind.flags & 0x800) == (0x800, 0, 0x800)
    assert number(parse(behind.payload)[6]) == 7
    assert 6 not in parse(first.payload)


def test_set_flags_and_key_lengths() -> None:
    batch = NftBatch()
    batch.add_set("t", NftSet("plain", (NftSetField.INTERFACE,)))
    batch.add_set(
        "t",
        NftSet(
            "map",
            (NftSetField.ADDRESS, NftSetField.PROTOCOL, NftSetField.PORT),
            (NftSetField.ADDRESS, NftSetField.PORT),
        ),
    )
    batch.add_set("t", NftSet("verdicts", (NftSetField.ADDRESS,), verdict=True))
    batch.add_set("t", NftSet("expiring", (NftSetField.ADDRESS,), lasting_ms=1))
    rows = [parse(request.payload) for request in batch.requests]
    assert [number(row[3]) for row in rows] == [0, 8, 8, 16]
    assert [number(row[5]) for row in rows] == [16, 12, 4, 4]
    assert number(rows[1][7]) == 8
    assert number(rows[2][6]) == 0xFFFFFF00
    assert len({row[10] for row in rows}) == 4
    assert 13 in rows[0]


def test_long_lists_are_split_over_messages() -> None:
    batch = NftBatch()
    elements = [NftSetElement(place.to_bytes(4, "big"), bytes(4)) for place in range(5000)]
    batch.add_elements("t", "m", elements)
    assert 2 < len(batch.requests) < 10
    found = [decode_element(value) for request in batch.requests for value in _elements(request.payload)]
    assert found == elements
    batch.encode(1)


def _elements(payload: bytes) -> list[bytes]:
    return [value for _, value in iter_attributes(parse(payload)[3])]


def test_empty_element_list_adds_no_request() -> None:
    batch = NftBatch()
    batch.add_elements("t", "m", [])
    batch.delete_elements("t", "m", [])
    assert not batch


def test_split_puts_an_oversized_item_in_its_own_chunk() -> None:
    assert list(split([b"aa", b"bbbbb", b"c", b"d"], 3)) == [[b"aa"], [b"bbbbb"], [b"c", b"d"]]
    assert list(split([], 3)) == []


def test_comment_length_is_limited() -> None:
    batch = NftBatch()
    batch.add_table("t", "c" * 253)
    with pytest.raises(ValueError, match="at most 253 bytes, not 254"):
        batch.add_table("t", "c" * 254)


def test_requests_have_descriptions() -> None:
    batch = NftBatch()
    batch.add_table("t")
    batch.add_set("t", NftSet("published", (NftSetField.ADDRESS,)))
    batch.add_rule("t", "forward", NftVerdict(NftVerdictCode.DROP))
    said = [request.what for request in batch.requests]
    assert said == ["add table t", "add set published to table t", "add a rule to chain forward of table t"]


def test_verdicts_name_their_chain() -> None:
    element = NftSetElement(bytes(4), NftVerdict(NftVerdictCode.GOTO, "there"))
    assert decode_element(parse(element.encode())[1]) == element
