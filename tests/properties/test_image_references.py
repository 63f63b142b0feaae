"""Properties of image references."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.auth import parse_challenges
from swarmpy.registry.platforms import Platform, best_platform_index, normalize_platform, rank_platform
from swarmpy.registry.reference import Reference, parse_reference
from tests.support.sampling import min_examples

parts = st.from_regex(r"[a-z0-9]{1,6}((\.|_|__|-{1,3})[a-z0-9]{1,4}){0,2}", fullmatch=True)
paths = st.lists(parts, min_size=1, max_size=4).map("/".join)
hosts = st.from_regex(r"[a-z0-9]{1,5}(\.[a-z]{1,4}){1,2}(:[1-9][0-9]{0,3})?", fullmatch=True) | st.just("localhost")
tags = st.from_regex(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,20}", fullmatch=True)
digests = st.binary(min_size=32, max_size=32).map(lambda raw: f"sha256:{raw.hex()}")
full = st.builds(Reference, hosts, paths, tags, st.just("") | digests) | st.builds(
    Reference, hosts, paths, st.just(""), digests
)
platforms = st.builds(
    normalize_platform,
    st.sampled_from(["linux", "windows"]),
    st.sampled_from(["amd64", "x86_64", "arm64", "aarch64", "arm", "386", "riscv64"]),
    st.sampled_from(["", "v5", "v6", "v7", "v8", "v2", "v3"]),
)


@given(full)
def test_full_reference_round_trips(name: Reference) -> None:
    assert parse_reference(str(name)) == name


@given(full)
def test_familiar_form_round_trips(name: Reference) -> None:
    assert parse_reference(name.familiar()) == name


@given(paths.filter(lambda path: "." not in path.partition("/")[0]), tags)  # that would be a host
def test_parsing_is_idempotent(path: str, tag: str) -> None:
    once = parse_reference(f"{path}:{tag}")
    assert parse_reference(str(once)) == once


@min_examples(60)
@given(st.text(max_size=80) | st.text(alphabet="aB0.:/@_-[]sh256", max_size=60))
def test_any_text_parses_or_raises_invalid_argument(text: str) -> None:
    try:
        name = parse_reference(text)
    except SwarmError as error:
        assert error.code is Code.INVALID_ARGUMENT
    else:
        assert name.tag or name.digest
        assert parse_reference(str(name)) == name


@min_examples(60)
@given(platforms)
def test_native_platform_ranks_first(machine: Platform) -> None:
    assert rank_platform(machine, machine) == 0


@min_examples(60)
@given(platforms, st.lists(st.none() | platforms, max_size=6))
def test_best_platform_has_the_best_rank(machine: Platform, offers: list[Platform | None]) -> None:
    place = best_platform_index(machine, offers)
    ranks = [rank_platform(machine, offer) for offer in offers if offer is not None]
    usable = [score for score in ranks if score is not None]
    if place is None:
        assert not usable
    else:
        chosen = offers[place]
        assert chosen is not None
        assert rank_platform(machine, chosen) == min(usable)


@min_examples(60)
@given(st.lists(st.text(max_size=60) | st.text(alphabet='Bearr realm="x",\\ ', max_size=40), max_size=3))
def test_any_auth_challenge_is_parsed(headers: list[str]) -> None:
    for challenge in parse_challenges(headers):
        assert challenge.scheme == challenge.scheme.lower()
