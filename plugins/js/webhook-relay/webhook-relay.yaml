# Deploy with `dgate apply -f webhook-relay.yaml`, on a gateway that has `storage`.
#
# List the dead letters, and deliver them again:
#
#   dgate list documents --collection webhook-relay-queue --state dead --columns id,data.id,data.received,delivery.error
#   dgate patch documents --collection webhook-relay-queue --state dead delivery:=null

secrets:
  - { name: webhook-relay, data: "${WEBHOOK_SECRET:?the signing secret from your webhook provider}" }

services:
  - { name: webhook-relay, urls: ["${WEBHOOK_TARGET:-http://127.0.0.1:3000}"] }

collections:
  - { name: webhook-relay-queue, queue: true }
  # With `keep_newer`, duplicates are still recognized after the restore of a backup.
  - { name: webhook-relay-state, on_restore: keep_newer }

modules:
  - name: webhook-relay
    source_file: webhook-relay.ts
    consumes: [{ queue: webhook-relay-queue, max_batch_size: 4, max_concurrency: 4, max_retries: 35 }]
    limits: { cpu: 30s, wall: 1m, fetches: 5000 }
    permissions:
      net: []
      state: [webhook-relay-queue, webhook-relay-state]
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
