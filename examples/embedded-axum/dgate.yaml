# The routes of the gateway. `${UPSTREAM:-…}` is the environment variable, with a default.
version: 1
resources:
  namespaces:
    - name: default
  services:
    - name: backend
      urls: ["${UPSTREAM:-http://127.0.0.1:9000}"]
      preserve_host: true # web applications compare `Host` with `Origin`
  routes:
    - name: api
      paths: ["/api/**"]
      strip_path: true
      service: backend
