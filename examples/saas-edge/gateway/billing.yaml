# Stripe's webhooks are verified, stored, and then delivered to the billing service.
secrets:
  - { namespace: saas, name: stripe, data: "${STRIPE_WEBHOOK_SECRET:?set it in gateway/.env or in the CI job}" }
services:
  - namespace: saas
    name: billing
    urls: ["http://127.0.0.1:3002"]
modules:
  - namespace: saas
    name: webhook-relay
    package: dgate/webhook-relay
    env: { PROVIDER: stripe, SECRET: { secret: stripe }, SERVICE: billing }
routes:
  - namespace: saas
    name: stripe
    paths: [/webhooks/stripe]
    methods: [POST]
    max_body: 700KiB
    plugins: [dgate/webhook-relay]
