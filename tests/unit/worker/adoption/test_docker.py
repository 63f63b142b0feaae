"""Which of Docker's containers belong to a Compose project."""

from swarmpy.worker.adoption.docker import DockerState


def row(name, **labels):
    labels = {"project": "blog", "service": "web", **labels}
    prefixed = {f"com.docker.compose.{key.replace('_', '-')}": value for key, value in labels.items()}
    return {"Id": name, "State": "running", "Labels": prefixed}


def test_a_container_that_only_inherits_the_labels_of_its_image_is_not_of_the_project():
    rows = [row("replica", config_hash="0"), row("one-off", oneoff="True"), row("by-hand")]
    assert DockerState(None, rows, ()).container_ids("blog") == {"replica", "one-off"}
    assert not DockerState(None, [row("by-hand")], ()).summarize()
