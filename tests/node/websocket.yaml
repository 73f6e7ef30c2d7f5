# The configuration for websocket.test.js.
version: 1
proxy:
  limits: { max_http2_streams: 8 }
