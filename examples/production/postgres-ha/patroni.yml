scope: pg
name: pg-{{ .Task.Slot }}

restapi:
  listen: 0.0.0.0:8008
  connect_address: pg-{{ .Task.Slot }}:8008
  authentication:
    username: patroni
    password: '{{ secret "superuser_password" }}'

etcd3:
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
