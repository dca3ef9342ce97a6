# Three nodes and a pusher on one machine, for programs in other containers and on the machine itself: docs/deployment.md
#
#     docker compose up --detach --wait
#
name: lanyinglog

x-image: &image
  image: lanyinglog
  pull_policy: never # otherwise Compose first looks for this name on Docker Hub

x-node: &node
  <<: *image
  depends_on:
    secret:
      condition: service_completed_successfully
  restart: on-failure # a node that was asked to stop, or was removed, stays down
  stop_grace_period: 30s # it hands leadership over first
  healthcheck:
    test: python -c "import urllib.request as web; web.build_opener(web.ProxyHandler({})).open('http://127.0.0.1:9420/ready')"
    interval: 5s
    start_period: 30s

x-settings: &settings
  LANYINGLOG_CLUSTER: compose
  LANYINGLOG_PEERS: n1=n1:7520,n2=n2:7520,n3=n3:7520
  LANYINGLOG_SECRET_FILE: /secret/cluster
  # Nobody else is in the network of these containers, and the ports below are open on this machine alone.
  LANYINGLOG_I_ACCEPT_AN_OPEN_UNENCRYPTED_PORT: "true"
  LANYINGLOG_WEB_LISTEN: 0.0.0.0:7620
  LANYINGLOG_WEB_BEHIND_PROXY: "true"
  LANYINGLOG_MQTT_LISTEN: 0.0.0.0:1883

services:
  secret: # the nodes know each other by it
    <<: *image
    build: . # here alone: builds of one tag that run side by side can fail with "already exists"
    entrypoint: [sh, -c, "test -s /secret/cluster || (umask 077 && head -c 32 /dev/urandom | base64 > /secret/cluster)"]
    volumes: ["secret:/secret"]

  # An additional log is at a client port plus 1000, 1001 ... That needs client ports with room between them: 7420, 7460, 7480.
  n1:
    <<: *node
    environment: { <<: *settings, LANYINGLOG_NODE: n1, LANYINGLOG_CLIENTS: "n1=n1:7420" }
    ports: ["127.0.0.1:7420:7420", "127.0.0.1:7620:7620", "127.0.0.1:1883:1883", "127.0.0.1:8420-8429:8420-8429"]
    volumes: ["n1:/data", "secret:/secret:ro"]

  n2:
    <<: *node
    environment: { <<: *settings, LANYINGLOG_NODE: n2, LANYINGLOG_CLIENTS: "n2=n2:7420" }
    ports: ["127.0.0.1:7421:7420", "127.0.0.1:7621:7620", "127.0.0.1:1884:1883",
            "127.0.0.1:7460:7420", "127.0.0.1:8460-8469:8420-8429"]
    volumes: ["n2:/data", "secret:/secret:ro"]

  n3:
    <<: *node
    environment: { <<: *settings, LANYINGLOG_NODE: n3, LANYINGLOG_CLIENTS: "n3=n3:7420" }
    ports: ["127.0.0.1:7422:7420", "127.0.0.1:7622:7620", "127.0.0.1:1885:1883",
            "127.0.0.1:7480:7420", "127.0.0.1:8480-8489:8420-8429"]
    volumes: ["n3:/data", "secret:/secret:ro"]

  pusher: # its volume has its settings, and the providers' keys
    <<: *node
    entrypoint:
      - sh
      - -c
      - |
        test -e /data/pusher.toml || echo 'servers = ["n1:7420", "n2:7420", "n3:7420"]' > /data/pusher.toml
        exec lanyinglog pusher --config /data/pusher.toml --metrics-listen 0.0.0.0:9420
    environment: { LANYINGLOG_SERVER: "n1:7420,n2:7420,n3:7420" } # for commands in the container
    volumes: ["pusher:/data"]

volumes: { n1: , n2: , n3: , pusher: , secret: }
