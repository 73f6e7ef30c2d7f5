# Configuration of the service `dgate`.
#
#   dgate check /etc/dgate/dgate.yaml    checks this file
#   systemctl reload dgate               takes changes over; a wrong file is refused, and the old settings stay
#
# Routes, services and modules can stand here under `resources`, or be changed while the gateway runs:
#
#   dgate put service orders urls=http://127.0.0.1:9000
#   dgate put route orders 'paths=/orders/**' service=orders
version: 1

proxy:
  # systemd holds this port open, also while the gateway restarts. To change it, change `ListenStream` too:
  # systemctl edit dgate.socket
  listen: ["0.0.0.0:8080"]

admin:
  # Whoever reaches this address can change everything. Before you open it to others, set `auth` and `tls`.
  listen: "127.0.0.1:9080"

storage:
  path: /var/lib/dgate
