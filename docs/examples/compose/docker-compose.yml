# A shop in three datacenters that survives the loss of any one. See docs/start/containers.md.
#
#   localhost:8080 -> front -> balancerN -> webN -> the primary among db1, db2 and db3
#
# No file names an IP address of a container, so containers can return with other addresses.

x-server: &server
  image: causeway:0.7.0
  environment:
    CAUSEWAY_SHARED_SECRET: ${CAUSEWAY_SHARED_SECRET:?create it with causeway keygen}
    # "failover" is the policy for all services. "min_healthy" keeps the lookups of the database together.
    # "raft_multiplier" prevents needless elections on a busy machine: each election restarts the TTL of Patroni's lock.
    CONSUL_LOCAL_CONFIG: |
      {
        "server": true,
        "client_addr": "0.0.0.0",
        "primary_datacenter": "global",
        "retry_join_wan": ["global1", "global2", "global3"],
        "retry_interval": "1s",
        "retry_interval_wan": "1s",
        "failover": { "datacenters": ["dc1", "dc2", "dc3"], "min_healthy": 1, "hold_down": "5s" },
        "performance": { "raft_multiplier": 3 }
      }

x-balancer: &balancer
  build: .
  command: haproxy -W -f balancer.cfg

x-web: &web
  build: .
  command: python3 -u web.py
  init: true

x-passwords: &passwords
  PATRONI_SUPERUSER_PASSWORD: &password ${DATABASE_PASSWORD:?set it to a random text}
  PATRONI_REPLICATION_PASSWORD: *password

x-db: &db
  build: .
  command: patroni patroni.yml
  user: postgres
  # Patroni asks the lost primary before it promotes a standby. Without this, looking up its name can take 10 s.
  dns_opt: ["timeout:1", "attempts:1"]

services:
  # Stands for the DNS or anycast address in front of the balancers, so it has no datacenter.
  front:
    build: .
    command: haproxy -W -f front.cfg
    networks: [default, public]
    ports: ["127.0.0.1:${SHOP_PORT:-8080}:8080"]

  dc1:
    <<: *server
    command: >
      agent -datacenter=dc1 -node=dc1-server -bootstrap-expect=1
      -hcl='service { name="postgres" address="db1" port=5432 check { http="http://db1:8008/primary" interval="1s" timeout="2s" } }'
    volumes: ["dc1:/consul/data"]
  global1:
    <<: *server
    command: agent -datacenter=global -site=dc1 -node=global1 -bootstrap-expect=3 -retry-join=global2 -retry-join=global3
    volumes: ["global1:/consul/data"]
  balancer1:
    <<: *balancer
    labels: { causeway.datacenter: dc1 }
    environment: { AGENT: dc1 }
  web1:
    <<: *web
    labels: { causeway.datacenter: dc1 }
    environment: { AGENT: dc1, PGPASSWORD: *password }
  db1:
    <<: *db
    labels: { causeway.datacenter: dc1 }
    environment:
      <<: *passwords
      PATRONI_NAME: db1
      PATRONI_CONSUL_HOST: dc1:8500
      PATRONI_RESTAPI_CONNECT_ADDRESS: db1:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: db1:5432
    volumes: ["db1:/data"]

  dc2:
    <<: *server
    command: >
      agent -datacenter=dc2 -node=dc2-server -bootstrap-expect=1
      -hcl='service { name="postgres" address="db2" port=5432 check { http="http://db2:8008/primary" interval="1s" timeout="2s" } }'
    volumes: ["dc2:/consul/data"]
  global2:
    <<: *server
    command: agent -datacenter=global -site=dc2 -node=global2 -bootstrap-expect=3 -retry-join=global1 -retry-join=global3
    volumes: ["global2:/consul/data"]
  balancer2:
    <<: *balancer
    labels: { causeway.datacenter: dc2 }
    environment: { AGENT: dc2 }
  web2:
    <<: *web
    labels: { causeway.datacenter: dc2 }
    environment: { AGENT: dc2, PGPASSWORD: *password }
  db2:
    <<: *db
    labels: { causeway.datacenter: dc2 }
    environment:
      <<: *passwords
      PATRONI_NAME: db2
      PATRONI_CONSUL_HOST: dc2:8500
      PATRONI_RESTAPI_CONNECT_ADDRESS: db2:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: db2:5432
    volumes: ["db2:/data"]

  dc3:
    <<: *server
    command: >
      agent -datacenter=dc3 -node=dc3-server -bootstrap-expect=1
      -hcl='service { name="postgres" address="db3" port=5432 check { http="http://db3:8008/primary" interval="1s" timeout="2s" } }'
    volumes: ["dc3:/consul/data"]
  global3:
    <<: *server
    command: agent -datacenter=global -site=dc3 -node=global3 -bootstrap-expect=3 -retry-join=global1 -retry-join=global2
    volumes: ["global3:/consul/data"]
  balancer3:
    <<: *balancer
    labels: { causeway.datacenter: dc3 }
    environment: { AGENT: dc3 }
  web3:
    <<: *web
    labels: { causeway.datacenter: dc3 }
    environment: { AGENT: dc3, PGPASSWORD: *password }
  db3:
    <<: *db
    labels: { causeway.datacenter: dc3 }
    environment:
      <<: *passwords
      PATRONI_NAME: db3
      PATRONI_CONSUL_HOST: dc3:8500
      PATRONI_RESTAPI_CONNECT_ADDRESS: db3:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: db3:5432
    volumes: ["db3:/data"]

networks:
  default: { internal: true }
  public: {}

volumes: { dc1: {}, dc2: {}, dc3: {}, global1: {}, global2: {}, global3: {}, db1: {}, db2: {}, db3: {} }
