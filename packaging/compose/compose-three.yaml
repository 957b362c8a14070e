# Three members with TLS, at https://kvd1:2379, https://kvd2:2379 and https://kvd3:2379. Make their CA first:
#
#   openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 18250 -subj /CN=kvd-ca -addext keyUsage=critical,keyCertSign,cRLSign -keyout ca.key -out ca.crt
name: kvd
x-member: &member
  image: localhost/kvd/etcd:TAG
  entrypoint:
    - kvd
    - up
    - --peers=kvd1,kvd2,kvd3
    - --data-dir=/var/lib/kvd
    - --ca-cert=/run/secrets/ca.crt
    - --ca-key=/run/secrets/ca.key
    - --auto-replace=30s
  environment:
    KVCTL_ENDPOINTS: https://127.0.0.1:2379
    KVCTL_CACERT: /var/lib/kvd/pki/ca.crt
    KVCTL_CERT: /var/lib/kvd/pki/client.crt
    KVCTL_KEY: /var/lib/kvd/pki/client.key
  secrets: [ca.crt, ca.key]
  healthcheck:
    test: [CMD, kvctl, endpoint, health]
  restart: unless-stopped
services:
  kvd1:
    <<: *member
    command: [--name=kvd1, --address=kvd1]
    volumes: ["data1:/var/lib/kvd"]
  kvd2:
    <<: *member
    command: [--name=kvd2, --address=kvd2]
    volumes: ["data2:/var/lib/kvd"]
  kvd3:
    <<: *member
    command: [--name=kvd3, --address=kvd3]
    volumes: ["data3:/var/lib/kvd"]
secrets:
  ca.crt: {file: ca.crt}
  ca.key: {file: ca.key}
volumes:
  data1:
  data2:
  data3:
