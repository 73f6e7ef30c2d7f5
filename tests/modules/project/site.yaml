namespaces: [{ name: default }, { name: shop }]
domains:
  - { namespace: shop, name: shop, patterns: [shop.example.com], redirect_https: true }
secrets:
  - { name: token, data: declared }
collections:
  - name: visits
documents:
  - { collection: visits, id: greeting, data: hello }
modules:
  - name: visits
    source_file: visits.ts
    env: { REGION: "${TEST_REGION:-eu}", TOKEN: { secret: token } }
    permissions: { state: [visits] }
services:
  - name: orders
    urls: ["https://orders.invalid/v1"]
    health_check: { active: { path: /health } }
  - { name: billing, urls: ["http://billing.invalid"] }
  - { namespace: shop, name: billing, urls: ["http://billing.invalid"] }
consumers:
  - { name: ann, credentials: [{ key: key-of-ann-0123456789 }] }
routes:
  - { name: orders, paths: ["/orders/**"], service: orders, plugins: [key-auth] }
  - { name: billing, paths: [/billing], service: billing }
  - { name: visits, paths: [/visits], plugins: [module/visits] }
  - { name: internal, paths: [/internal], ports: [8081], plugins: [{ name: mock, config: { status: 202 } }] }
  - name: checked
    paths: [/checked]
    plugins:
      - { name: forward-auth, config: { address: "${TEST_AUTH_URL:-http://auth.invalid}" } }
      - { name: mock, config: { status: 202 } }
  - { namespace: shop, name: billing, paths: [/billing], service: billing }
