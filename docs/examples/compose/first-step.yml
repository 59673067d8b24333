# Three datacenters with one server and one instance of web each, and Traefik in dc1. See docs/start/containers.md.
x-server: &server
  image: &image causeway:0.7.0
  environment:
    CAUSEWAY_SHARED_SECRET: ${CAUSEWAY_SHARED_SECRET:?create it with causeway keygen}
    CONSUL_LOCAL_CONFIG: |
      {
        "server": true,
        "bootstrap_expect": 1,
        "client_addr": "0.0.0.0",
        "primary_datacenter": "dc1",
        "retry_join_wan": ["dc1", "dc2", "dc3"],
        "failover": { "datacenters": ["dc1", "dc2", "dc3"], "hold_down": "2s" },
        "http_config": { "catalog_failover": true },
        "ui_config": { "enabled": true }
      }

services:
  dc1:
    <<: *server
    command: >
      agent -datacenter=dc1 -node=dc1-server
      -hcl='service { name="web" address="web1" port=8080 check { tcp="web1:8080" interval="1s" timeout="1s" } }'
    volumes: ["dc1:/consul/data"]
    ports: ["127.0.0.1:8500:8500"]
  web1:
    image: *image
    command: demo-service -bind=0.0.0.0:8080 -datacenter=dc1
    labels: { causeway.datacenter: dc1 }

  dc2:
    <<: *server
    command: >
      agent -datacenter=dc2 -node=dc2-server
      -hcl='service { name="web" address="web2" port=8080 check { tcp="web2:8080" interval="1s" timeout="1s" } }'
    volumes: ["dc2:/consul/data"]
  web2:
    image: *image
    command: demo-service -bind=0.0.0.0:8080 -datacenter=dc2
    labels: { causeway.datacenter: dc2 }

  dc3:
    <<: *server
    command: >
      agent -datacenter=dc3 -node=dc3-server
      -hcl='service { name="web" address="web3" port=8080 check { tcp="web3:8080" interval="1s" timeout="1s" } }'
    volumes: ["dc3:/consul/data"]
  web3:
    image: *image
    command: demo-service -bind=0.0.0.0:8080 -datacenter=dc3
    labels: { causeway.datacenter: dc3 }

  traefik:
    image: traefik:v3.7
    command:
      - --global.checkNewVersion=false
      - --entrypoints.web.address=:8080
      - --providers.consulcatalog.endpoint.address=dc1:8500
      - --providers.consulcatalog.refreshInterval=1s
      - --providers.consulcatalog.defaultRule=Host(`{{ .Name }}.localhost`)
    ports: ["127.0.0.1:8080:8080"]

volumes: { dc1: {}, dc2: {}, dc3: {} }
