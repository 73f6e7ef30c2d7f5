domains:
  - { namespace: saas, name: public, patterns: [saas.example.com] }
services:
  - { namespace: saas, name: api, urls: ["http://api.internal:8080"], timeouts: { request: 10s } }
  - { namespace: saas, name: console, urls: ["http://console.internal:8080"] }
  - { namespace: saas, name: billing, urls: ["http://billing.internal:8080"] }
