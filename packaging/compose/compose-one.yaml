# One member without TLS: at http://kvd:2379 for the other services of this file, and at 127.0.0.1:2379.
name: kvd
services:
  kvd:
    image: localhost/kvd/etcd:TAG
    command:
      - kvd
      - --data-dir=/var/lib/kvd
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://kvd:2379
      - --auto-compaction-retention=1h
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["data:/var/lib/kvd"]
    healthcheck:
      test: [CMD, kvctl, endpoint, health]
    restart: unless-stopped
volumes:
  data:
