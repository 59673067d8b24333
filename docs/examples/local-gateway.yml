# Two datacenters with one server and one instance of web each, and a gateway for the callers in dc1.
# See docs/failover/local-gateway.md.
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
        "retry_join_wan": ["dc1", "dc2"],
        "failover": { "datacenters": ["dc1", "dc2"], "hold_down": "2s" }
      }

services:
  # Other containers call gateway:8080, and programs on this machine 127.0.0.1:8080. Add a -tcp for each service.
  gateway:
    image: *image
    command: connect ingress -service=local-gateway -tcp=web:0.0.0.0:8080
    environment:
      CONSUL_HTTP_ADDR: dc1:8500 # With ACLs, add CONSUL_HTTP_TOKEN.
    ports: ["127.0.0.1:8080:8080"]
    restart: unless-stopped
    # A gateway that stops has closed its ports, and would otherwise wait for the idle connections of pools.
    stop_grace_period: 2s

  dc1:
    <<: *server
    command: >
      agent -datacenter=dc1 -node=dc1-server
      -hcl='service { name="web" address="web1" port=8080 check { tcp="web1:8080" interval="1s" timeout="1s" } }'
    volumes: ["dc1:/consul/data"]
  web1:
    image: *image
    command: demo-service -bind=0.0.0.0:8080 -datacenter=dc1

  dc2:
    <<: *server
    command: >
      agent -datacenter=dc2 -node=dc2-server
      -hcl='service { name="web" address="web2" port=8080 check { tcp="web2:8080" interval="1s" timeout="1s" } }'
    volumes: ["dc2:/consul/data"]
  web2:
    image: *image
    command: demo-service -bind=0.0.0.0:8080 -datacenter=dc2

volumes: { dc1: {}, dc2: {} }
