# docker compose -f examples/deploy/compose.yaml up --build
# curl localhost:8000/orders --json '{"item": "tea"}'
#
# Only the server opens the store's files. The other containers connect to it, so they need no shared PID namespace.
name: shop

x-client: &client
  build: {context: ../.., dockerfile: examples/deploy/Dockerfile, target: app}
  environment:
    KAFKALITE_STORE: kafka://kafkalite:9092
  depends_on:
    kafkalite: {condition: service_healthy}
  init: true
  restart: unless-stopped

services:
  kafkalite:
    build: {context: ../.., dockerfile: examples/deploy/Dockerfile, target: server}
    environment:
      KAFKALITE_SERVE_INSECURE: "true" # no login and no TLS, so do not publish its ports
      KAFKALITE_SERVE_CONFIG_ADVERTISED_LISTENERS: kafkalite:9092
    volumes:
      - store:/var/lib/kafkalite
    init: true
    restart: unless-stopped
    stop_grace_period: 30s

  web:
    <<: *client
    ports:
      - 127.0.0.1:8000:8000

  worker:
    <<: *client
    command: [kafkalite, work]
    stop_grace_period: 60s # longer than the slowest job

volumes:
  store:
