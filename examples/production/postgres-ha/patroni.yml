scope: pg
name: pg-{{ .Task.Slot }}

restapi:
  listen: 0.0.0.0:8008
  authentication:
    username: patroni
    password: '{{ secret "superuser_password" }}'

# Not `etcd3`: with that API, Patroni 3.0.2 overwrites the leader key without comparing it. A primary that returns from a
# network cut can read its old key from a stale etcd member and take the lock back, which loses acknowledged writes.
etcd:
  hosts: etcd-1:2379,etcd-2:2379,etcd-3:2379

bootstrap:
  initdb: [data-checksums]
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 9
    # A commit is acknowledged only once a replica has it, and only that replica can be promoted.
    synchronous_mode: true
    synchronous_mode_strict: true
    postgresql:
      use_pg_rewind: true
      parameters:
        # Commits wait for the synchronous replica until it times out and another takes its place.
        wal_sender_timeout: 5s
        wal_receiver_timeout: 5s
        wal_retrieve_retry_interval: 1s
        wal_keep_size: 64MB

postgresql:
  listen: 0.0.0.0:5432
  connect_address: pg-{{ .Task.Slot }}:5432
  data_dir: /var/lib/postgresql/data
  pgpass: /tmp/pgpass
  parameters:
    unix_socket_directories: /tmp
  pg_hba:
    - local all all peer
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
  authentication:
    superuser:
      username: postgres
      password: '{{ secret "superuser_password" }}'
    replication:
      username: replicator
      password: '{{ secret "replication_password" }}'
