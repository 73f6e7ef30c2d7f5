# The configuration for `dgate dev`, which bundles the module itself.
version: 1
resources:
  secrets:
    - name: api-token
      data: ${API_TOKEN}
  collections:
    - name: notes
  modules:
    - name: hono-app
      source_file: hono-app.ts
      permissions: { net: [] }
      env:
        API_TOKEN: { secret: api-token }
        NOTES: { collection: notes }
  routes:
    - name: notes
      paths: [/notes, "/notes/**"]
      plugins: [module/hono-app]
      max_body: 64KiB
