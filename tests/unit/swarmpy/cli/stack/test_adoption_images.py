"""Which image an adopted service gets: its registry's, Docker's copy, or none."""

from types import SimpleNamespace

import pytest

from swarmpy.compose.builds import ComposeBuild, StackImage
from swarmpy.deploy.adopt_compose import adopted_specs
from swarmpy.deploy.adopt_compose.images import ImageProvider
from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.model.deploys import adoption as model
from swarmpy.model.spec.swarm_image import SwarmImage, repository
from tests.unit.swarmpy.cli.stack.test_adoption import container, plan, services

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
PINNED = f"acme/web:1@{OLD}"
UPLOADED = f"{repository('blog', 'web')}@{OLD}"
PULLED = model.DockerImage("id", (f"acme/web@{OLD}",))
RATE_LIMIT = SwarmError(Code.RESOURCE_EXHAUSTED, "too many requests", retryable=True)
FULL_DISK = SwarmError(Code.RESOURCE_EXHAUSTED, "the disk is full")


class ProviderWithoutUploads(ImageProvider):
    async def _upload(self, image_id, name, *, is_built):
        assert image_id
        if image_id == "incomplete":
            raise invalid("image.tar has no complete image: save it again")
        return UPLOADED


async def provide(docker_image, *, has_build=False, is_in_registry=True, pull_error=None, stored=()):
    async def list_images(stack):
        return [SimpleNamespace(image=image, is_available=True) for image in stored]

    async def latest(name):
        return (name if "@" in name else f"{name}@{NEW}") if is_in_registry or "@" not in name else not_found(name)

    async def credentials(spec):
        return None

    async def pull_image(pull):
        if pull_error or not is_in_registry:
            raise pull_error or not_found(pull.reference)

    builds = (StackImage(ComposeBuild("."), ("web",)),) if has_build else ()
    request = SimpleNamespace(
        name="blog",
        started_at=0.0,
        desired=SimpleNamespace(services=services("{web: {image: 'acme/web:1'}}"), images=builds),
        images=SimpleNamespace(build=False),
        resolver_factory=lambda client: SimpleNamespace(latest=latest, credentials=credentials),
    )
    client = SimpleNamespace(on_node=lambda node_id: SimpleNamespace(adoptions=SimpleNamespace(pull_image=pull_image)))
    client.swarm_images = SimpleNamespace(list=list_images)
    provider = ProviderWithoutUploads(SimpleNamespace(warn=print), client, request, "n", print)
    image = (await provider.provide(model.ComposeProject("blog"), {"web": docker_image}))["web"]
    return image.image, "web" in adopted_specs.pulled_services({"web": image}, {"web": image.image})


@pytest.mark.parametrize(
    ("circumstances", "expected"),
    [
        ({}, (PINNED, True)),
        ({"has_build": True}, (PINNED, True)),
        ({"has_build": True, "is_in_registry": False}, (UPLOADED, False)),
        ({"pull_error": RATE_LIMIT}, (UPLOADED, True)),
        ({"has_build": True, "pull_error": RATE_LIMIT}, (UPLOADED, True)),
    ],
)
async def test_a_service_follows_its_registry_if_that_has_the_image_that_it_runs(circumstances, expected):
    assert await provide(PULLED, **circumstances) == expected


def test_a_later_build_takes_the_place_of_the_registry():
    assert not adopted_specs.pulled_services({"web": model.AdoptedImage("acme/web:1", PINNED, NEW)}, {"web": UPLOADED})


async def test_a_full_disk_ends_the_adoption():
    with pytest.raises(SwarmError, match="the disk is full"):
        await provide(PULLED, pull_error=FULL_DISK)


@pytest.mark.parametrize("has_build", [False, True])
async def test_an_image_whose_record_is_gone_comes_from_its_registry_or_prevents_the_adoption(has_build):
    running = container(service="web", image="acme/web:1", image_id=OLD)
    gone = plan("{web: {image: 'acme/web:1'}}", running).images["web"]
    assert await provide(gone, has_build=has_build) == (PINNED, True)
    with pytest.raises(SwarmError, match="run `docker compose up -d web` on the node"):
        await provide(gone, has_build=has_build, is_in_registry=False)


async def test_an_image_whose_layers_docker_has_discarded_is_named():
    with pytest.raises(SwarmError, match="Docker cannot export the image that web runs"):
        await provide(model.DockerImage("incomplete", PULLED.digests), pull_error=RATE_LIMIT)


@pytest.mark.parametrize(
    ("docker_id", "expires_at", "expected"), [("id", 1e6, UPLOADED), ("id", 1.0, PINNED), ("other", 1e6, PINNED)]
)
async def test_an_image_that_was_prepared_is_not_fetched_again(docker_id, expires_at, expected):
    prepared = SwarmImage(UPLOADED, name="web", fingerprint=docker_id, expires_at=expires_at)
    assert await provide(PULLED, stored=[prepared]) == (expected, True)
