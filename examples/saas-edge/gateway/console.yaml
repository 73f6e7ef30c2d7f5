# The staff's web application, behind a login.
secrets:
  - { namespace: saas, name: login, data: "${LOGIN_SECRET}" }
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
