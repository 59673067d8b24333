# docker-compose.yml adds the name, the addresses and the passwords of each member.
scope: shop
consul:
  dc: global # the leader lock survives the loss of any datacenter
restapi:
  listen: 0.0.0.0:8008

bootstrap:
  # These settings only apply to a new cluster. Change them later with `patronictl edit-config`.
  dcs:
    # A failover takes about one ttl. Patroni demands ttl >= 20 and ttl >= loop_wait + 2 * retry_timeout.
    ttl: 20
    loop_wait: 2
    retry_timeout: 9 # longer than an election in global, so that the primary stays
    # A commit waits for either standby, so every acknowledged order is in two datacenters.
    synchronous_mode: quorum
    synchronous_mode_strict: true
    postgresql:
      use_pg_rewind: true # lets a former primary rejoin
      parameters:
        # Replace a connection to a lost datacenter soon. The default is 60 s.
        wal_receiver_timeout: 10s
        wal_sender_timeout: 10s
  initdb: [{ encoding: UTF8 }]
  post_bootstrap: psql -c "CREATE TABLE orders (id bigserial PRIMARY KEY, item text NOT NULL)" -d

postgresql:
  listen: 0.0.0.0:5432
  bin_dir: /usr/lib/postgresql/17/bin
  data_dir: /data/postgresql
  custom_conf: /shop/postgresql.conf
  parameters: { unix_socket_directories: "" }
  authentication:
    superuser: { username: postgres }
    replication: { username: replicator }
  pg_hba:
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
