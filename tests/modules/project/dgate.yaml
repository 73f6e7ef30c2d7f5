# The project of project.test.ts.
version: 1
proxy:
  response_headers: { x-edge: test }
