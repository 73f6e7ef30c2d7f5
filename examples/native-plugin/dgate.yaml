# Uses the plugin from src/main.rs, which also sets `${UPSTREAM}`.
version: 1
resources:
  namespaces: [{ name: default }]
  services: [{ name: backend, urls: ["${UPSTREAM}"], preserve_host: true }]
  routes:
    - name: all
      paths: ["/**"]
      service: backend
      plugins:
        - name: tenant
          config: { header: X-Tenant, plans: { acme: gold, globex: free } }
