# The overlay of project.test.ts.
modules:
  - { name: visits, env: { REGION: staging } }
