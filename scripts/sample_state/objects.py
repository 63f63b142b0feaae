"""The objects and settings that need only a command each."""

from __future__ import annotations

from typing import Final

from scripts.cluster import Node
from scripts.sample_state.commands import run_commands
from swarmpy.model.deploys.port_rules import ADOPTED_PORTS_LABEL
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    ContainerSpec,
    FileReference,
    NetworkAttachment,
    Placement,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.workload.service import RegistryAuth

STACK_FILE: Final = "services: {idle: {command: /bin/sleep 1000, deploy: {replicas: 0}, x-swarmpy: {runtime: process}}}"
SETUP_COMMANDS: Final = (
    "node update --label-add zone=a node1",
    "network create --attachable --label tier=back back",
    "network create --driver overlay --subnet 10.200.0.0/24 --opt mtu=1400 front",
    "network create --opt encrypted hidden",
    "network create --ipv6 dual",
    "network create --driver macvlan --subnet 10.201.0.0/24 --aux-address nas=10.201.0.9 --opt parent=eth0 lan",
    "swarm ca --rotate",
    "config create --label tier=back settings {root}/settings",
    "config create settings-2 {root}/settings",
    "service create -d --process --name web --replicas 3 --env COLOUR=red"
    " --label tier=front --update-parallelism 2 --stop-grace-period 2s -- /bin/sleep 1000",
    "service create -d --process --name listening --publish 8080:8000,protocol=http --publish 5353:53/udp"
    " --publish 9000:9000,mode=host --health-http :8000/well -- /bin/sleep 1000",
    "service create -d --process --name elsewhere --constraint node.labels.zone==nowhere --network back -- /bin/true",
    "service create -d --process --name done --restart-condition none -- /bin/false",
    "service create -d --name box --network name=back,alias=chest --replicas 2 --constraint node.hostname==node1"
    " --resolve-image never --stop-signal SIGKILL --mount type=volume,source=kept,target=/kept pause:1",
    "service create -d --name doors --resolve-image never --constraint node.labels.zone==nowhere"
    " --generic-resource gpu=0 --publish published=9001,target=80,mode=host"
    " --publish published=9002,target=80,mode=host pause:1",
    "run -d --name single --network back --stop-signal SIGKILL --restart unless-stopped pause:1",
    "run --name ended --network none --label made=before pause:1 /pause now",
    "swarm update --rebalance 24h",
    "secret create --label tier=back password {root}/settings",
    "config create --template-driver golang page {root}/settings",
    "network create --scope local --driver bridge --subnet 10.202.0.0/24 --label made=before own",
    "volume create --label made=before unused",
    "tag pause:1 registry.example:5000/pause:by-hand",
    "service create -d --name files --constraint node.hostname==node1 --resolve-image never --stop-signal SIGKILL"
    " --secret password --config source=page,target=/page,mode=0400"
    " --mount type=volume,source=slot-{{.Task.Slot}},target=/slot --mount type=volume,target=/anonymous pause:1",
    "service create -d --name options --resolve-image never --constraint node.labels.zone==nowhere --runtime crun"
    " --device /dev/fuse:/dev/own:r --ulimit nofile=100:200"
    " --placement-pref spread=node.labels.zone --placement-strategy binpack --generic-resource gpu=1"
    " --log-driver syslog --log-opt syslog-address=udp://127.0.0.1:5514 --network hidden"
    " --mount type=volume,source=remote,target=/remote,volume-driver=plugin,volume-opt=size=1g"
    " --mount type=volume,source=kept,target=/part,volume-subpath=part pause:1",
    "secret create uploaded {root}/pause.tar",
    "secret create variable {root}/client-secret",
    "service create -d --name variables --resolve-image never --replicas 0 --secret source=variable,env=KEY pause:1",
    "service create -d --process --name everywhere --mode global -- /bin/sleep 1000",
    "service create -d --process --name job --mode replicated-job --replicas 2 --max-concurrent 1 -- /bin/true",
    "service create -d --process --name job-everywhere --mode global-job -- /bin/true",
    "service create -d --process --name yearly --mode replicated-job --schedule '0 3 29 2 *'"
    " --schedule-timezone Europe/Berlin -- /bin/true",
    "service create -q --process --name repeated --mode replicated-job --schedule '0 3 29 2 *'"
    " --schedule-history-limit 1 -- /bin/true",
    *["service update -q --force repeated"] * 3,  # so that a run leaves the history
    "run -d --name database --network own --stop-signal SIGKILL --restart unless-stopped"
    " --volume named:/named --volume /anonymous pause:1",
    "run --name stopped --network none --volume /anonymous pause:1 /pause now",
    "commit stopped committed:1",
    "service create -d --process --name failing --mode replicated-job --restart-condition none"
    f" --label {STACK_LABEL}=shop -- /bin/false",
    "service create -d --process --name single-copy --at-most-one --replicas 0 -- /bin/sleep 1000",
    "service update -d --allow-regressions --env-add VERSION=2 single-copy",
    "service create -d --process --name deaf --publish 8083:8000 -- /bin/sleep 1000",
    # Without an ACME email, no CA is contacted.
    "swarm update --route-http-port 8880 --route-https-port 8443 --route-constraint node.labels.zone==a"
    " --route-trusted-proxy 10.0.9.0/24 --route-access-log --route-large-headers"
    " --route-proxy-protocol-from 10.0.8.2 --route-proxy-protocol-http-port 8881"
    " --route-proxy-protocol-https-port 8444",
    "service create -d --process --name routed --constraint node.labels.zone==nowhere --tls internal"
    " --route shop.example/api:8000,strip-prefix,redirect-from=old.example,allow=10.0.0.0/8,hsts,timeout=5s"
    " --route secure.example/app:8443,scheme=https,sticky,http2=false,strip-prefix,keep-redirects"
    " --route plain.example:8000,tls=off,maintenance -- /bin/sleep 1000",
    "config create sorry {root}/client-secret",
    "service create -d --process --name guarded --constraint node.labels.zone==nowhere --tls internal --route"
    " 'members.example:8000,http2=true,compress,request-header=X-Site:members,response-header=Server:,rate-limit=10/m,"
    "redirect=/old /new 301,error-page=sorry,maintenance-page=sorry,forward-auth=listening:8000/check,"
    "auth-header=X-User' -- /bin/sleep 1000",
    f"service create -d --process --name databases --constraint node.labels.zone==nowhere --label {ADOPTED_PORTS_LABEL}"
    " --publish 5432:5432 --publish 6379:6379,allow=10.0.0.0/8 -- /bin/sleep 1000",
    "service create -d --process --name overdue --mode replicated-job --job-timeout 1s -- /bin/sleep 1000",
    "service create -q --process --name canary --publish 8081:8000/http --ready-cmd true --update-monitor 1s"
    " --before-update /bin/true --before-update-timeout 1m --update-deadline 1h --update-canary 1"
    " --update-canary-weight 5% --update-promote 5s --update-max-errors 2% --update-max-latency 1s"
    " -- /bin/sh -c 'exec busybox httpd -f -p $PORT'",
    "service update -q --env-add VERSION=2 canary",
    "service update -q --env-add VERSION=3 --update-promote manual --update-max-errors none"
    " --update-max-latency none canary",
    "service pause canary",
    "service create -d --process --name scaled --publish 8082:8000/http --constraint node.labels.zone==nowhere"
    " --replicas-min 1 --replicas-max 3 --scale-on requests=50 --idle-after 1h -- /bin/sleep 1000",
    "service update -d --replicas-min 2 scaled",
    "stack deploy -d -c {root}/compose.yaml shop",
    "user create --role viewer --stack shop-* anna",
    "token create --user anna --ttl never laptop",
    "user create --role log-reader --stack shop ben",
    "token create --role deployer --stack shop --allow port=8080,managers"
    " --quota replicas=20,cpus=4,memory=8g,images=1g --ttl 3650d ci",
    "swarm join-token --uses 2 worker",
    # The node has its own network namespace, here and in the tests. Nothing listens there, so the alerts stay queued.
    "alert add --webhook http://127.0.0.1:1/json",
    "alert add --webhook http://127.0.0.1:1/slack --format slack",
    "alert add --heartbeat http://127.0.0.1:1/heartbeat",
    "alert add --name team --webhook https://127.0.0.1:1/team --stack shop --severity critical"
    " --header 'Authorization: Bearer none' --ca-file {root}/ca.pem",
    "alert add --email ops@example.test --smtp 127.0.0.1:1 --smtp-user alerts@example.test --smtp-password none",
    "alert mute --service elsewhere --for 30d --comment 'has no node'",
    "alert mute --node node2 --for 30d",
    "route renew shop.example",
    "swarm update --log-retention 7300d --log-budget 100m",
    "service create -q --process --name talker --mode replicated-job --constraint node.hostname==node1"
    " -- /bin/echo last words",
    "service rm talker",
    "service create -d --process --name hungry --constraint node.hostname==node2 --limit-memory 16m"
    " --restart-delay 1s --restart-max-attempts 2 -- /usr/bin/tail /dev/zero",
)
PASSWORD: Final = RegistryAuth(registry="registry.example:5000", username="somebody", password="none")
WITH_PASSWORD: Final = ServiceSpec(
    name="private",
    task=TaskSpec(
        container=ContainerSpec(
            image="registry.example:5000/app:1",
            open_stdin=True,
            secrets=(FileReference("uploaded", "/files", archive_part=1),),
        ),
        networks=(NetworkAttachment(target="back", driver_options={"option": "value"}),),
        placement=Placement(constraints=("node.labels.zone==nowhere",)),
    ),
)


async def create_objects(node: Node) -> None:
    await run_commands(node, SETUP_COMMANDS)
    await node.client.services.create(WITH_PASSWORD, auth=PASSWORD)
