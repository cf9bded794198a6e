# Three nodes on one machine, for clients at localhost:7070, 7080 and 7090. See docs/install.md.
name: starling

x-node: &node
  image: ${IMAGE:-starling}
  # The image is one that you build. A registry may have another one of this name.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  # Commands such as `starling import` write temporary files.
  tmpfs: [/tmp]
  cap_drop: [ALL]
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, curl, --noproxy, "*", -sf, "http://127.0.0.1:7070/readyz"]
    interval: 2s
    start_period: 60s

x-settings: &settings
  STARLING_INITIAL_NODES: node-1=node-1:7071,node-2=node-2:7071,node-3=node-3:7071
  # Clients need no token, because the ports below are published only on loopback. Before you publish them on another address,
  # write `enforce` here. It is no variable, because a shell without it would then open the cluster.
  STARLING_AUTH: "off"
  # `enforce` needs a secret. It comes from your shell, or from the file .env beside this one.
  STARLING_CLUSTER_SECRET:
  # For commands inside a container, where the advertised addresses lead nowhere.
  STARLING_NODE: http://node-1:7070,http://node-2:7070,http://node-3:7070
  STARLING_TOKEN_FILE: /var/lib/starling/data/admin-token

services:
  node-1:
    <<: *node
    environment:
      <<: *settings
      STARLING_ID: node-1
      STARLING_ADVERTISE_HTTP: localhost:7070
    ports: ["127.0.0.1:7070:7070"]
    volumes: ["node-1:/var/lib/starling"]
  node-2:
    <<: *node
    environment:
      <<: *settings
      STARLING_ID: node-2
      STARLING_ADVERTISE_HTTP: localhost:7080
    ports: ["127.0.0.1:7080:7070"]
    volumes: ["node-2:/var/lib/starling"]
  node-3:
    <<: *node
    environment:
      <<: *settings
      STARLING_ID: node-3
      STARLING_ADVERTISE_HTTP: localhost:7090
    ports: ["127.0.0.1:7090:7070"]
    volumes: ["node-3:/var/lib/starling"]

volumes:
  node-1:
  node-2:
  node-3:
