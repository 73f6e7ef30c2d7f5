# The staff's web application, behind a login.
secrets:
  - { namespace: saas, name: login, data: "${LOGIN_SECRET:?set it in gateway/.env or in the CI job}" }
services:
  - namespace: saas
    name: console
    urls: ["http://127.0.0.1:3001"]
routes:
  - namespace: saas
    name: console
    paths: ["/console/**"]
    service: console
    plugins:
      - name: oidc
        config:
          issuer: ${LOGIN_ISSUER:-https://login.example.com}
          client_id: console
          client_secret: ${secret:login}
          emails: ["*@example.com"]
