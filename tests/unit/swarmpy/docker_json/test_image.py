"""Image documents of the Engine API."""

from __future__ import annotations

import json

from swarmpy.client.images import ImageDetail
from swarmpy.docker_json.image import image_document, shared_bytes, with_legacy_container_fields
from swarmpy.model.spec.image import ImageLayer, LocalImage
from swarmpy.util import template


def test_docker_compose_1_finds_the_volumes_of_an_image() -> None:
    image = {"Id": "sha256:1", "Config": {"Cmd": ["sh"], "Volumes": {"/data": {}}}}
    assert with_legacy_container_fields(image) == {**image, "Container": "", "ContainerConfig": image["Config"]}


def test_templates_can_read_unset_image_fields() -> None:
    config = {"architecture": "amd64", "config": {"Cmd": ["sh"], "Labels": {"tier": "front"}}}
    document = image_document(ImageDetail(image=LocalImage(id="sha256:1"), config=json.dumps(config).encode()))
    source = "{{.ID}} {{.Config.Cmd}} {{.Config.Entrypoint}} {{.Config.Labels}} {{.Config.ExposedPorts}}"
    assert template.parse(source).render(document) == "sha256:1 [sh] [] map[tier:front] map[]"
    source = "{{if .Config.Healthcheck}}checked{{end}}{{.Config.Healthcheck}} {{.Config.Labels.none}}"
    assert template.parse(source).render(document) == "<nil> <no value>"
    assert (document["Config"]["Entrypoint"], "ExposedPorts" in document["Config"]) == (None, False)


def test_layers_with_the_same_parents_are_shared() -> None:
    layers = {name: ImageLayer(diff_id=name, size_bytes=size) for name, size in (("a", 1), ("b", 10), ("c", 100))}
    images = {"one": "ab", "two": "abc", "three": "b"}
    details = [
        ImageDetail(image=LocalImage(id=name), layers=tuple(layers[layer] for layer in stack))
        for name, stack in images.items()
    ]
    assert shared_bytes(details) == (121, {"one": 11, "two": 11, "three": 0})
