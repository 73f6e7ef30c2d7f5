# Deploy with `dgate apply -f webhook-relay.yaml`, on a gateway that has `storage`.
#
# List the dead letters, and deliver all undelivered events now:
#
#   dgate list documents --collection webhook-relay-dead --columns id,data.id,data.received,data.lastError
#   dgate put document webhook-relay-replay/all data=now

secrets:
  - { name: webhook-relay, data: "${WEBHOOK_SECRET:?the signing secret from your webhook provider}" }

services:
  - { name: webhook-relay, urls: ["${WEBHOOK_TARGET:-http://127.0.0.1:3000}"] }

# With `keep_newer`, restoring a backup neither revives a discarded dead letter nor resets a counter. The queue does
# without it, because the gateway would store a record of every attempt for a year.
collections:
  - name: webhook-relay-queue
  - { name: webhook-relay-dead, on_restore: keep_newer }
  - { name: webhook-relay-replay, on_restore: keep_newer }
  - { name: webhook-relay-state, on_restore: keep_newer }

modules:
  - name: webhook-relay
    source_file: webhook-relay.ts
    schedule: ["*/5 * * * * *"]
    overlap: skip
    limits: { cpu: 30s, wall: 1m, fetches: 5000 }
    permissions:
      net: []
      state: [webhook-relay-queue, webhook-relay-dead, webhook-relay-replay, webhook-relay-state]
    env:
      PROVIDER: github # or stripe, or standard (also for Svix)
      SECRET: { secret: webhook-relay }
      SERVICE: webhook-relay

routes:
  - name: webhook-relay
    paths: [/webhook-relay]
    methods: [POST]
    plugins: [module/webhook-relay]
    max_body: 700KiB
