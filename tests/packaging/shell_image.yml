# Agents that need a shell, curl or wget, as in many files for Consul's image. tests/packaging/shell_image.sh runs them.
x-agent: &agent
  image: ${IMAGE}
  environment: [CAUSEWAY_SHARED_SECRET]

services:
  server:
    <<: *agent
    command: agent -server -bootstrap-expect=1 -client=0.0.0.0
    healthcheck:
      test: [CMD-SHELL, "curl -fsS http://localhost:8500/v1/status/leader | grep -q :8300"]
      interval: 1s

  # Has the health check of the image.
  script:
    <<: *agent
    entrypoint: [sh, -c]
    command:
      - |
        until curl -fsS -X PUT -d hello http://server:8500/v1/kv/greeting; do sleep 1; done
        exec consul agent -data-dir=/consul/data -retry-join=server -bind="$$(hostname -i)"

  # The entrypoint runs a command that is not one of Causeway.
  job:
    <<: *agent
    command: sh -c 'until consul kv put -http-addr=server:8500 job done; do sleep 1; done'

  client:
    <<: *agent
    command: agent -retry-join=server
    depends_on:
      server: { condition: service_healthy }
    healthcheck:
      test: [CMD, wget, -q, -O, "-", "http://localhost:8500/v1/catalog/nodes"]
      interval: 1s

networks:
  default: { internal: true }
