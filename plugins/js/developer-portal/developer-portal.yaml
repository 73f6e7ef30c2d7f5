# Deploy with `dgate apply -f developer-portal.yaml`. Register https://YOUR-HOST/oidc/callback as
# the redirect URI with your OpenID provider.

secrets:
  - { name: developer-portal-login, data: "${OIDC_CLIENT_SECRET:?the client secret from your OpenID provider}" }

collections:
  - name: developer-portal-customers
    # Rejects a misspelled field or plan in `dgate patch document`.
    schema:
      type: object
      required: [issuer, plan, keys]
      additionalProperties: false
      properties:
        issuer: { type: string }
        email: { type: string }
        plan: { enum: [free, pro] }
        suspended: { type: boolean }
        keys: { type: array, items: { type: object, required: [id, name, hash] } }
        keys_created: { type: integer, minimum: 0 }
  - name: developer-portal-key-owners
  - name: developer-portal-revoked-keys

modules:
  - name: developer-portal
    source_file: developer-portal.ts
    permissions:
      net: []
      state: [developer-portal-customers, developer-portal-key-owners, developer-portal-revoked-keys]
  - name: developer-portal-keys
    source_file: developer-portal-keys.ts
    permissions:
      net: []
      state: [developer-portal-customers, developer-portal-key-owners, developer-portal-revoked-keys]
  - name: developer-portal-site
    assets: { directory: public }

routes:
  # The pages and the OpenAPI document are public.
  - name: developer-portal-site
    paths: ["/developer-portal/**"]
    modules: [developer-portal-site]
    plugins: [compress]
  - name: developer-portal-document
    paths: [/developer-portal/openapi.json]
    plugins:
      - { name: openapi, config: { document_file: openapi.json, publish: /developer-portal/openapi.json } }

  - name: developer-portal
    paths: [/developer-portal/api/keys]
    modules: [developer-portal]
    max_body: 4KiB
    plugins:
      - csrf
      - name: oidc
        # Anyone who can log in at the provider can sign up. `emails` restricts that.
        config:
          issuer: "${OIDC_ISSUER:?the URL of your OpenID provider}"
          client_id: "${OIDC_CLIENT_ID:?the client ID from your OpenID provider}"
          client_secret: "${secret:developer-portal-login}"
      - { name: rate-limit, config: { limit: 60, window: 1m, by: consumer } }
