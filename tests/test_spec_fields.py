"""The table of spec fields is complete, and the parsers agree with it.

The examples below set all fields between them. A new field fails these tests until the examples set it too.
"""

from __future__ import annotations

import enum
import json
import shlex
from pathlib import Path

import msgspec
import pytest

from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.service.create import create
from swarmpy.cli.service.flags import CREATE_FLAGS, UPDATE_FLAGS
from swarmpy.cli.service.spec_builder import build_spec
from swarmpy.compose.convert import convert
from swarmpy.compose.files.tree import parse
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import spec_document
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.model.spec.fields import FIELDS, UNCLASSIFIED, Codec, fields_by_path, paths_in_use

ROLLOUT_FLAGS = "parallelism=2 delay=1s failure-action=continue monitor=9s max-failure-ratio=0.5 order=start-first"
COMMAND_LINES = (
    " ".join(f"--{kind}-{flag}" for kind in ("update", "rollback") for flag in ROLLOUT_FLAGS.split())
    + """
    --name web --label a=b --replicas 3 --endpoint-mode dnsrr --expose 81 --network name=back,alias=www
    --publish published=53,target=5353,protocol=udp,mode=host,name=dns
    --publish 127.0.0.1:8080:80,protocol=http,proxy-protocol=v2,allow=private
    --entrypoint serve --env A=b --workdir /srv --user 1 --group 2 --hostname www --container-label a=b --tty --init
    --read-only --stop-signal SIGINT --stop-grace-period 3s --drain-timeout 2s --host db:10.0.0.1 --dns 10.0.0.2
    --dns-search lan --dns-option ndots:2 --cap-add NET_ADMIN --cap-drop CHOWN --sysctl net.core.somaxconn=9
    --health-cmd true --health-interval 2s --health-timeout 1s --health-retries 2 --health-start-period 4s
    --health-start-interval 1s --ready-http /up --ready-interval 2s --ulimit nofile=10:20 --oom-score-adj 5
    --mount source=data,target=/data,readonly,volume-nocopy,volume-driver=nas,volume-opt=a=b,volume-label=c=d
    --secret source=key,target=k,uid=1,gid=2,mode=0400 --config source=site,target=/s,uid=1,gid=2,mode=0400
    --privileged --device /dev/fuse:/dev/f:r --device-cgroup-rule 'c 10:229 rwm' --shm-size 1m --runtime crun
    --security-opt no-new-privileges --security-opt seccomp=unconfined --security-opt apparmor=web
    --pid host --ipc host --uts host --cgroupns host --limit-cpu 2 --limit-memory 64m --limit-pids 9 --reserve-cpu 1
    --reserve-memory 8m --generic-resource ssd=1 --restart-condition on-failure --restart-delay 2s
    --restart-max-attempts 3 --restart-window 1m --constraint node.role==worker --replicas-max-per-node 2
    --placement-pref spread=node.labels.zone --placement-strategy binpack --volume-affinity require
    --route a.example/api:81,strip-prefix,redirect-from=b.example,allow=10.0.0.0/8,basic-auth=key,hsts,timeout=5s
    --route c.example:81,maintenance,sticky,scheme=https,http2=false,keep-redirects --tls secret:key
    --route 'd.example:81,http2=true,request-header=A:b,response-header=C:,compress,redirect=/a /b 301,rate-limit=5/m'
    --route e.example:81,error-page=site,maintenance-page=site,forward-auth=login:80/check,auth-header=User
    --log-driver local --log-opt max-size=1m web:1 --verbose
    """,
    """
    --update-canary 1 --update-canary-weight 5% --update-promote 5m --update-max-errors 2% --update-max-latency 1s
    --update-deadline 1m --before-update migrate --before-update-timeout 1m shop
    """,
    "--update-canary 10% shop",
    "--primary-cmd is-leader --primary-interval 2s db",
    """
    --mount src=db,dst=/db --backup-schedule @hourly --backup-keep forever --backup-dump save --backup-restore load
    --backup-target main --backup-max-pause 1s --backup-exclude *.log --backup-include /srv --backup-test false
    --at-most-one --kill-unhealthy db
    """,
    """
    --replicas-min 2 --replicas-max 9 --scale-on cpu=70%,requests=50 --scale-on connections=5 --scale-down-after 1m
    --idle-after 1h shop
    """,
    """
    --process --mode replicated-job --replicas 4 --max-concurrent 2 --schedule '0 3 * * *' --schedule-timezone Etc/GMT
    --schedule-concurrency allow --schedule-history-limit 2 --job-timeout 1h backup
    """,
)
STACK_FILE = """
x-rollout: &rollout
  {parallelism: 2, delay: 1s, failure_action: continue, monitor: 9s, max_failure_ratio: 0.5, order: start-first}
x-check: &check {test: [CMD, "true"], interval: 2s, timeout: 1s, retries: 2, start_period: 4s, start_interval: 1s}
services:
  web:
    {image: "web:1", entrypoint: serve, command: --verbose, environment: {A: b}, working_dir: /srv, user: "1",
     group_add: ["2"], hostname: www, labels: {a: b}, tty: true, stdin_open: true, init: true, read_only: true,
     stop_signal: SIGINT, stop_grace_period: 3s, healthcheck: *check, extra_hosts: ["db:10.0.0.1"], dns: 10.0.0.2,
     dns_search: lan, dns_opt: ["ndots:2"], cap_add: [NET_ADMIN], cap_drop: [CHOWN], sysctls: {net.core.somaxconn: 9},
     ulimits: {nofile: {soft: 10, hard: 20}}, oom_score_adj: 5, volumes: ["data:/data:ro,nocopy"], expose: [81],
     secrets: [{source: key, target: k, uid: "1", gid: "2", mode: 0400}], networks: {back: {aliases: [www]}},
     configs: [{source: site, target: /s, uid: "1", gid: "2", mode: 0400}],
     shm_size: 1m, logging: {driver: local, options: {max-size: 1m}},
     ports: [{published: 8080, target: 80, host_ip: 127.0.0.1, app_protocol: http, x-proxy-protocol: v2, name: www,
              x-allow: [private]}],
     x-swarmpy: {
       readiness: *check, drain_timeout: 2s, placement_strategy: binpack, volume_affinity: require,
       routes: [{host: a.example, path: /api, port: 81, tls: "secret:key", strip_prefix: true, redirect_from: b.example,
                 allow: [10.0.0.0/8], basic_auth: key, hsts: true, timeout: 5s, maintenance: true,
                 sticky: true, scheme: https, http2: false, keep_redirects: true, request_headers: {A: b},
                 response_headers: {C: null}, compress: true, redirects: [/api/a /b 301], rate_limit: 5/m,
                 error_page: site, maintenance_page: site, forward_auth: "shop:80/check", auth_headers: [User]},
                {host: d.example, port: 81, http2: true}]},
     deploy: {
       replicas: 3, labels: {a: b}, update_config: *rollout, rollback_config: *rollout,
       restart_policy: {condition: on-failure, delay: 2s, max_attempts: 3, window: 1m},
       placement: {
         constraints: [node.role==worker], preferences: [{spread: node.labels.zone}], max_replicas_per_node: 2},
       resources: {
         limits: {cpus: "2", memory: 64m, pids: 9},
         reservations: {cpus: "1", memory: 8m, generic_resources: [{discrete_resource_spec: {kind: ssd, value: 1}}]}}}}
  agent:
    {image: agent, privileged: true, devices: ["/dev/fuse:/dev/f:r"], device_cgroup_rules: ["c 10:229 rwm"],
     security_opt: [no-new-privileges, "seccomp=unconfined", "apparmor=web"], runtime: crun,
     pid: host, ipc: host, uts: host, cgroup: host, ports: [{published: 53, target: 5353, protocol: udp, mode: host}],
     deploy: {endpoint_mode: dnsrr}}
  shop:
    image: shop
    ports: ["81:80/http"]
    x-swarmpy:
      update: {canary: 1, canary_weight: 5%, promote: 5m, max_errors: 2%, max_latency: 1s, deadline: 1m}
      before_update: {command: migrate, timeout: 1m}
  elected: {image: db, x-swarmpy: {primary: {test: is-leader, interval: 2s, timeout: 1s}}}
  api: {image: api, x-swarmpy: {update: {canary: 10%}}}
  scaled:
    image: shop
    ports: ["82:80/http"]
    deploy: {resources: {limits: {cpus: 1}}}
    x-swarmpy:
      autoscaling: {min: 2, max: 9, cpu: 70%, requests: 50, connections: 5, scale_down_after: 1m, idle_after: 1h}
  db:
    image: db
    volumes: ["db:/db"]
    x-swarmpy:
      at_most_one: true
      kill_unhealthy: true
      backup:
        {schedule: "@hourly", keep: 7d, dump: save, restore: [load], target: main, max_pause: 1s, exclude: ["*.log"],
         include: /srv, test: false}
  backup:
    command: backup
    deploy: {mode: replicated-job, replicas: 4}
    x-swarmpy:
      runtime: process
      max_concurrent: 2
      timeout: 1h
      schedule: {cron: "0 3 * * *", timezone: Etc/GMT, concurrency: allow, history_limit: 2}
networks: {back: {}}
volumes: {db: {}, data: {driver: nas, driver_opts: {a: b}, labels: {c: d}}}
secrets: {key: {external: true}}
configs: {site: {external: true}}
"""

ROWS = fields_by_path()
UNUSED = {"task.limits.generic", "task.reservations.pids"}  # limits and reservations share a struct
UNUSED |= {
    f"task.container.primary.{name}" for name in ("retries", "start_period_s", "start_interval_s")
}  # as do checks


def without_omitted(spec):
    """Drop the field that follows from which others are set, and has no flag, key or JSON of its own."""
    return msgspec.structs.replace(spec, omitted=None)


def specs_from_flags():
    for line in COMMAND_LINES:
        values = create.make_context("create", shlex.split(line)).params
        arguments = values.pop("arguments")
        yield without_omitted(build_spec(FlagValues(values, CREATE_FLAGS), arguments, {}, suffix="1"))


def specs_from_stack_file():
    stack = convert(parse(STACK_FILE, "compose.yaml"), "shop", directory=Path(), environ={})
    return [without_omitted(service.spec) for service in stack.services]


def test_every_field_has_one_row():
    missing = [path for path, row in ROWS.items() if row.sensitivity is UNCLASSIFIED]
    assert not missing, "add a row for each of these fields to FIELDS in swarmpy/model/spec/fields.py"
    for struct, rows in FIELDS.items():
        assert sorted(row.name for row in rows) == sorted(struct.__struct_fields__)


def test_each_codec_suits_the_type_of_its_field():
    types = {
        Codec.TEXT: (str,),
        Codec.BOOL: (bool,),
        **dict.fromkeys((Codec.COUNT, Codec.BYTES, Codec.CPUS), (int,)),
        **dict.fromkeys((Codec.RATIO, Codec.DURATION), (float, float | None)),
        Codec.LIST: (tuple[str, ...],),
        Codec.MAP: (dict[str, str],),
    }
    for struct, rows in FIELDS.items():
        declared = {field.name: field.type for field in msgspec.structs.fields(struct)}
        for row in filter(lambda row: row.codec, rows):
            if row.codec is Codec.CHOICE:
                assert issubclass(declared[row.name], enum.IntEnum), row
            else:
                assert declared[row.name] in types[row.codec], row
            assert (row.codec is Codec.DURATION) == row.name.endswith("_s"), row


def test_every_field_is_part_of_a_version_or_a_live_setting():
    for path in ROWS.keys() - {"release"}:  # it has fields of both kinds
        marked = [above for above, row in ROWS.items() if row.undo and f"{path}.".startswith(f"{above}.")]
        assert len(marked) == 1, f"mark {path} or one field above it VERSION or LIVE"


def is_partial(path: str) -> bool:
    """Return whether a field belongs to a check that has flags for only some of its settings."""
    return ".readiness." in path or ".primary." in path


def test_the_examples_set_every_field_that_has_a_flag():
    flags = {f"--{flag.name}" for flag in (*CREATE_FLAGS, *UPDATE_FLAGS)}
    named = {path for path, row in ROWS.items() if row.flag and not row.flag.endswith("*")} - UNUSED
    named -= {path for path in named if is_partial(path) and ROWS[path].flag not in flags}  # for stack files
    assert {ROWS[path].flag.split()[0] for path in named} <= flags
    assert named - {path for spec in specs_from_flags() for path in paths_in_use(spec)} == {"task.force_update"}


def test_the_examples_set_every_field_that_has_a_stack_key():
    in_use = {path for spec in specs_from_stack_file() for path in paths_in_use(spec)}
    assert {path for path, row in ROWS.items() if row.key} - UNUSED == in_use


def test_rows_have_the_names_of_docker_json():
    documents = json.dumps([spec_document(spec) for spec in specs_from_flags()])
    for path in {path for spec in specs_from_flags() for path in paths_in_use(spec)}:
        assert f'"{ROWS[path].json.partition(" ")[0].rpartition(".")[2]}":' in documents, path


@pytest.mark.parametrize("make_specs", [specs_from_flags, specs_from_stack_file])
def test_every_field_survives_docker_json(make_specs):
    for spec in make_specs():
        placement = msgspec.structs.replace(spec.task.placement, platforms=("linux/x86_64",))
        spec = msgspec.structs.replace(
            spec, task=msgspec.structs.replace(spec.task, force_update=1, placement=placement)
        )
        document = json.loads(json.dumps(spec_document(spec)))
        assert parse_service_request(JsonObject(document)) == spec
