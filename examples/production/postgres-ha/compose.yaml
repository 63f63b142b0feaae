# PostgreSQL with automatic failover: three Patroni members, which elect their primary through a three-member etcd.
# See ../README.md. Clients join the network `pg_clients` and connect with
#
#   host=pg-1,pg-2,pg-3 target_session_attrs=read-write connect_timeout=2

x-members: &members
  replicas: 3
  placement:
    max_replicas_per_node: 1
  update_config: {parallelism: 1, order: stop-first}

services:
  etcd:
    image: production-base:12
    user: etcd
    hostname: etcd-{{.Task.Slot}}
    command: etcd
    environment:
      ETCD_NAME: etcd-{{.Task.Slot}}
      ETCD_DATA_DIR: /var/lib/etcd/data
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-{{.Task.Slot}}:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-{{.Task.Slot}}:2379
      ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
      # Read only by a member with an empty volume. Set it to `existing` once the cluster has formed.
      ETCD_INITIAL_CLUSTER_STATE: ${ETCD_CLUSTER_STATE:-new}
      ETCD_ENABLE_V2: "true"  # see patroni.yml
      ETCD_PRE_VOTE: "true"  # a member that returns from a network cut does not force an election
    volumes:
      - etcd-{{.Task.Slot}}:/var/lib/etcd
    # It passes only with a quorum, so an update waits until each member has rejoined.
    healthcheck:
      test: [CMD, etcdctl, endpoint, health]
      interval: 10s
      timeout: 8s
      retries: 30  # restarting the survivors does not restore a quorum
      start_period: 5m
      start_interval: 2s
    deploy: *members
    x-swarmpy:
      backup: {schedule: "0 2 * * *"}

  patroni:
    image: production-base:12
    user: postgres
    hostname: pg-{{.Task.Slot}}
    # Patroni caches its peers' names for ten minutes, and each new task has a new address. So publish the address itself.
    command: sh -c 'PATRONI_RESTAPI_CONNECT_ADDRESS=$$(hostname -i | cut -d" " -f1):8008 exec patroni /patroni.yml'
    configs: [patroni.yml, check_patroni.py]
    secrets: [superuser_password, replication_password]
    networks: [default, clients]
    volumes:
      - pg-{{.Task.Slot}}:/var/lib/postgresql
    stop_grace_period: 1m
    healthcheck:
      test: [CMD, python3, /check_patroni.py]
      interval: 10s
      timeout: 8s
      retries: 6
      start_period: 5m
    deploy: *members
    x-swarmpy:
      backup: {schedule: "0 2 * * *"}
      # Not /primary: the replicas would never be ready.
      readiness:
        test: [HTTP, ":8008/readiness"]
        interval: 2s
        timeout: 5s

networks:
  clients:
    name: pg_clients

configs:
  patroni.yml:
    file: patroni.yml
    template_driver: golang
  check_patroni.py:
    file: check_patroni.py

secrets:
  superuser_password: {external: true, name: pg_superuser_password}
  replication_password: {external: true, name: pg_replication_password}
