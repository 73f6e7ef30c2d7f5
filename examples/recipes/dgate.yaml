# The configuration of the examples. Start any HTTP server on port 9000 as the upstream.
version: 1
resources:
  namespaces:
    - name: default
  services:
    - name: app
      urls: ["http://127.0.0.1:9000"]
  routes:
    - name: app
      paths: ["/app/**"]
      service: app
