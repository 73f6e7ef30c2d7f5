# A cluster of three nodes, with their proxies on the ports 8081 to 8083. Build the image `dgate`, then:
#
#   docker compose up --detach --wait node1 node2 node3
#   docker compose exec node1 dgate put service orders urls=http://orders:9000
#   docker compose exec node2 dgate cluster status
name: dgate

x-container: &container
  image: ${DGATE_IMAGE:-dgate}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  restart: unless-stopped
  # Docker's default of 10 s would abort in-flight requests.
  stop_grace_period: 30s
  tmpfs: [/tmp]
  depends_on:
    certificates: { condition: service_completed_successfully }
  environment:
    DGATE_CLUSTER__LISTEN: 0.0.0.0:9090
    # Docker's DNS hides stopped containers, so each node has its own name here.
    DGATE_CLUSTER__SEEDS: node1:9090,node2:9090,node3:9090
    DGATE_CLUSTER__EXPECT: "3"
    DGATE_CLUSTER__TLS__CA_CERT_FILE: /certificates/cluster/ca.pem
    DGATE_CLUSTER__TLS__CERT_FILE: /certificates/cluster/node-node1.pem
    DGATE_CLUSTER__TLS__KEY_FILE: /certificates/cluster/node-node1.key

services:
  # Creates one certificate for all nodes on the first startup, and deletes the CA key.
  certificates:
    <<: *container
    network_mode: none
    healthcheck: { disable: true }
    # A new volume at this path belongs to the user of the image.
    volumes: ["certificates:/var/lib/dgate"]
    entrypoint: [sh, -ec]
    command:
      - |
        if [ -d cluster ]; then exit; fi
        rm -rf new
        dgate cluster cert init new
        dgate cluster cert node new node1 node2 node3
        rm new/ca.key
        mv new cluster

  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["node1:/var/lib/dgate", "certificates:/certificates:ro"]

  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["node2:/var/lib/dgate", "certificates:/certificates:ro"]

  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["node3:/var/lib/dgate", "certificates:/certificates:ro"]

volumes:
  certificates:
  node1:
  node2:
  node3:
