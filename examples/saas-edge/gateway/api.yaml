# The public API. Customers are not declared here, because the sign-up service creates them through
# the Admin API. A plan is a consumer group.
modules:
  - { namespace: saas, name: tenant, source_file: tenant.ts }
  - { namespace: saas, name: account, source_file: account.ts }
services:
  - namespace: saas
    name: api
    urls: ["http://127.0.0.1:3000"]
    require_auth: true
    plugins:
      - key-auth
      - name: rate-limit
        config: { limit: 20, window: 1s, by: consumer }
        unless: { groups: [enterprise] }
      - name: rate-limit
        config: { zone: monthly, limit: 1000, period: month, plans: { pro: 100000, enterprise: none } }
      - name: acl
        config: { allow: [pro, enterprise] }
        when: { paths: ["/v1/reports/**"] }
      - module/tenant
routes:
  - { namespace: saas, name: api, paths: ["/v1/**"], service: api }
  - { namespace: saas, name: account, paths: [/account], methods: [GET], plugins: [key-auth, module/account] }
