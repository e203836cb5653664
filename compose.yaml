# Start one service by its name. See docs/guides/install.md, "Containers".
name: dds

x-common: &common
  build: .
  restart: unless-stopped
  stop_grace_period: 60s
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 16384
  environment:
    INVITATION: ${INVITATION:-}

services:
  node:
    <<: *common
    profiles: [node]
    # Options of 'dds network join --node', for the first start. It stakes without asking.
    command: node ${NODE_ARGS:-}
    # A node must see its own addresses and those of its peers.
    network_mode: host
    volumes: ["node:/data"]

  gateway:
    <<: *common
    profiles: [gateway]
    # The domain and options of 'dds gateway setup'. Without any, those of the last start apply.
    command: gateway ${GATEWAY_ARGS:-}
    ports: ["80:80", "443:443", "443:443/udp"]
    sysctls:
      net.ipv4.ip_unprivileged_port_start: 0
    volumes: ["gateway:/data"]

# Without IPv6 here, Docker relays IPv6 visitors from one address of its own, and they all share one rate limit.
# Before version 27, Docker Engine also needs "experimental" and "ip6tables" in daemon.json.
networks:
  default:
    enable_ipv6: true
    ipam:
      config:
        - subnet: fd9c:41e7:6b2d::/64

# They hold the keys, and with them the tokens: 'down --volumes' destroys both.
volumes:
  node:
  gateway:
