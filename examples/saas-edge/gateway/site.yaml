# The values in this folder are for development. overlays/production.yaml replaces some of them.
namespaces:
  - name: saas
domains:
  - { namespace: saas, name: public, patterns: [localhost] }
