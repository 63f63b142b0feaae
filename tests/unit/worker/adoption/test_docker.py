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


def test_the_members_of_networks_are_the_projects_containers_and_all_that_run():
    def placed(name, mode, state="running", image="app", **labels):
        networks = {} if ":" in mode else {mode: {"IPAddress": "172.18.0.2" * (mode == "web"), "Gateway": ""}}
        more = {"State": state, "Image": image, "HostConfig": {"NetworkMode": mode}}
        return row(name, config_hash="0", **labels) | more | {"NetworkSettings": {"Networks": networks}}

    site = placed("site", "web", "exited")
    site["Labels"]["traefik.enable"] = "true"
    rows = [
        site,
        placed("stopped", "web", "exited", project="old"),
        placed("sidecar", "container:site", project="vpn"),
        placed("proxy", "host", image="traefik:v3", project="proxy"),
        placed("agent", "host", project="metrics"),
    ]
    members = list(DockerState(None, rows, ()).members("blog"))
    assert [(member.name, *member.networks, member.is_on_host) for member in members] == [
        ("site", "web", False),
        ("sidecar", "web", False),
        ("proxy", "web", True),
        ("agent", "host", False),
    ]
    assert members[0].addresses == ("172.18.0.2",)
