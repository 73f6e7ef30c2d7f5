# Uses the plugin from src/blocklist.rs. The list survives a restart, and with `cluster` all nodes have it.
version: 1
proxy:
  listen: 127.0.0.1:8080
  plugins: [{ name: blocklist }]
admin:
  listen: 127.0.0.1:9080
resources:
  routes:
    - name: hello
      paths: ["/**"]
      plugins: [{ name: mock, config: { body: "hello\n" } }]
