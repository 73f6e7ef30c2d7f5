# Deploy with `dgate apply -f developer-portal.yaml`. With your OpenID provider, register https://YOUR-HOST/oidc/callback
# as the redirect URI, and https://YOUR-HOST/developer-portal/ as the post-logout redirect URI.

secrets:
  - { name: developer-portal-login, data: "${OIDC_CLIENT_SECRET:?the client secret from your OpenID provider}" }

# The schemas reject a misspelled field or plan in `dgate patch document`. With `keep_newer`, restoring a backup lifts no
# suspension, and revives no revoked key and no deleted customer.
collections:
  - name: developer-portal-customers
    on_restore: keep_newer
    schema:
      type: object
      additionalProperties: false
      properties:
        plan:
          # The plans. New customers get the first one. A quota's `plans` setting gives each its limit.
          anyOf: &plans
            - { const: free }
            - { const: pro }
        issuer: { type: string }
        email: { type: string }
        suspended: { type: boolean }
        keys: { type: array, items: { type: object, required: [id, name, hash] } }
        keys_created: { description: Written only by the template of release 3.4 }
  - name: developer-portal-keys
    on_restore: keep_newer
    schema:
      type: object
      additionalProperties: false
      properties:
        customer: { type: string }
        name: { type: string }
        suffix: { type: string }
        last_used: { type: string }
        revoked: { type: boolean }
  - name: developer-portal-key-owners
    on_restore: keep_newer

modules:
  - name: developer-portal
    source_file: developer-portal.ts
    env: { PLANS: { json: *plans } }
    permissions:
      net: []
      state: [developer-portal-customers, developer-portal-keys, developer-portal-key-owners]
      usage: [module/developer-portal-keys]
  - name: developer-portal-keys
    source_file: developer-portal-keys.ts
    env: { PLANS: { json: *plans } }
    permissions:
      net: []
      state: [developer-portal-customers, developer-portal-keys, developer-portal-key-owners]
  - name: developer-portal-site
    assets: { directory: public, not_found_handling: 404-page }

routes:
  # The pages and the OpenAPI document are public.
  - name: developer-portal-site
    paths: ["/developer-portal/**"]
    plugins: [compress, module/developer-portal-site]
  # This copy of the document applies until your API has its own route for this path. That route keeps the reference in
  # step with the validation.
  - name: developer-portal-document
    paths: [/developer-portal/openapi.json]
    plugins:
      - { name: openapi, config: { document_file: openapi.json, publish: /developer-portal/openapi.json } }

  - name: developer-portal
    paths: [/developer-portal/api/keys]
    max_body: 4KiB
    plugins:
      - csrf
      - name: oidc
        config:
          emails: ["*"] # anyone who can log in at the provider can sign up
          issuer: "${OIDC_ISSUER:?the URL of your OpenID provider}"
          client_id: "${OIDC_CLIENT_ID:?the client ID from your OpenID provider}"
          client_secret: "${secret:developer-portal-login}"
          after_logout: /developer-portal/
      - { name: rate-limit, config: { limit: 60, window: 1m, by: consumer } }
      - module/developer-portal
